"""Does: caches the write-ahead log and Raft's memory of it short: flush the store, record that, let go of the rest.

A log snapshot is a mark that a pass of the store has left (`Applying.mark`), as of a flush that began behind it and has
ended. On a full disk it waits for room: the log is longer for as long as that takes, and nothing else comes of it.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

import trio

from dualmode import limits
from dualmode.errors import NoSpaceError
from dualmode.member.replica.environment import RunBlocking
from dualmode.member.replica.log_snapshot import LogSnapshot
from dualmode.member.replica.log_writer import LogWriter
from dualmode.raft import Entry, MemoryStorage
from dualmode.runtime import log
from dualmode.runtime.metrics import Histogram, exponential_buckets
from dualmode.runtime.waking import Signal, WakeUp
from dualmode.storage.mvcc.store import Store

#: The most entry data kept in memory behind a log snapshot for followers that lag.
_CATCH_UP_BYTES: Final = 64_000_000

_log = log.get("member")


class PassRunner(Protocol):
    """The replica, which owns the store's passes."""

    def __call__(self, write: Callable[[Store], None], /) -> None: ...


class LogCompactor:
    """Takes a log snapshot every `snapshot_count` applied entries, or when `snapshot_bytes` were written. `run` is its
    task; the replica tells it how far apply is."""

    def __init__(
        self,
        store: Store,
        log_writer: LogWriter,
        storage: MemoryStorage,
        newest: LogSnapshot,
        *,
        snapshot_count: int,
        wal_segments_kept: int,
        snapshot_catch_up_entries: int,
        snapshot_bytes: int = limits.LOG_SNAPSHOT_BYTES,
        disk_full_retry_seconds: float = limits.DISK_FULL_RETRY_SECONDS,
        has_space: Callable[[], bool] = lambda: True,
        mark: Callable[[], LogSnapshot],
        in_pass: PassRunner,
        until_writable: Callable[[], Awaitable[None]],
        run_blocking: RunBlocking,
        store_guard: trio.Lock,
        needed_index: Callable[[], int | None] = lambda: None,
        followed_index: Callable[[], int | None] = lambda: None,
    ) -> None:
        """`mark` says how far the store has got, between two passes; `has_space` whether the disk has more than its
        reserve left: else no more of the log is kept than a start needs. `needed_index` is where somebody who is
        getting a snapshot goes on from, `followed_index` how far the slowest has come of those who follow the log as it
        is written; None: nobody does."""
        self._store = store
        self._log_writer = log_writer
        self._storage = storage
        self.newest = newest
        self._snapshot_count = snapshot_count
        self._snapshot_bytes = snapshot_bytes
        self._disk_full_retry_seconds = disk_full_retry_seconds
        #: As `--max-wals`: 0 caches all.
        self._wal_segments_kept = wal_segments_kept
        #: Entries kept in memory behind a snapshot for followers that lag.
        self._snapshot_catch_up_entries = snapshot_catch_up_entries
        self._has_space = has_space
        self._mark = mark
        self._in_pass = in_pass
        self._until_writable = until_writable
        self._run_blocking = run_blocking
        self._store_guard = store_guard
        self._needed_index = needed_index
        self._followed_index = followed_index
        self._due: LogSnapshot | None = None
        self._written_bytes = log_writer.written_bytes
        self._wake = WakeUp()
        self._taken = Signal()
        #: How long log snapshots took.
        self.seconds = Histogram(exponential_buckets(0.001, 2, 14))

    def note_applied(self, index: int) -> None:
        """The store has applied up to here."""
        if self._due is None and self._is_long(index - self.newest.index):
            self._due = self._mark()
            self._written_bytes = self._log_writer.written_bytes
            self._wake.set()

    def shorten(self) -> None:
        """The disk is nearly full: what is not needed of the log is let go of now."""
        if self._due is None and self._store.applied_index > self.newest.index:
            self._due = self._mark()
            self._written_bytes = self._log_writer.written_bytes
            self._wake.set()

    def _is_long(self, entries: int) -> bool:
        """Whether the log has grown enough since the last snapshot. It is all in memory, so its bytes count too."""
        written = self._log_writer.written_bytes - self._written_bytes
        return entries >= self._snapshot_count or (entries > 0 and written >= self._snapshot_bytes)

    async def run(self) -> None:
        """Works until cancelled. Raises `StorageError` when the disk does not take it for another reason than that it
        is full."""
        while True:
            await self._wake.wait()
            due = self._due
            if due is not None:
                began = trio.current_time()
                await self._take(due)
                self.seconds.observe(trio.current_time() - began)
                self._due = None
                self._taken.set()

    async def wait_until_taken(self) -> None:
        """Returns when no snapshot is due."""
        while self._due is not None:
            await self._taken.wait()

    def replaced(self, snapshot: LogSnapshot) -> None:
        """The store is that of a snapshot from the leader, and the log begins behind it."""
        self.newest = snapshot
        self._written_bytes = self._log_writer.written_bytes

    async def _take(self, snapshot: LogSnapshot) -> None:
        is_waiting = False
        while True:
            try:
                async with self._store_guard:
                    await self._flush_and_mark(snapshot)
                break
            except NoSpaceError as error:
                if not is_waiting:
                    _log.warning(
                        "cannot flush the store on a full disk; the write-ahead log will grow until space is freed",
                        error=str(error),
                    )
                is_waiting = True
                await trio.sleep(self._disk_full_retry_seconds)
        await self._until_writable()
        # Else the store has been replaced meanwhile by a later one, or is about to be.
        if snapshot.index > self._storage.snapshot().metadata.index:
            self._finish(snapshot)

    async def _flush_and_mark(self, snapshot: LogSnapshot) -> None:
        # The flush makes durable every pass up to now, the row of the snapshot before this one with them: a start
        # will not need the log from before that one any more.
        await self._run_blocking(self._store.backend.flush)
        kept = self._wal_segments_kept or sys.maxsize
        await self._log_writer.release(self.newest.index, kept if self._has_space() else 1)
        await self._log_writer.mark_snapshot(snapshot.index, snapshot.term)

    def _finish(self, snapshot: LogSnapshot) -> None:
        self._in_pass(snapshot.write)
        self._storage.create_snapshot(snapshot.index, snapshot.conf_state, b"")
        forgotten = self._last_to_forget(snapshot)
        if forgotten >= self._storage.first_index():
            self._storage.compact(forgotten)
        self.newest = snapshot
        _log.info("saved snapshot", snapshot_index=snapshot.index)

    def _last_to_forget(self, snapshot: LogSnapshot) -> int:
        """Index of the newest entry that is not kept for followers that lag; a member alone has none. Whoever follows
        is not cut off by a log snapshot, unless so many bytes lie between that a database is quicker."""
        conf_state, index = snapshot.conf_state, snapshot.index
        is_alone = len(conf_state.voters) == 1 and not (conf_state.learners or conf_state.voters_outgoing)
        followed = self._followed_index()
        wanted = index - self._snapshot_catch_up_entries
        low = max(self._storage.first_index(), (wanted if followed is None else min(wanted, followed)) + 1)
        if is_alone or low > index:
            return index
        last = last_beyond(self._storage.entries(low, index + 1), _CATCH_UP_BYTES)
        needed = self._needed_index()
        return last if needed is None else min(last, needed)


def last_beyond(entries: list[Entry], budget_bytes: int) -> int:
    """Of the newest of these entries that fit a budget together: the index of the one before them."""
    size_bytes = 0
    for entry in reversed(entries):
        size_bytes += len(entry.data)
        if size_bytes > budget_bytes:
            return entry.index
    return entries[0].index - 1
