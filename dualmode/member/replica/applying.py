"""Applying committed entries to the store in batches, and waking the requests that wait for them.

A batch's effects and its applied index reach the store atomically, so a crash always leaves the state after some entry.
Entries whose cost grows with the data are prepared incrementally first (see `large_deletions.py`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from dualmode import errors
from dualmode.edge.flusher import Flusher
from dualmode.errors import RpcError
from dualmode.member.replica.large_deletions import LargeDeletions
from dualmode.member.replica.log_snapshot import LogSnapshot
from dualmode.member.replica.proposals import PROPOSALS_PER_BATCH, ProposedChanges, WaitingProposals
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
from dualmode.storage.mvcc.changes import Commit
from dualmode.storage.mvcc.store import Store

Responses = list[tuple[Reply, bytes | RpcError]]


#: The polling interval while the store cannot be written for lack of disk space.
STORE_FULL_RETRY_SECONDS: Final = 0.01

_log = log.get("replica")


class BatchApplier:
    """Executes a batch of entries: one store write, the responses, and one round of watch events."""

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
        #: Called when this member applies its first entry as the leader, after all entries of its predecessors.
        self.on_term_begun: list[Callable[[], None]] = []
        self._begun_term = 0

    def run(self, entries: list[Entry]) -> None:
        """Apply `entries` as one store batch, then respond to the requests that were proposed on this member."""
        store, applier, waiting = self._store, self._applier, self._waiting
        responses: Responses = []
        applied_before = store.applied_index
        store.begin_batch()
        for entry in entries:
            index = entry.index
            if index <= applied_before:
                continue
            proposal = waiting.take(index, entry.term)
            if proposal is not None:  # It was proposed here while this member was the leader.
                outcome = applier.apply(proposal.request, proposal.caller, index)
                responses.append((proposal.reply, outcome))
            else:
                self._apply_unknown(entry, responses)
        last = entries[-1]
        if last.index > applied_before:
            commits = store.end_batch(last.index, last.term)
        else:
            commits = store.end_batch(applied_before, store.applied_term)
        _respond(responses)
        if commits:  # Watch events are queued after the responses, so a writer does not wait for thousands of watchers.
            self._publish(commits)

    def _apply_unknown(self, entry: Entry, responses: Responses) -> None:
        """Apply an entry with no proposal at its index: a forwarded or foreign one, a change of members or a no-op."""
        self._fail_displaced(entry, responses)
        if entry.type != EntryType.NORMAL:
            self._apply_change(entry, responses)
        elif entry.data:
            self._apply_request(entry, responses)
        elif self._begun_term < entry.term == self._node.term and self._node.leader == self._node.id:
            self._begun_term = entry.term
            for callback in self.on_term_begun:
                callback()

    def _apply_request(self, entry: Entry, responses: Responses) -> None:
        decoded = requests.decode(entry.data)
        forwarded = self._waiting.take_forwarded(decoded.request_id)
        request = decoded.request
        if isinstance(request, Transaction):  # Only the member that responds reads the ranges.
            proposed = None if forwarded is None else forwarded.request
            request.range_reader = proposed.range_reader if isinstance(proposed, Transaction) else SKIP_RANGES
        outcome = self._applier.apply(request, decoded.caller, entry.index)
        if forwarded is not None:
            responses.append((forwarded.reply, outcome))

    def _fail_displaced(self, entry: Entry, responses: Responses) -> None:
        """Fail the local proposal at this index, if any, because another leader's entry was committed there."""
        lost = self._waiting.displaced(entry.index)
        if lost is not None:
            responses.append((lost.reply, errors.LEADER_CHANGED()))

    def _apply_change(self, entry: Entry, responses: Responses) -> None:
        applied = apply_conf_change(self._node, self._applier.membership, entry)
        self.conf_state = applied.conf_state
        reply = self._changes.take(applied.change_id)
        if reply is not None:
            responses.append((reply, applied.error or b""))


