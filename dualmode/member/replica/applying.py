"""Does: applies committed entries in passes, and lets go on whoever waits for the applied index to move.

Nothing that grows with the data is done in one go: see `large_deletions.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from dualmode import errors, limits
from dualmode.edge.flusher import Flusher
from dualmode.errors import RpcError
from dualmode.member.replica.large_deletions import LongRequests
from dualmode.member.replica.log_snapshot import LogSnapshot
from dualmode.member.replica.proposals import ProposedChanges, WaitingProposals
from dualmode.member.replica.reads import LinearizableReads
from dualmode.member.replica.replica_counters import ReplicaCounters
from dualmode.member.state import requests
from dualmode.member.state.applier import Applier
from dualmode.member.state.cluster.conf_changes import apply_conf_change
from dualmode.member.state.kv.transaction import SKIP_RANGES, Transaction
from dualmode.raft import ConfState, Entry, EntryType, RawNode
from dualmode.rpc.calls import Reply
from dualmode.runtime import log
from dualmode.runtime.waking import Signal
from dualmode.storage.mvcc import Commit, Store

Answers = list[tuple[Reply, bytes | RpcError]]


#: Between two looks whether it can be written to while a small disk, or a full one, has to be waited for.
STORE_FULL_RETRY_SECONDS: Final = 0.01

_log = log.get("replica")


class Passes:
    """Applies entries for the replica, which owns it."""

    def __init__(
        self,
        node: RawNode,
        conf_state: ConfState,
        applier: Applier,
        waiting: WaitingProposals,
        changes: ProposedChanges,
        publish: Callable[[list[Commit]], None],
    ) -> None:
        self._node = node
        self._applier = applier
        self._store = applier.store
        self._waiting = waiting
        self._changes = changes
        self._publish = publish
        #: The configuration as of the applied index.
        self.conf_state = conf_state

    def run(self, entries: list[Entry]) -> None:
        """Apply `entries` as one store batch, then respond to the requests that were proposed on this member."""
        store, applier, waiting = self._store, self._applier, self._waiting
        answers: Answers = []
        applied_before = store.applied_index
        store.begin_pass()
        for entry in entries:
            index = entry.index
            if index <= applied_before:
                continue
            proposal = waiting.take(index, entry.term)
            if proposal is not None:  # proposed here: nearly all entries of a member alone
                outcome = applier.apply(proposal.kind, proposal.request, proposal.caller, index)
                answers.append((proposal.reply, outcome))
            else:
                self._apply_unknown(entry, answers)
        last = entries[-1]
        if last.index > applied_before:
            commits = store.end_pass(last.index, last.term)
        else:
            commits = store.end_pass(applied_before, store.applied_term)
        _answer(answers)
        if commits:  # behind the answers: whoever writes need not wait until thousands have heard of it
            self._publish(commits)

    def _apply_unknown(self, entry: Entry, answers: Answers) -> None:
        """An entry that is not known by its index: another member's, a change of members, or a leader's first one."""
        self._fail_displaced(entry, answers)
        if entry.type != EntryType.NORMAL:
            self._apply_change(entry, answers)
        elif entry.data:
            self._apply_request(entry, answers)

    def _apply_request(self, entry: Entry, answers: Answers) -> None:
        decoded = requests.decode(entry.data)
        forwarded = self._waiting.take_forwarded(decoded.request_id)
        if decoded.kind == requests.TXN:  # only the member that responds reads the ranges
            proposed = None if forwarded is None or forwarded.kind != requests.TXN else forwarded.request
            decoded.request.range_reader = proposed.range_reader if isinstance(proposed, Transaction) else SKIP_RANGES
        outcome = self._applier.apply(decoded.kind, decoded.request, decoded.caller, entry.index)
        if forwarded is not None:
            answers.append((forwarded.reply, outcome))

    def _fail_displaced(self, entry: Entry, answers: Answers) -> None:
        """Another entry than the one proposed here was committed at this index."""
        lost = self._waiting.displaced(entry.index)
        if lost is not None:
            answers.append((lost.reply, errors.LEADER_CHANGED))

    def _apply_change(self, entry: Entry, answers: Answers) -> None:
        applied = apply_conf_change(self._node, self._applier.membership, entry)
        self.conf_state = applied.conf_state
        reply = self._changes.take(applied.change_id)
        if reply is not None:
            answers.append((reply, applied.fault or b""))


def _answer(answers: Answers) -> None:
    for reply, outcome in answers:
        if type(outcome) is bytes:
            reply.reply(outcome)
        else:
            reply.fail(outcome)  # type: ignore[arg-type]


class Applying:
    """Owned by the replica. Nothing else opens a pass of the store while the server runs."""

    def __init__(
        self,
        store: Store,
        passes: Passes,
        reads: LinearizableReads,
        counters: ReplicaCounters,
        flusher: Flusher,
        long: LongRequests,
        on_applied: Callable[[], None],
    ) -> None:
        """`on_applied` is called after each pass."""
        self._store = store
        self._passes = passes
        self._reads = reads
        self._counters = counters
        self._flusher = flusher
        self.long = long
        self._moved = Signal()
        self._on_applied = on_applied

    def apply_now(self, entries: list[Entry]) -> bool:
        """Apply `entries` if they fit into one batch and nothing has to be waited for; return whether they did."""
        count = len(entries)
        if count > limits.PROPOSALS_PER_BATCH or self.long.short(entries) < count or not self._store.backend.can_write:
            return False
        self.apply(entries)
        return True

    async def apply_all(self, entries: list[Entry]) -> int:
        """Usually one pass. After a restart there may be thousands of entries: others get the loop in between. Gives
        the index up to which all is applied: what comes behind has to be prepared first."""
        start = 0
        while start < len(entries):
            if start:
                await trio.lowlevel.checkpoint()
            piece = entries[start : start + limits.PROPOSALS_PER_BATCH]
            count = self.long.short(piece)
            if not count and not self.long.is_prepared(piece[0]):
                return piece[0].index - 1
            if count < len(piece):
                piece = piece[: count or 1]  # what was prepared has a pass of its own
            if not self._store.backend.can_write:
                await self.until_writable()
            self.apply(piece)
            start += len(piece)
        return entries[-1].index

    def apply(self, entries: list[Entry]) -> None:
        """One pass; then everybody is answered who waited for it. See `Passes.run`."""
        self._flusher.is_gathering = True
        self._passes.run(entries)
        store = self._store
        self._counters.applied_index = entries[-1].index
        self._moved.set()
        for read in self._reads.applied(store.applied_index):
            read.serve()
        self._on_applied()
        self._flusher.flush()

    def installed(self, conf_state: ConfState) -> None:
        """The store is now what a snapshot from the leader said."""
        self.long.drop()
        self._passes.conf_state = conf_state
        self._counters.applied_index = self._store.applied_index
        self.serve_reads()

    def serve_reads(self) -> None:
        """Answers the reads that need nothing more to be applied."""
        self._flusher.is_gathering = True
        for read in self._reads.applied(self._store.applied_index):
            read.serve()
        self._flusher.flush()

    async def wait_until(self, index: int) -> None:
        """Returns once the store has applied the entry at this index."""
        while self._store.applied_index < index:
            await self._moved.wait()

    def mark(self) -> LogSnapshot:
        """How far the store has got: index, term and members as the last pass has left them, with which it was written.
        Between passes only."""
        store = self._store
        return LogSnapshot(store.applied_index, store.applied_term, self._passes.conf_state)

    async def until_writable(self) -> None:
        """Waits while the store can take nothing: what is in its memory has to be flushed, and there is no room."""
        began: float | None = None
        while not self._store.backend.can_write:  # a disk tells nobody
            began = began or trio.current_time()
            await trio.sleep(STORE_FULL_RETRY_SECONDS)
        if began is not None:
            _log.info("the store takes writes again", waited_seconds=round(trio.current_time() - began, 3))

    def in_pass(self, write: Callable[[Store], None]) -> None:
        """Runs `write` in a pass of its own, which no entry belongs to: for rows about the store itself. To be called
        when `until_writable` has just returned."""
        store = self._store
        store.begin_pass()
        write(store)
        store.end_pass(store.applied_index, store.applied_term)
