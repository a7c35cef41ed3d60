"""The record of what the cluster has committed, and Raft's safety checks against it.

Hooks in every member feed it before any client or peer can observe the event. It checks:

    - Leader uniqueness: only one member sends appends, heartbeats or snapshots in a term.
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

from dualmode.raft import EntryType, Message, MessageType
from dualmode.storage.mvcc.changes import LargeCommit
from tests.sim.moments import moment_of_message, moments_of_entries
from tests.sim.node import MemberProcess, Observer
from tests.sim.reference.calls import brief
from tests.sim.reference.oracle import Oracle
from tests.sim.stored_state import check_stored_state
from tests.sim.trace import Trace, Violation

_LEADER_MESSAGES = (MessageType.APPEND, MessageType.HEARTBEAT, MessageType.SNAPSHOT)


class Ledger(Observer):
    """The committed history of one run."""

    def __init__(self, trace: Trace, oracle: Oracle) -> None:
        self._trace = trace
        self._oracle = oracle
        #: Called with one of `moments.MOMENTS` and the ID of the member that has reached it.
        self.on_moment: Callable[[str, int], None] = lambda moment, member_id: None
        #: (index, term) -> (type, data, term of the entry before)
        self._entries: dict[tuple[int, int], tuple[int, bytes, int]] = {}
        self._applied: dict[int, tuple[int, int, bytes]] = {}
        #: The leader of each term, and the time of its first message.
        self.leaders: dict[int, int] = {}
        self.led_since: dict[int, float] = {}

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

    def on_opened(self, process: MemberProcess) -> None:
        """Check that the state that a member recovers from its disk is part of the committed history."""
        storage = process.opened.raft_storage
        first, last = storage.first_index(), storage.last_index()
        if last >= first:
            self._check_log_matching(process, storage.entries(first, last + 1))
        self.on_applied(process)
        check_stored_state(process.node.name, process.member, self._oracle)
        self.on_moment("start", process.node.member_id)

    def on_logged(self, process: MemberProcess, entries: list[Any]) -> None:
        """See Observer."""
        self._check_log_matching(process, entries)
        for moment in moments_of_entries(entries, "logged"):
            self.on_moment(moment, process.node.member_id)

    def _check_log_matching(self, process: MemberProcess, entries: list[Any]) -> None:
        before = process.opened.raft_storage.term(entries[0].index - 1)
        for entry in entries:
            found = (int(entry.type), entry.data, before)
            known = self._entries.setdefault((entry.index, entry.term), found)
            if known != found:
                raise Violation(f"log matching: {process.node.name} has {found} at {entry.index}, others {known}")
            before = entry.term

    def on_applying(self, process: MemberProcess, entries: list[Any]) -> None:
        """See Observer."""
        for entry in entries:
            found = (entry.term, int(entry.type), entry.data)
            known = self._applied.setdefault(entry.index, found)
            if known != found:
                raise Violation(f"{process.node.name} applies {found} at {entry.index}, others {known}")
            self._oracle.record_entry(entry.index, entry.data if entry.type == EntryType.NORMAL else b"")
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
