"""The record of what the cluster has committed, and Raft's safety checks against it.

Hooks in every member feed it before any client or peer can observe the event. It checks:

    - Leader uniqueness: only one member sends appends, heartbeats or snapshots in a term.
    - Votes: a member votes once in a term, and never for a candidate whose log is behind its own.
    - Commits: a leader commits an entry only if it is of its own term and a quorum has synced it.
    - Log matching: entries with equal index and term are equal and follow entries of equal term. By induction,
      this is the property in figure 3 of the Raft paper.
    - State machine safety: every member applies the same entry at an index.
    - Determinism: on every member, each revision has the reference model's changes, byte for byte, and each entry
      leads to the model's revision.

The first member to apply an entry records it, and the oracle's model executes it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import trio

from dualmode.member.directory.open_member import OpenMember
from dualmode.raft import EntryType, MemoryStorage, Message, MessageType, decode_change
from dualmode.storage.mvcc.changes import LargeCommit
from tests.campaigns.sim.moments import moment_of_message, moments_of_entries
from tests.campaigns.sim.node import MemberProcess, Node, Observer
from tests.campaigns.sim.reference.calls import brief
from tests.campaigns.sim.reference.oracle import Oracle
from tests.campaigns.sim.stored_state import check_member
from tests.campaigns.sim.trace import Trace, Violation

_LEADER_MESSAGES = (MessageType.APPEND, MessageType.HEARTBEAT, MessageType.SNAPSHOT)


class Ledger(Observer):
    """The committed history of one run."""

    def __init__(
        self, trace: Trace, oracle: Oracle, nodes: dict[str, Node], on_moment: Callable[[str, int], None]
    ) -> None:
        """`on_moment` is called with one of `moments.MOMENTS` and the ID of the member that has reached it."""
        self._trace = trace
        self._oracle = oracle
        self._nodes = nodes
        self.on_moment = on_moment
        #: Called with each member before it runs.
        self.on_created: list[Callable[[MemberProcess], None]] = []
        #: (index, term) -> (type, data, term of the entry before)
        self._entries: dict[tuple[int, int], tuple[int, bytes, int]] = {}
        self._applied: dict[int, tuple[int, int, bytes]] = {}
        #: The leader of each term, and the time of its first message.
        self.leaders: dict[int, int] = {}
        self.led_since: dict[int, float] = {}
        #: By member and term: the last term and index of its log as a candidate, and the member that it voted for.
        self._campaigns: dict[tuple[int, int], tuple[int, int]] = {}
        self._votes: dict[tuple[int, int], int] = {}
        #: The highest index that any member has considered committed.
        self._committed = 0

    def on_sent(self, message: Message) -> None:
        """Check a message that a member sends."""
        if moment := moment_of_message(message):
            self.on_moment(moment, message.sender)
        if message.type in _LEADER_MESSAGES:
            if message.term not in self.leaders:
                self.on_moment("election", message.sender)
            leader = self.leaders.setdefault(message.term, message.sender)
            self.led_since.setdefault(message.term, trio.current_time())
            if leader != message.sender:
                raise Violation(f"two leaders in term {message.term}: {leader:x} and {message.sender:x}")
        process = next(node.process for node in self._nodes.values() if node.member_id == message.sender)
        assert process is not None
        self._check_vote(process, message)
        self._check_commit(process)

    def _check_vote(self, process: MemberProcess, message: Message) -> None:
        name, term, log = process.node.name, message.term, process.member.replica.node.core.log
        if message.type is MessageType.VOTE:
            candidate = message.sender
            self._campaigns.setdefault((candidate, term), (log.term(log.last_index()), log.last_index()))
        elif message.type is MessageType.VOTE_RESPONSE and not message.reject:
            candidate, own = message.to, (log.term(log.last_index()), log.last_index())
            if own[0] < term and own > self._campaigns[candidate, term]:
                raise Violation(f"{name}, whose log ends at {own}, votes for {self._campaigns[candidate, term]}")
        else:
            return
        if self._votes.setdefault((message.sender, term), candidate) != candidate:
            raise Violation(f"{name} votes twice in term {term}")

    def _check_commit(self, process: MemberProcess) -> None:
        raft = process.member.replica.node
        if raft.committed <= self._committed:
            return
        name, index, term = process.node.name, raft.committed, raft.core.log.term(raft.committed)
        memberships, self._committed = self._oracle.members.since(self._committed - 1), index
        if not process.member.replica.is_leader:
            return
        if term != raft.term:
            raise Violation(f"{name} commits entry {index} of term {term} in term {raft.term}")
        holders = {one.member_id for one in self._nodes.values() if one.synced_log and one.synced_log.has(index, term)}
        choices = [set(process.member.replica.conf_state.voters), *(one.voters for one in memberships)]
        if not any(2 * len(voters & holders) > len(voters) for voters in choices):
            raise Violation(f"{name} commits entry {index}, which no quorum has synced")

    def on_opened(self, process: MemberProcess) -> None:
        """Check that the state that a member recovers from its disk is part of the committed history."""
        self.check_recovered(process.node.name, process.node, process.opened)
        self._committed = max(self._committed, process.member.replica.node.committed)
        self.on_applied(process)
        check_member(process.node.name, process.member, self._oracle)
        for observe in self.on_created:
            observe(process)
        self.on_moment("start", process.node.member_id)

    def check_recovered(self, name: str, node: Node, opened: OpenMember) -> None:
        """Check the log that was read from a machine's disk, or from a copy of it."""
        storage = opened.raft_storage
        first, last = storage.first_index(), storage.last_index()
        if not first - 1 <= opened.store.applied_index <= last:
            raise Violation(f"{name} has applied entry {opened.store.applied_index}, but its log is {first} to {last}")
        if last >= first:
            self._check_log_matching(name, storage, storage.entries(first, last + 1))
        if node.synced_log is not None:
            node.synced_log.check_recovered(name, storage)

    def on_installed(self, process: MemberProcess) -> None:
        """See Observer."""
        self.on_applied(process)
        self.on_moment("snapshot installed", process.node.member_id)

    def on_logged(self, process: MemberProcess, entries: list[Any], is_truncating: bool) -> None:
        """See Observer."""
        self._check_log_matching(process.node.name, process.opened.raft_storage, entries)
        if is_truncating:
            self.on_moment("log truncated", process.node.member_id)
        for moment in moments_of_entries(entries, "logged"):
            self.on_moment(moment, process.node.member_id)

    def _check_log_matching(self, name: str, storage: MemoryStorage, entries: list[Any]) -> None:
        before = storage.term(entries[0].index - 1)
        for entry in entries:
            found = (int(entry.type), entry.data, before)
            known = self._entries.setdefault((entry.index, entry.term), found)
            if known != found:
                raise Violation(f"log matching: {name} has {found} at {entry.index}, others {known}")
            before = entry.term

    def on_applying(self, process: MemberProcess, entries: list[Any]) -> None:
        """See Observer."""
        self._check_commit(process)
        for entry in entries:
            found = (entry.term, int(entry.type), entry.data)
            known = self._applied.setdefault(entry.index, found)
            if known != found:
                raise Violation(f"{process.node.name} applies {found} at {entry.index}, others {known}")
            self._oracle.record_entry(entry.index, entry.data if entry.type == EntryType.NORMAL else b"")
            if entry.type != EntryType.NORMAL:
                self._oracle.members.record(entry.index, decode_change(entry))
                if process.node.synced_log is not None:
                    process.node.synced_log.change_index = entry.index
        for moment in moments_of_entries(entries, "applied"):
            self.on_moment(moment, process.node.member_id)

    def on_commits(self, process: MemberProcess, commits: list[Any]) -> None:
        """See Observer."""
        for commit in commits:
            listed = commit
            if isinstance(commit, LargeCommit):  # Its changes are only in the store.
                self._trace.note("paused entry", process.node.name)
                (listed,) = process.opened.store.changes(commit.revision, commit.revision, b"\0", b"\0")
            changes = tuple((change.key, change.is_delete, bytes(change.kv)) for change in listed.changes)
            known = self._oracle.model.changes[commit.revision : commit.revision + 1]
            if [changes] != known:
                found = f"{brief(changes)} at revision {commit.revision}"
                raise Violation(f"{process.node.name} has {found}; the model has {brief(known)}")

    def on_applied(self, process: MemberProcess) -> None:
        """See Observer."""
        store = process.opened.store
        self._oracle.record_applied(process.node.name, store.applied_index, store.revision, store.compacted)
        if process.member.replica.applying.paused is not None:
            self.on_moment("paused entry", process.node.member_id)
