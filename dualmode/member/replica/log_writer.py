"""The single owner of the write-ahead log, which appends, syncs, starts segments and waits for disk space.

Raft's decisions are durable before anything acts on them. A change of the commit index alone is deferred to the next
batch, because recovery does not need it.

The exception is a commit index that commits a membership change. A removed member cannot confirm the commit again, so
the remaining one of two members, if killed before writing it, would wait for the other's vote forever.

The replica and the log compactor share a lock, so nothing touches the log while a sync is in progress.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable
from functools import partial

import trio

from dualmode import limits
from dualmode.errors import NoSpaceError, StorageError
from dualmode.member.replica.disk_sync import DiskSync
from dualmode.member.replica.environment import DiskSyncing
from dualmode.peer.codec import encode_conf_state
from dualmode.raft import Entry, EntryType, HardState, MemoryStorage, Ready, Snapshot
from dualmode.runtime import log
from dualmode.storage.raft_entries import drop_cached_encodings
from dualmode.storage.wal import WriteAheadLog

_log = log.get("replica")


class LogWriter:
    """Writes to the write-ahead log and keeps Raft's in-memory storage in step with it.

    `fsync` is False with --unsafe-no-fsync, in which case a power failure may lose acknowledged writes.
    """

    def __init__(
        self,
        wal: WriteAheadLog,
        storage: MemoryStorage,
        disk_sync: DiskSync | DiskSyncing,
        fsync: bool,
        full_retry_seconds: float = limits.DISK_FULL_RETRY_SECONDS,
    ) -> None:
        self._wal = wal
        self._storage = storage
        self._disk_sync = disk_sync
        self._fsync = fsync
        if not fsync:
            wal.disable_sync()
        self._full_retry_seconds = full_retry_seconds
        self._lock = trio.Lock()
        #: The hard state that has not been written yet. Only a new commit index stays here for long.
        self._unsaved: HardState | None = None
        #: Whether there are entries or a snapshot that have not been written yet.
        self._is_behind = False
        #: Whether the last write failed for lack of disk space.
        self._is_disk_full = False
        #: Whether `write_now` has appended a Ready and left the rest to `write`.
        self._owes_sync = False
        #: The indexes of the membership changes in the log that no written commit index covers.
        self._changes = _uncommitted_changes(storage)

    @property
    def written_bytes(self) -> int:
        """The number of bytes written to the log since the start."""
        return self._wal.written_bytes

    def settles_change(self, ready: Ready) -> bool:
        """Return whether `ready` commits a membership change, and so must be synced before its messages are sent."""
        return bool(self._changes) and ready.hard_state is not None and ready.hard_state.commit >= self._changes[0]

    def write_now(self, ready: Ready, has_single_client: bool) -> bool:
        """Persist `ready` on the event loop if that is expected to be quick. If this returns False, call `write`.

        `has_single_client` means that no other client would be delayed, which makes a longer sync acceptable.
        """
        settles_change = self.settles_change(ready)
        if not ready.entries and not ready.must_sync and not settles_change:
            self._take_state(ready)
            return True
        disk = self._disk_sync
        if self._lock.locked() or not (disk.is_quick or (has_single_client and disk.is_bearable)):
            return False
        self._take_state(ready)
        must_sync = self._append(ready.entries)
        if must_sync is None:
            return False
        if self._wal.is_full:  # Starting the next segment is slow, so `write` does it.
            self._owes_sync = True
            return False
        if (must_sync or settles_change) and self._fsync:
            try:
                disk.sync_inline(self._wal.sync)
            except NoSpaceError as error:  # Some file systems report a full disk only now.
                self._log_disk_space(error)
                self._owes_sync = True
                return False
        self._keep(ready.entries)
        return True

    async def write(self, ready: Ready) -> None:
        """Persist `ready`, waiting for the disk and, for as long as it takes, for free space on it."""
        settles_change, is_appended = self.settles_change(ready), self._owes_sync
        self._owes_sync = False
        if not is_appended:
            self._take_state(ready)
        if not ready.entries and not ready.must_sync and not settles_change:
            return
        if self._lock.locked():
            await self._lock.acquire()
        else:
            self._lock.acquire_nowait()
        try:
            must_sync = True if is_appended else self._append(ready.entries)
            while must_sync is None:
                await trio.sleep(self._full_retry_seconds)
                must_sync = self._append(ready.entries)
            if (must_sync or settles_change) and self._fsync:
                await self._sync()
            if self._wal.is_full:
                await self._rotate()
        finally:
            self._lock.release()
        self._keep(ready.entries)

    async def install(self, ready: Ready, snapshot: Snapshot) -> None:
        """Durably restart the log after a snapshot from the leader, waiting for disk space if necessary."""
        self._take_state(ready)
        metadata = snapshot.metadata
        record = partial(self._wal.save_snapshot, metadata.index, metadata.term, encode_conf_state(metadata.conf_state))
        async with self._lock:
            # A snapshot record is valid only once a later hard state has committed its index.
            await self._retry_while_full(record)
            await self._retry_while_full(partial(self._wal.append, ready.entries, self._unsaved))
            self._unsaved, self._is_behind = None, False
            await self._retry_while_full(self._wal.sync)
        self._storage.apply_snapshot(Snapshot(b"", metadata))
        self._keep(ready.entries)

    async def mark_snapshot(self, index: int, term: int) -> None:
        """Durably record that the store has flushed everything up to `index`.

        Raises `NoSpaceError`, without writing anything, if the disk is full.
        """
        async with self._lock:
            await self._disk_sync.run(partial(self._wal.save_snapshot, index, term))

    async def release(self, index: int, segments_kept: int) -> None:
        """Release the segments that recovery from `index` does not need, keeping `segments_kept` of them."""
        async with self._lock:
            await self._disk_sync.run(partial(self._wal.release, index, segments_kept))

    def close(self) -> None:
        """Write the latest commit index, ignoring failures.

        It is skipped if entries are unwritten, because it would then mark other entries at their indexes as committed.
        """
        if self._unsaved is not None and not self._is_behind:
            with contextlib.suppress(StorageError):
                self._append([])

    async def _sync(self) -> None:
        while True:
            try:
                if self._disk_sync.is_quick:
                    self._disk_sync.sync_inline(self._wal.sync)
                else:
                    await self._disk_sync.sync(self._wal.sync)
            except NoSpaceError as error:
                self._log_disk_space(error)
                await trio.sleep(self._full_retry_seconds)
            else:
                if self._is_disk_full:
                    self._log_disk_space(None)
                return

    def _keep(self, entries: list[Entry]) -> None:
        """Add written entries to Raft's in-memory storage, and drop their cached encoding."""
        self._storage.append(entries)
        drop_cached_encodings(entries)
        found = _changes(entries)
        if found or self._changes:
            commit, first = self._storage.hard_state.commit, entries[0].index if entries else sys.maxsize
            self._changes = [index for index in self._changes if commit < index < first] + found

    def _take_state(self, ready: Ready) -> None:
        if ready.hard_state is not None:
            self._storage.set_hard_state(ready.hard_state)
            self._unsaved = ready.hard_state
        if ready.entries or ready.snapshot is not None:
            self._is_behind = True

    def _append(self, entries: list[Entry]) -> bool | None:
        """Append `entries` and the unsaved hard state. Return whether a sync is needed, or None if the disk is full.

        On a full disk, the entries stay in Raft's memory and are appended later, so their requests may time out.
        """
        try:
            must_sync = self._wal.append(entries, self._unsaved)
        except NoSpaceError as error:
            self._log_disk_space(error)
            return None
        if self._is_disk_full:
            self._log_disk_space(None)
        self._unsaved, self._is_behind = None, False
        return must_sync

    def _log_disk_space(self, error: NoSpaceError | None) -> None:
        if error is None:
            _log.info("disk space for the write-ahead log is available again")
        elif not self._is_disk_full:
            _log.error("no disk space for the write-ahead log: writes wait until space is freed", error=str(error))
        self._is_disk_full = error is not None

    async def _retry_while_full(self, write: Callable[[], object]) -> None:
        while True:
            try:
                await self._disk_sync.run(write)
                return
            except NoSpaceError as error:
                _log.error(
                    "no disk space for the write-ahead log: this member waits until space is freed", error=str(error)
                )
                await trio.sleep(self._full_retry_seconds)

    async def _rotate(self) -> None:
        try:
            await self._disk_sync.run(self._wal.rotate_if_full)
        except NoSpaceError as error:
            # The current segment keeps growing, and the next batch tries again.
            _log.error(
                "no disk space for a new write-ahead log segment: continuing with the current one", error=str(error)
            )


def _changes(entries: list[Entry]) -> list[int]:
    return [entry.index for entry in entries if entry.type != EntryType.NORMAL]


def _uncommitted_changes(storage: MemoryStorage) -> list[int]:
    first, last = max(storage.hard_state.commit + 1, storage.first_index()), storage.last_index()
    return _changes(storage.entries(first, last + 1)) if first <= last else []