def _respond(responses: Responses) -> None:
    for reply, outcome in responses:
        if type(outcome) is bytes:
            reply.reply(outcome)
        else:
            reply.fail(outcome)  # type: ignore[arg-type]


class ApplyScheduler:
    """Schedules apply batches. While the server runs, nothing else writes a batch to the store."""

    def __init__(
        self,
        store: Store,
        batches: BatchApplier,
        reads: LinearizableReads,
        counters: ReplicaCounters,
        flusher: Flusher,
        large_deletions: LargeDeletions,
        on_applied: Callable[[], None],
    ) -> None:
        """`on_applied` is called after each batch."""
        self._store = store
        self._batches = batches
        self._reads = reads
        self._counters = counters
        self._flusher = flusher
        self.large_deletions = large_deletions
        self._moved = Signal()
        self._on_applied = on_applied

    def apply_now(self, entries: list[Entry]) -> bool:
        """Apply `entries` if they fit into one batch and nothing has to be waited for; return whether they did."""
        count = len(entries)
        if (
            count > PROPOSALS_PER_BATCH
            or self.large_deletions.batch_length(entries) < count
            or not self._store.backend.can_write
        ):
            return False
        self.apply(entries)
        return True

    async def apply_all(self, entries: list[Entry]) -> int:
        """Apply `entries` in bounded batches, yielding between them, and return the last index applied.

        It stops before an entry that has to be prepared first.
        """
        start = 0
        while start < len(entries):
            if start:
                await trio.lowlevel.checkpoint()
            chunk = entries[start : start + PROPOSALS_PER_BATCH]
            count = self.large_deletions.batch_length(chunk)
            if not count and not self.large_deletions.is_prepared(chunk[0]):
                return chunk[0].index - 1
            if count < len(chunk):
                chunk = chunk[: count or 1]  # A prepared entry gets a batch of its own.
            if not self._store.backend.can_write:
                await self.until_writable()
            self.apply(chunk)
            start += len(chunk)
        return entries[-1].index

    def apply(self, entries: list[Entry]) -> None:
        """Apply one batch, and send the responses to the writes and reads that were waiting for it."""
        with self._flusher:
            self._batches.run(entries)
            self._counters.applied_index = entries[-1].index
            self._moved.set()
            for read in self._reads.applied(self._store.applied_index):
                read.serve()
            self._on_applied()

    def installed(self, conf_state: ConfState) -> None:
        """Continue from a snapshot that has replaced the store."""
        self.large_deletions.drop()
        self._batches.conf_state = conf_state
        self._counters.applied_index = self._store.applied_index
        self.serve_reads()

    def serve_reads(self) -> None:
        """Serve the reads whose read index has been applied."""
        with self._flusher:
            for read in self._reads.applied(self._store.applied_index):
                read.serve()

    async def wait_until(self, index: int) -> None:
        """Wait until the store has applied the entry at `index`."""
        while self._store.applied_index < index:
            await self._moved.wait()

    def mark(self) -> LogSnapshot:
        """Return the index, term and configuration after the last batch. Do not call this during a batch."""
        store = self._store
        return LogSnapshot(store.applied_index, store.applied_term, self._batches.conf_state)

    async def until_writable(self) -> None:
        """Wait until the store accepts writes. It does not while it lacks the disk space to flush its memtable."""
        began: float | None = None
        while not self._store.backend.can_write:  # Nothing signals that space has been freed.
            began = began or trio.current_time()
            await trio.sleep(STORE_FULL_RETRY_SECONDS)
        if began is not None:
            _log.info("the store accepts writes again", waited_seconds=round(trio.current_time() - began, 3))

    def in_batch(self, write: Callable[[Store], None]) -> None:
        """Run `write` in a store batch without a log entry, for metadata. Call it right after `until_writable`."""
        store = self._store
        store.begin_batch()
        write(store)
        store.end_batch(store.applied_index, store.applied_term)
