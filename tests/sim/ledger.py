"""The record of what the cluster has committed, and Raft's safety checks against it.

Hooks in every member feed it before any client or peer can observe the event. It checks:

    - Leader uniqueness: only one member sends appends, heartbeats or snapshots in a term.
    - Log matching: entries with equal index and term are equal and follow entries of equal term. By induction,
      this is the property in figure 3 of the Raft paper.
    - State machine safety: every member applies the same entry at an index.
    - Determinism: a revision has the same changes on every member, byte for byte, and an entry leads to the same
      revision on every member.

The first member to apply something records it. The other checkers compare the clients' observations with that record.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import trio

from dualmode.raft import Message, MessageType
from dualmode.storage.mvcc.changes import LargeCommit
from tests.sim.node import MemberProcess, Observer
from tests.sim.trace import Trace, Violation

_LEADER_MESSAGES = (MessageType.APPEND, MessageType.HEARTBEAT, MessageType.SNAPSHOT)

#: The changes of a revision: each key, whether it was deleted, and its serialised KeyValue.
Changes = tuple[tuple[bytes, bool, bytes], ...]


class Ledger(Observer):
    """The committed history of one run."""

    def __init__(self, trace: Trace) -> None:
        self._trace = trace
        #: The changes of every revision from 2 on.
        self.commits: dict[int, Changes] = {}
        #: Called with a revision's changes when the first member applies it.
        self.on_revision: Callable[[int, Changes], None] = lambda revision, changes: None
        #: (index, term) -> (type, data, term of the entry before)
        self._entries: dict[tuple[int, int], tuple[int, bytes, int]] = {}
        self._applied: dict[int, tuple[int, int, bytes]] = {}
        self._revision_after: dict[int, tuple[int, int]] = {}
        #: The leader of each term, and the time of its first message.
        self.leaders: dict[int, int] = {}
        self.led_since: dict[int, float] = {}

    @property
    def revision(self) -> int:
        """The latest revision on any member."""
        return len(self.commits) + 1

    # --- Hooks --------------------------------------------------------------------------------------------------

    def on_sent(self, message: Message) -> None:
        """Check a message that a member sends."""
        if message.type in _LEADER_MESSAGES:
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

    def on_logged(self, process: MemberProcess, entries: list[Any]) -> None:
        """See Observer."""
        self._check_log_matching(process, entries)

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

    def on_commits(self, process: MemberProcess, commits: list[Any]) -> None:
        """See Observer."""
        for commit in commits:
            listed = commit
            if isinstance(commit, LargeCommit):  # Its changes are only in the store.
                self._trace.note("large deletion", process.node.name)
                (listed,) = process.opened.store.changes(commit.revision, commit.revision, b"\0", b"\0")
            changes = tuple((change.key, change.is_delete, bytes(change.kv)) for change in listed.changes)
            if commit.revision == self.revision + 1:
                self.commits[commit.revision] = changes
                self.on_revision(commit.revision, changes)
                self._trace.note("commit", f"{commit.revision} {[key for key, _, _ in changes]}")
            elif self.commits.get(commit.revision) != changes:
                known = self.commits.get(commit.revision)
                raise Violation(f"{process.node.name} has {changes} at revision {commit.revision}, others {known}")

    def on_applied(self, process: MemberProcess) -> None:
        """See Observer."""
        store = process.opened.store
        found = (store.revision, store.compacted)
        known = self._revision_after.setdefault(store.applied_index, found)
        if known != found:
            raise Violation(f"{process.node.name} is at {found} after entry {store.applied_index}, others at {known}")

    # --- Queries ------------------------------------------------------------------------------------------------

    def changes_of(self, revision: int, low: bytes, high: bytes | None) -> Changes:
        """Return a revision's changes in a key range, or of the single key `low` if `high` is None."""
        changes = self.commits[revision]
        if high is None:
            return tuple(change for change in changes if change[0] == low)
        return tuple(change for change in changes if low <= change[0] < high)
