"""A simulated member process, which follows its decisions as `starter.py` and `supervisor.py` do."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from dualmode.member.cluster.admission import Applicant, former_identity, refusal_of
from dualmode.member.cluster.reconfiguration import is_caught_up
from dualmode.member.state.cluster import conf_changes
from dualmode.member.state.cluster.membership import Membership
from dualmode.member.unattended.decision import Abandon, Found, Join, Start, find_defect
from dualmode.member.unattended.progress_record import merge_progress, with_acknowledged
from dualmode.member.unattended.reports import LogEnd, Report, State, Survey
from dualmode.member.unattended.upkeep import Move, next_change
from dualmode.member.unattended.vote_floor import NO_FLOOR, VoteFloor, is_only_learner, log_end_of
from dualmode.peer.member import Member
from dualmode.raft import (
    BrokenInvariant,
    ConfChange,
    Config,
    EntryType,
    HardState,
    MemoryStorage,
    Message,
    RaftError,
    RawNode,
)
from tests.sim.unattended.volume import Volume

if TYPE_CHECKING:
    from tests.sim.unattended.world import Machine, World

#: How many rounds the leader waits for a change to be applied.
_CHANGE_ROUNDS = 8


class _NoLog:
    def debug(self, text: str, /) -> None: ...

    info = warning = error = fatal = debug


class Process:
    """One process on a machine. Each `yield` is a point at which other things happen, including its crash."""

    def __init__(self, world: World, machine: Machine, size: int, url: str) -> None:
        self.world = world
        self.machine = machine
        self.empty = Report(machine.name, (url,), run=str(world.next_id()), size=size)
        self._own: Report | None = None
        self.node: RawNode | None = None
        self._floor = NO_FLOOR
        self._reached: dict[int, int] = {}
        self._absent_since: dict[int, float] = {}
        self._is_admitting = False
        self.is_serving = False
        self.steps = self._run()

    def report(self) -> Report | None:
        """Return the report that the process would send now."""
        node = self.node
        if node is None:
            return self._own
        reached = with_acknowledged(self._reached, node)
        return self._describe(State.RUNNING, node.term, log_end_of(node), reached, node.leader == node.id)

    def _describe(self, state: State, term: int, end: LogEnd, reached: dict[int, int], is_leader: bool) -> Report:
        empty, volume, members = self.empty, self._volume, tuple(self.membership.members())
        return Report(
            *(empty.name, empty.peer_urls, state, empty.run, empty.size),
            cluster_id=volume.cluster_id,
            member_id=volume.member_id,
            term=term,
            log_end=end,
            applied_index=volume.applied_index,
            is_leader=is_leader,
            is_only_learner=is_only_learner(volume.member_id, members, volume.entries[volume.applied_index :]),
            members=members,
            removed=frozenset(self.membership.removed),
            reached=reached,
        )

    def _run(self) -> Iterator[None]:
        volume = self.machine.volume
        if volume is None or volume.is_damaged:
            self._own = replace(self.empty, state=State.EMPTY if volume is None else State.DAMAGED)
        else:
            yield from self._use_existing(volume)
        while True:
            while self.node is not None:
                yield from self._supervise()
            yield from self._found_or_join()

    def _survey(self) -> Iterator[None]:
        """Collect `self._surveyed` over several rounds, so that it is stale and not from one moment."""
        own = self.report()
        assert own is not None
        reports, silent = [], []
        for machine in self.world.addresses_known_to(self.machine, own):
            if self.world.rng.random() < 0.1:
                yield
            process = machine.process if self.world.can_reach(self.machine, machine) else None
            if process is not None and (report := process.report()):
                reports.append(report)
            else:
                silent.append(machine.name)
        self._surveyed = Survey(tuple(reports), tuple(silent))
        yield

    def _open(self, volume: Volume) -> None:
        self.machine.volume = self._volume = volume
        self.membership = Membership(volume)
        self._reached = dict(volume.reached)

    def _use_existing(self, volume: Volume) -> Iterator[None]:
        self._open(volume)
        end = LogEnd(volume.entries[-1].term, len(volume.entries)) if volume.entries else LogEnd()
        own = self._own = self._describe(State.STARTING, volume.hard_state.term, end, self._reached, False)
        while True:
            yield from self._survey()
            decision = self.world.decide(own, self._surveyed)
            if isinstance(decision, Start):
                return self._start(decision.floor)
            if isinstance(decision, Abandon):
                return self.abandon(decision.state, decision.reason)

    def abandon(self, state: State, reason: str) -> None:
        own = self.report()
        assert own is not None
        self.world.on_abandoned(self, state, reason)
        self._own, self.node, self.is_serving = replace(own, state=state, is_leader=False), None, False

    def _found_or_join(self) -> Iterator[None]:
        previous = None
        while self.node is None:
            yield from self._survey()
            assert self._own is not None
            decision = self.world.decide(self._own, self._surveyed)
            if isinstance(decision, Join):
                yield from self._join(decision.leader)
            elif isinstance(decision, Found) and decision == previous:
                self._found_cluster()
            previous = decision

    def _found_cluster(self) -> None:
        self.world.on_founding(self)
        member = Member(self.world.next_id(), self.empty.peer_urls, self.empty.name)
        entries = [conf_changes.add_member_entry(1, 1, member)]
        self._open(Volume(self.world.next_id(), member.id, entries, HardState(1, 0, 1)))
        self._start(NO_FLOOR)

    def _join(self, leader: Report) -> Iterator[None]:
        machine = self.world.machines[leader.name]
        if machine.process is None or not self.world.can_reach(self.machine, machine):
            return
        applicant = Applicant(self.empty.name, self.empty.peer_urls, leader.cluster_id, self.empty.size)
        outcome: list[int] = []
        self.world.spawn(machine.process, machine.process.admit(applicant, outcome))
        for _ in range(2 * _CHANGE_ROUNDS):
            yield
            if outcome:
                break
        if not any(outcome) or not self.world.can_reach(self.machine, machine):
            return
        self._own = None
        yield
        self.machine.volume = None
        yield
        self.world.note("joined", self.machine.name)
        self._open(Volume(leader.cluster_id, outcome[0]))
        self._start(NO_FLOOR)

    def admit(self, applicant: Applicant, outcome: list[int]) -> Iterator[None]:
        """Handle a request to join, and append the new ID to `outcome`, or 0 if there is none."""
        own = self.report()
        is_leader = own is not None and own.is_leader and own.cluster_id == applicant.cluster_id
        if own is None or not is_leader or self._is_admitting or refusal_of(applicant, own.members, self._connected()):
            outcome.append(0)
            return
        self._is_admitting = True
        learner = Member(self.world.next_id(), applicant.peer_urls, applicant.name, is_learner=True)
        if former := former_identity(applicant, own.members):
            yield from self._change(conf_changes.remove_change(0, former.id))
        if former is None or self.membership.is_removed(former.id):
            yield from self._change(conf_changes.add_change(0, learner))
        self._is_admitting = False
        outcome.append(learner.id if self.membership.get(learner.id) else 0)

    def _change(self, change: ConfChange) -> Iterator[None]:
        before = self.membership.members()
        self._propose(change)
        for _ in range(_CHANGE_ROUNDS):
            if self.membership.members() == before:
                yield

    def _propose(self, change: ConfChange) -> None:
        if self.node is not None and self.node.takes_changes:
            with suppress(RaftError):
                self.node.propose_conf_change(change)

    def _connected(self) -> set[int]:
        running = self.world.running
        return {
            member.id
            for member in self.membership.members()
            if member.id in running and self.world.can_reach(self.machine, running[member.id].machine)
        }

    def _supervise(self) -> Iterator[None]:
        yield from self._survey()
        own, survey, node = self.report(), self._surveyed, self.node
        if node is None or own is None:
            return
        if defect := find_defect(own, survey):
            self.abandon(defect.state, defect.reason)
            return
        self._reached = merge_progress(own, survey.peers_of(own))
        if self.world.rng.random() < 0.2:
            self._volume.reached = self._reached
        if not node.leader and isinstance(decision := self.world.decide(own, survey), Start):
            self._floor = self._floor.lowered_to(decision.floor)
        if own.is_leader:
            self._maintain_membership(node, own, survey)
        for _ in range(1 if own.is_leader else 5):
            yield

    def _maintain_membership(self, node: RawNode, own: Report, survey: Survey) -> None:
        now, connected = self.world.now, self._connected()
        self._absent_since = {m.id: self._absent_since.get(m.id, now) for m in own.members if m.id not in connected}
        change = next_change(own, survey, {one: now - since for one, since in self._absent_since.items()})
        if isinstance(change, Move):
            self._propose(conf_changes.update_change(0, Member(change.member_id, change.peer_urls)))
        elif change is not None and change.member_id == node.id:
            node.transfer_leader(min(connected - {node.id}, default=node.id))
        elif change is not None:
            self._propose(conf_changes.remove_change(0, change.member_id))
        for member_id, progress in node.status().progress.items():
            if progress.is_learner and is_caught_up(progress.match, node.last_index):
                self._propose(conf_changes.promote_change(0, member_id))

    def _start(self, floor: VoteFloor) -> None:
        volume = self._volume
        self._storage = MemoryStorage()
        self._storage.append(volume.entries)
        self._storage.set_hard_state(volume.hard_state)
        self._storage.set_applied_conf_state(self.membership.conf_state())
        config = Config(volume.member_id, 3, applied=volume.applied_index, check_quorum=True, pre_vote=True)
        self.node, self._floor = RawNode(config, self._storage, _NoLog(), self.world.rng.randrange), floor
        self.world.running[volume.member_id] = self
        self.world.note("started", self.machine.name)

    def receive(self, message: Message) -> None:
        node = self.node
        if node is None or self.membership.is_removed(message.sender) or not self._floor.admits(message, node):
            return
        try:
            node.step(message)
        except RaftError:
            pass
        except BrokenInvariant as error:
            self.abandon(State.DAMAGED, str(error))

    def flush(self) -> list[Message]:
        """Persist and apply what Raft has ready, and return the messages to send."""
        node, volume, messages = self.node, self._volume, []
        while node is not None and node.has_ready():
            ready = node.ready()
            if ready.entries:
                self._storage.append(ready.entries)
                volume.entries[ready.entries[0].index - 1 :] = ready.entries
            volume.hard_state = ready.hard_state or volume.hard_state
            for entry in ready.committed_entries:
                if entry.type != EntryType.NORMAL:
                    conf_changes.apply_conf_change(node, self.membership, entry)
                    self.world.on_members(volume.cluster_id, entry.index, self.membership.members())
                volume.applied_index = entry.index
                self.world.on_applied(self, volume.cluster_id, entry)
            messages += ready.messages
            node.advance(ready)
        return messages
