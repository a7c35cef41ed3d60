"""Does: applies committed entries in passes, and lets go on whoever waits for the applied index to move.

Nothing that grows with the data is done in one go: see `large_deletions.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from dualmode import limits
from dualmode.edge.flusher import Flusher
from dualmode.member.replica.apply_passes import Passes
from dualmode.member.replica.large_deletions import LongRequests
from dualmode.member.replica.log_snapshot import LogSnapshot
from dualmode.member.replica.reads import LinearizableReads
from dualmode.member.replica.replica_counters import ReplicaCounters
from dualmode.raft import ConfState, Entry
from dualmode.runtime import log
from dualmode.runtime.waking import Signal
from dualmode.storage.mvcc import Store

#: Between two looks whether it can be written to while a small disk, or a full one, has to be waited for.
STORE_FULL_RETRY_SECONDS: Final = 0.01

_log = log.get("replica")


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

    def apply(self, entries: list[Entry], make_durable: Callable[[], bool] | None = None) -> None:
        """One pass; then everybody is answered who waited for it. See `Passes.run`."""
        self._flusher.is_gathering = True
        self._passes.run(entries, make_durable)
        store = self._store
        self._counters.applied_index = entries[-1].index
        self._moved.set()
        for read in self._reads.applied(store.applied_index):
            read.serve()
        self._on_applied()
        self._flusher.flush()

    def tell(self) -> None:
        """See `Passes.tell`."""
        self._flusher.is_gathering = True
        self._passes.tell()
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
