"""A group of Raft nodes on a simulated network, clock and disk, all determined by one seed.

Messages are lost, duplicated, delayed and reordered. Nodes are partitioned, crash and restart, logs are compacted, and
the membership changes. Raft's safety properties are checked after every step:

    - There is at most one leader per term.
    - All nodes apply the same entry at an index, without gaps.
    - A new leader's log contains every entry that any node has applied.
    - A read index covers everything that was applied before the read was requested.

A synchronous node writes to its disk immediately. An asynchronous one queues its writes, and a crash loses the queue.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from random import Random

from dualmode.raft import (
    APPEND_THREAD,
    APPLY_THREAD,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ConfChangeV2,
    Config,
    ConfState,
    Entry,
    EntryType,
    HardState,
    MemoryStorage,
    Message,
    MessageType,
    ProposalDropped,
    RaftError,
    RawNode,
    Snapshot,
    SnapshotMetadata,
    StateType,
    decode_change,
)
from tests.raft.recording import RecordingLogger

ELECTION_TICKS = 10


class ExtensibleStorage:
    """A `MemoryStorage` whose methods can be overridden, which a compiled class does not allow."""

    def __init__(self) -> None:
        self._memory = MemoryStorage()

    def __getattr__(self, name):
        return getattr(self._memory, name)


class Disk(ExtensibleStorage):
    """A storage that creates a snapshot of the applied state on request, as an application does."""

    def __init__(self, member: Member) -> None:
        super().__init__()
        self.member = member

    def snapshot(self) -> Snapshot:
        applied = self.member.applied
        return Snapshot(b"", SnapshotMetadata(self.member.conf_state, applied, self.term(applied)))


class Member:
    """One node, with state that survives a crash (storage, snapshot) and state that does not (core, queues)."""

    def __init__(self, group: Group, number: int, initial: Snapshot) -> None:
        self.group = group
        self.number = number
        self.storage = Disk(self)
        if initial.metadata.index:
            self.storage.apply_snapshot(initial)
        self.stored = (initial.metadata.index, initial.metadata.conf_state)
        self.logger = RecordingLogger()
        self.start()

    def start(self) -> None:
        """Start or restart the node, which applies everything after its stored snapshot again."""
        self.applied, self.conf_state = self.stored
        self.append_work: deque[Message] = deque()
        self.apply_work: deque[Message] = deque()
        config = Config(
            id=self.number,
            applied=self.applied,
            election_ticks=ELECTION_TICKS,
            **self.group.settings,  # type: ignore[arg-type]
        )
        self.node = RawNode(config, self.storage, self.logger, self.group.random.randrange)

    # --- work of the owner ------------------------------------------------------------------------------------

    def work(self) -> None:
        """Handle one Ready and some queued work, as the owner of a node does."""
        if self.group.is_slow and self.group.random.random() < 0.2:
            self.node.resume_applying()
        if self.node.has_ready():
            ready = self.node.ready()
            for state in ready.read_states:
                self.group.check_read(state.context, state.index)
            if not self.group.asynchronous:
                self._persist(ready.hard_state, ready.snapshot, ready.entries)
                committed = ready.committed_entries
                if self.group.is_slow and self.group.random.random() < 0.3:
                    committed = committed[: self.group.random.randrange(len(committed) + 1)]
                self._apply(committed)
            for message in ready.messages:
                self._route(message)
            if not self.group.asynchronous:
                is_behind = len(committed) < len(ready.committed_entries)
                self.node.advance(ready, self.applied if is_behind else None)
        if self.append_work and self.group.random.random() < 0.5:
            message = self.append_work.popleft()
            hard_state = HardState(message.term, message.vote, message.commit)
            self._persist(hard_state if any(hard_state) else None, message.snapshot, message.entries)
            self._send_responses(message.responses)
        if self.apply_work and self.group.random.random() < 0.5:
            message = self.apply_work.popleft()
            self._apply(message.entries)
            self._send_responses(message.responses)

    def _route(self, message: Message) -> None:
        if message.to == APPEND_THREAD:
            self.append_work.append(message)
        elif message.to == APPLY_THREAD:
            self.apply_work.append(message)
        else:
            self.group.send(message)

    def _send_responses(self, responses: Sequence[Message]) -> None:
        for response in responses:
            if response.to != self.number:
                self.group.send(response)
                continue
            with suppress(RaftError):
                # A removed node is no longer its own peer.
                self.node.step(response)

    def _persist(self, hard_state: HardState | None, snapshot: Snapshot | None, entries: Sequence[Entry]) -> None:
        if snapshot is not None:
            self.storage.apply_snapshot(snapshot)
            self.group.check_snapshot(snapshot)
            self.stored = (snapshot.metadata.index, snapshot.metadata.conf_state)
            self.applied, self.conf_state = self.stored
        self.storage.append(entries)
        if hard_state is not None:
            self._store_hard_state(hard_state)

    def _store_hard_state(self, hard_state: HardState) -> None:
        """Store a hard state without lowering the commit index, since a write may complete after a later snapshot."""
        known = self.storage.hard_state.commit
        self.storage.set_hard_state(hard_state._replace(commit=max(known, hard_state.commit)))

    def _apply(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            if entry.index <= self.applied:
                continue
            assert entry.index == self.applied + 1, f"node {self.number} applies {entry.index} after {self.applied}"
            self.group.check_applied(self.number, entry)
            if entry.type != EntryType.NORMAL:
                # The core may request a snapshot during this call, which must not include the change yet.
                self.conf_state = self.node.apply_conf_change(decode_change(entry), entry.index)
            self.applied = entry.index

    def compact(self) -> None:
        """Create a snapshot of the applied state, and discard part of the log before it."""
        if self.applied > self.stored[0]:
            self.stored = (self.applied, self.conf_state)
            self.storage.create_snapshot(self.applied, self.conf_state, b"")
            self._store_hard_state(self.storage.hard_state._replace(commit=self.applied))
            keep = self.group.random.randrange(4)
            if self.applied - keep >= self.storage.first_index():
                self.storage.compact(self.applied - keep)


class Group:
    """The nodes, the network between them, and the history that they are checked against."""

    def __init__(self, seed: int, size: int, **settings: object) -> None:
        self.random = Random(seed)
        #: Whether nodes occasionally apply only part of a Ready and pause the delivery of committed entries.
        self.is_slow = bool(settings.pop("is_slow", False))
        self.settings = settings
        self.asynchronous = bool(settings.get("async_storage_writes"))
        conf_state = ConfState(voters=tuple(range(1, size + 1)))
        initial = Snapshot(b"", SnapshotMetadata(conf_state, index=5, term=1))
        self.members = {number: Member(self, number, initial) for number in conf_state.voters}
        self.network: list[Message] = []
        self.partitioned: set[int] = set()
        self.lossy = True
        self.leaders: dict[int, int] = {}
        self.history: dict[int, tuple[int, bytes]] = {}
        self.reads: dict[bytes, int] = {}
        self.completed_reads = 0
        self.proposals = 0

    # --- the network ------------------------------------------------------------------------------------------

    def send(self, message: Message) -> None:
        if not self.lossy:
            self.network.append(message)
            return
        copies = self.random.choices((0, 1, 2), (10, 85, 5))[0]
        self.network += [message] * copies
        if message.type == MessageType.SNAPSHOT and not copies:
            self._report_snapshot(message, ok=False)

    def deliver(self) -> None:
        """Deliver one message, usually the oldest."""
        if not self.network:
            return
        reach = len(self.network) if self.lossy and self.random.random() < 0.2 else 1
        message = self.network.pop(self.random.randrange(reach))
        member = self.members.get(message.to)
        if member is None or self.partitioned & {message.to, message.sender}:
            if message.type == MessageType.SNAPSHOT:
                self._report_snapshot(message, ok=False)
            return
        try:
            member.node.step(message)
        except RaftError:
            return
        if message.type == MessageType.SNAPSHOT:
            self._report_snapshot(message, ok=True)

    def _report_snapshot(self, message: Message, ok: bool) -> None:
        """Report a snapshot's outcome to its sender, which sends nothing else to that peer until then."""
        sender = self.members.get(message.sender)
        if sender is not None:
            sender.node.report_snapshot(message.to, ok)

    # --- steps ------------------------------------------------------------------------------------------------

    def step(self) -> None:
        """Perform one random action and check the invariants."""
        member = self.random.choice(list(self.members.values()))
        roll = self.random.random()
        if roll < 0.45:
            self.deliver()
        elif roll < 0.75:
            member.work()
        elif roll < 0.90:
            member.node.tick()
        elif roll < 0.96:
            self.propose(member)
        else:
            self._inject_fault(member)
        for each in self.members.values():
            self.check_leader(each)

    def _inject_fault(self, member: Member) -> None:
        roll = self.random.randrange(8)
        if roll == 0:
            member.start()
        elif roll == 1:
            self.partitioned = set(self.random.sample(sorted(self.members), self.random.randrange(len(self.members))))
        elif roll == 2:
            self.partitioned = set()
        elif roll == 3:
            member.compact()
        elif roll == 4:
            member.node.transfer_leader(self.random.choice(sorted(self.members)))
        elif roll == 5:
            self.read(member)
        elif roll == 6:
            self.change(member)
        else:
            peer = self.random.choice(sorted(self.members))
            member.node.report_unreachable(peer)
            member.node.report_down(peer)

    def propose(self, member: Member) -> None:
        self.proposals += 1
        try:
            member.node.propose(b"%d" % self.proposals)
        except ProposalDropped:
            return

    def change(self, member: Member) -> None:
        """Propose a random configuration of the same nodes with at least three voters.

        With two voters, a removed leader may have the longest log, and neither campaign nor vote for another. Without
        check-quorum, a node that has missed changes may remain in a higher term and ignore the leader, so the
        membership stays fixed.
        """
        if not self.settings.get("check_quorum"):
            return
        nodes = sorted(self.members)
        voters = self.random.sample(nodes, self.random.randint(3, len(nodes)))
        changes = tuple(
            ConfChangeSingle(
                ConfChangeType.ADD_NODE
                if node in voters
                else self.random.choice((ConfChangeType.ADD_LEARNER_NODE, ConfChangeType.REMOVE_NODE)),
                node,
            )
            for node in nodes
        )
        try:
            member.node.propose_conf_change(ConfChangeV2(changes, ConfChangeTransition.JOINT_IMPLICIT))
        except ProposalDropped:
            return

    def read(self, member: Member) -> None:
        context = b"read %d" % len(self.reads)
        self.reads[context] = max(self.history, default=0)
        member.node.read_index(context)

    def heal_and_settle(self) -> None:
        """Heal the network, and check that a leader is elected and all members catch up."""
        self.partitioned = set()
        self.lossy = False
        for _ in range(400):
            for member in self.members.values():
                member.node.tick()
            for _ in range(200):
                for member in self.members.values():
                    member.work()
                if not self.network:
                    break
                while self.network:
                    self.deliver()
            for member in self.members.values():
                self.check_leader(member)
            if self._settled():
                return
        raise AssertionError("the group did not settle")

    def _settled(self) -> bool:
        """Return whether every node in the leader's configuration has caught up.

        A leader that was removed may still consider itself the leader, but it has no followers and its owner would stop
        it.
        """
        leaders = [member for member in self.members.values() if member.node.state == StateType.LEADER]
        leader = max(leaders, key=lambda member: member.node.term, default=None)
        if leader is None:
            return False
        self.propose(leader)
        if leader.node.core.tracker.configuration.joint:
            return False
        members = [self.members[number] for number in leader.node.core.tracker.ids]
        top = max(self.history)
        return all(member.applied >= top - 2 and member.node.leader == leader.number for member in members)

    # --- invariants ---------------------------------------------------------------------------------------------

    def check_leader(self, member: Member) -> None:
        node = member.node
        if node.state != StateType.LEADER or self.leaders.get(node.term) == member.number:
            return
        assert node.term not in self.leaders, f"{member.number} and {self.leaders[node.term]} lead term {node.term}"
        self.leaders[node.term] = member.number
        for index in range(node.core.log.first_index(), max(self.history, default=0) + 1):
            if index in self.history:
                assert node.core.log.term(index) == self.history[index][0], f"the new leader lacks entry {index}"

    def check_applied(self, number: int, entry: Entry) -> None:
        known = self.history.setdefault(entry.index, (entry.term, entry.data))
        assert known == (entry.term, entry.data), f"node {number} applies a different entry at {entry.index}"

    def check_snapshot(self, snapshot: Snapshot) -> None:
        metadata = snapshot.metadata
        assert self.history[metadata.index][0] == metadata.term, "the snapshot covers an entry that was never applied"

    def check_read(self, context: bytes, index: int) -> None:
        assert index >= self.reads[context], f"{context!r} returned the stale index {index}"
        self.completed_reads += 1
