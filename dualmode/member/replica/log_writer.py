"""Does: the one owner of the write-ahead log: append, sync, cut, mark snapshots, let go of segments, wait for room.

What Raft has decided is durable before anyone acts on it. Two ways: `write` waits for the disk; `append_at_once` lets
it write while the caller goes on in memory, and `sync_at_once` waits for the rest. A commit index alone is not written:
it goes with the next batch, since a start can do without it.

But not one that lets a change of members be applied. Who leaves the cluster is not there to say again that this was
agreed on: the last of two members, killed before it had written that, would wait for the other's vote for ever.

Whoever wants something of the log takes its turn here, the replica's task and the log compactor's alike: nothing is
appended, and nothing else done to the log, before a sync that is under way has ended.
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
from dualmode.storage.raft_entries import forget_encoded
from dualmode.storage.wal import WriteAheadLog

_log = log.get("replica")


class LogWriter:
    """The write-ahead log, and Raft's memory of what is in it. Owned by the replica.

    `fsync` is False with --unsafe-no-fsync: then a power cut may take what was acknowledged.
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
            wal.do_without_sync()
        self._full_retry_seconds = full_retry_seconds
        self._turn = trio.Lock()
        #: What Raft has decided and the log does not have yet; only a commit index may stay here for long.
        self._unsaved: HardState | None = None
        #: Whether Raft has decided entries, or a snapshot, that the log does not have yet.
        self._is_behind = False
        #: Whether that is since there is no room.
        self._lacks_room = False
        #: Whether `write_now` has appended a Ready and found no disk space to sync it.
        self._owes_sync = False
        #: Indexes of changes of members that the log has, and no commit index that it has covers.
        self._changes = _uncommitted_changes(storage)

    @property
    def written_bytes(self) -> int:
        """Since the start."""
        return self._wal.written_bytes

    def settles_change(self, ready: Ready) -> bool:
        """Whether a change of members may be applied once this has been written, and nobody may hear of it before."""
        return bool(self._changes) and ready.hard_state is not None and ready.hard_state.commit >= self._changes[0]

    def write_now(self, ready: Ready, is_alone: bool) -> bool:
        """Persist `ready` on the event loop if that is expected to be quick. If this returns False, call `write`.

        `is_alone` means that no other client would be delayed, which makes a longer sync acceptable.
        """
        settles_change = self.settles_change(ready)
        if not ready.entries and not ready.must_sync and not settles_change:
            self._take_state(ready)
            return True
        disk = self._disk_sync
        if self._turn.locked() or self._wal.is_full or not (disk.is_quick or (is_alone and disk.is_bearable)):
            return False
        self._take_state(ready)
        must_sync = self._append(ready.entries)
        if must_sync is None:
            return False
        if (must_sync or settles_change) and self._fsync:
            try:
                disk.sync_inline(self._wal.sync)
            except NoSpaceError as error:  # Some file systems report a full disk only now.
                self._note_room(error)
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
        if self._turn.locked():
            await self._turn.acquire()
        else:
            self._turn.acquire_nowait()
        try:
            must_sync = True if is_appended else self._append(ready.entries)
            while must_sync is None:
                await trio.sleep(self._full_retry_seconds)
                must_sync = self._append(ready.entries)
            if (must_sync or settles_change) and self._fsync:
                await self._sync()
            if self._wal.is_full:
                await self._cut()
        finally:
            self._turn.release()
        self._keep(ready.entries)

    async def install(self, ready: Ready, snapshot: Snapshot) -> None:
        """The log goes on behind a snapshot from the leader: what it had before that does not count any more. Synced
        when this returns; the disk is waited for, and room on it."""
        self._take_state(ready)
        metadata = snapshot.metadata
        record = partial(self._wal.save_snapshot, metadata.index, metadata.term, encode_conf_state(metadata.conf_state))
        async with self._turn:
            # The record of a snapshot counts once a hard state behind it has committed its index.
            await self._when_there_is_room(record)
            await self._when_there_is_room(partial(self._wal.append, ready.entries, self._unsaved))
            self._unsaved, self._is_behind = None, False
            await self._when_there_is_room(self._wal.sync)
        self._storage.apply_snapshot(Snapshot(b"", metadata))
        self._keep(ready.entries)

    async def mark_snapshot(self, index: int, term: int) -> None:
        """Records that the store has everything up to here on the disk. Synced when this returns. Raises
        `NoSpaceError` when there is no room, and nothing was written."""
        async with self._turn:
            await self._disk_sync.run(partial(self._wal.save_snapshot, index, term))

    async def release(self, index: int, segments_kept: int) -> None:
        """Lets go of segments that a start from the entry at `index` does not need."""
        async with self._turn:
            await self._disk_sync.run(partial(self._wal.release, index, segments_kept))

    def close(self) -> None:
        """The log learns how far it was committed. It may fail: it is the end anyway. A commit index that speaks of
        entries which did not get into the log would make others of the same index count as committed."""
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
                self._note_room(error)
                await trio.sleep(self._full_retry_seconds)
            else:
                if self._lacks_room:
                    self._note_room(None)
                return

    def _keep(self, entries: list[Entry]) -> None:
        """They are in the log, and from now on in Raft's memory; their bytes are not needed twice there."""
        self._storage.append(entries)
        forget_encoded(entries)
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
        """Whether a sync is needed; None when the disk is full. The entries are in Raft's memory then and stay there:
        they are appended when there is room, and who proposed them is told of a timeout, since nobody knows yet."""
        try:
            must_sync = self._wal.append(entries, self._unsaved)
        except NoSpaceError as error:
            self._note_room(error)
            return None
        if self._lacks_room:
            self._note_room(None)
        self._unsaved, self._is_behind = None, False
        return must_sync

    def _note_room(self, error: NoSpaceError | None) -> None:
        if error is None:
            _log.info("there is room to append to the write-ahead log again")
        elif not self._lacks_room:
            _log.error("no room to append to the write-ahead log: writes wait until there is", error=str(error))
        self._lacks_room = error is not None

    async def _when_there_is_room(self, write: Callable[[], object]) -> None:
        while True:
            try:
                await self._disk_sync.run(write)
                return
            except NoSpaceError as error:
                _log.error(
                    "no room to append to the write-ahead log: this member waits until there is", error=str(error)
                )
                await trio.sleep(self._full_retry_seconds)

    async def _cut(self) -> None:
        try:
            await self._disk_sync.run(self._wal.cut_if_full)
        except NoSpaceError as error:
            # The segment in use goes on growing; the next batch tries again.
            _log.error(
                "no room to begin a new segment of the write-ahead log: going on with the old one", error=str(error)
            )


def _changes(entries: list[Entry]) -> list[int]:
    return [entry.index for entry in entries if entry.type != EntryType.NORMAL]


def _uncommitted_changes(storage: MemoryStorage) -> list[int]:
    first, last = max(storage.hard_state.commit + 1, storage.first_index()), storage.last_index()
    return _changes(storage.entries(first, last + 1)) if first <= last else []
