"""The single owner of the write-ahead log, which appends, syncs, starts segments and waits for disk space.

The replica submits Raft's writes and continues with other work. They are performed in order, one sync at a time, and
all that were submitted during one sync share the next. Each write carries the messages that vouch for it, such as votes
and acknowledgements, and releases them only once it is durable.

A change of the commit index alone is deferred to the next write, because recovery does not need it. The exception is a
commit index that commits a membership change. A removed member cannot confirm the commit again, so the remaining one of
two members, if killed before writing it, would wait for the other's vote forever.

`_advance` performs every write: it appends, and then syncs either on the event loop or in the disk's thread. While the
thread works, nothing else touches the log, and the thread's callback calls `_advance` again. The writer's own task only
times the retries on a full disk and raises errors.
"""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

import trio

from dualmode import limits
from dualmode.errors import NoSpaceError, StorageError
from dualmode.member.replica.disk_sync import DiskSync
from dualmode.member.replica.environment import DiskSyncing
from dualmode.member.replica.trace import Trace
from dualmode.peer.codec import encode_conf_state
from dualmode.raft import Entry, EntryType, HardState, MemoryStorage, Message, Ready, Snapshot
from dualmode.runtime import log
from dualmode.runtime.waking import Signal, WakeUp
from dualmode.storage.raft_entries import drop_cached_encodings
from dualmode.storage.wal import WriteAheadLog

#: Further writes are merged into one until it holds this much entry data. Encoding it occupies the event loop.
MERGED_WRITE_BYTES: Final = 4 * 1024 * 1024
#: The entry data that may wait for the disk. A leader's followers can commit entries faster than it writes them.
BACKLOG_BYTES: Final = 64 * 1024 * 1024

_log = log.get("replica", __name__)


class LogWrite:
    """The entries and hard state of one or more Readys, and the `responses` to deliver once they are durable."""

    __slots__ = ("entries", "hard_state", "is_appended", "must_sync", "queued_bytes", "responses", "trace")

    def __init__(
        self, entries: list[Entry], hard_state: HardState | None, must_sync: bool, responses: list[Message]
    ) -> None:
        self.entries = entries
        self.hard_state = hard_state
        self.must_sync = must_sync
        self.responses = responses
        #: Whether it is in the log's file, and only its sync remains.
        self.is_appended = False
        #: The size of its entry data.
        self.queued_bytes = 0
        for entry in entries:
            self.queued_bytes += len(entry.data)
        self.trace = Trace()

    def absorb(self, later: LogWrite) -> None:
        """Merge the next write into this one. Its entries replace any from the first of their indexes on."""
        if later.entries:
            if self.entries:
                del self.entries[max(later.entries[0].index - self.entries[0].index, 0) :]
            self.entries += later.entries
        if later.hard_state is not None:
            self.hard_state = later.hard_state
        self.must_sync = self.must_sync or later.must_sync
        self.queued_bytes += later.queued_bytes
        self.responses += later.responses


class _Operation:
    """A change of the log other than a write, such as a snapshot record, for which a task is waiting."""

    def __init__(self, function: Callable[[], object]) -> None:
        self.function = function
        self.failure: BaseException | None = None
        self.ended = trio.Event()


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
        #: Keeps the log compactor's operations from coming between those that install a snapshot.
        self._lock = trio.Lock()
        #: The operations that have not ended. They go before the queued writes.
        self._operations: list[_Operation] = []
        #: Whether the thread is working on the log.
        self._is_busy = False
        #: Whether the first write has found the disk full, and it is too early to try again.
        self._awaits_retry = False
        #: Whether the writer has failed or been cancelled, and the error that its task has to raise.
        self._is_stopped = False
        self._error: BaseException | None = None
        self._on_written: Callable[[], None] = lambda: None
        #: The submitted writes that are not durable yet. Only the first can be in progress.
        self._queue: deque[LogWrite] = deque()
        self._queued_bytes = 0
        #: The completed writes, whose responses the replica has to deliver.
        self.written: list[LogWrite] = []
        #: The number of calls of `tick` during which a write was waiting and none has completed.
        self.waiting_ticks = 0
        self._wake = WakeUp()
        self._completed = Signal()
        #: A hard state that only advances the commit index over durable entries, and awaits the next write.
        self._unsaved: HardState | None = None
        #: Whether the last write failed for lack of disk space.
        self.is_disk_full = False
        #: The indexes of the submitted membership changes that no submitted commit index covers.
        self._changes = _uncommitted_changes(storage)

    @property
    def written_bytes(self) -> int:
        """The number of bytes written to the log since the start."""
        return self._wal.written_bytes

    @property
    def is_backlog_full(self) -> bool:
        """Whether so much waits for the disk that a leader must append no further proposals."""
        return self._queued_bytes >= BACKLOG_BYTES

    def is_durable(self, term: int, vote: int) -> bool:
        """Return whether `term` and `vote` are those on disk."""
        state = self._storage.hard_state
        return state.term == term and state.vote == vote

    def settles_change(self, ready: Ready) -> bool:
        """Note the membership changes in `ready`, and return whether it commits one. Call this for every Ready."""
        changes, entries = self._changes, ready.entries
        if entries:
            found = _changes(entries)
            if found or changes:
                changes = self._changes = [index for index in changes if index < entries[0].index] + found
        if not changes or ready.hard_state is None or ready.hard_state.commit < changes[0]:
            return False
        self._changes = [index for index in changes if index > ready.hard_state.commit]
        return True

    def submit(self, write: LogWrite) -> None:
        """Queue `write`, which appears in `written` once it is durable. On a quick disk it is so on return."""
        self._queued_bytes += write.queued_bytes
        self._queue.append(write)
        self._advance()

    def tick(self) -> None:
        """Advance `waiting_ticks`."""
        if self._queue:
            self.waiting_ticks += 1

    async def drain(self) -> None:
        """Wait until all submitted writes are durable."""
        while self._queue:
            await self._completed.wait()

    async def run(self, on_written: Callable[[], None]) -> None:
        """Run until cancelled. `on_written` is called when `written` has grown other than during `submit`.

        Raises `StorageError` if the disk fails.
        """
        self._on_written = on_written
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._disk_sync.run)
                while True:
                    await self._wake.wait()
                    if self._error is not None:
                        raise self._error
                    await trio.sleep(self._full_retry_seconds)  # Nothing signals that space has been freed.
                    self._awaits_retry = False
                    self._resume()
        finally:
            self._is_stopped = True
            with contextlib.suppress(StorageError):
                self._wal.append([], self._unsaved)

    async def install(self, ready: Ready, snapshot: Snapshot) -> None:
        """Durably restart the log after a snapshot from the leader, waiting for disk space. Call `drain` first."""
        assert not self._queue, "earlier writes must precede the snapshot"
        metadata = snapshot.metadata
        record = partial(self._wal.save_snapshot, metadata.index, metadata.term, encode_conf_state(metadata.conf_state))
        self._unsaved = None  # A shutdown must not append it after the snapshot's newer hard state.
        async with self._lock:
            # A snapshot record is valid only once a later hard state has committed its index.
            await self._retry_while_full(record)
            await self._retry_while_full(partial(self._wal.append, ready.entries, ready.hard_state))
            await self._retry_while_full(self._wal.sync)
        self._storage.apply_snapshot(Snapshot(b"", metadata))
        self._keep(ready.entries, ready.hard_state)

    async def mark_snapshot(self, index: int, term: int) -> None:
        """Durably record that the store has flushed everything up to `index`.

        Raises `NoSpaceError`, without writing anything, if the disk is full.
        """
        async with self._lock:
            await self._perform(partial(self._wal.save_snapshot, index, term))

    async def release(self, index: int, segments_kept: int) -> None:
        """Release the segments that recovery from `index` does not need, keeping `segments_kept` of them."""
        async with self._lock:
            await self._perform(partial(self._wal.release, index, segments_kept))

    async def _perform(self, function: Callable[[], object]) -> None:
        """Run `function` in the thread between two writes, and raise what it raises. Cancelling ends only the wait."""
        await trio.lowlevel.checkpoint_if_cancelled()
        operation = _Operation(function)
        self._operations.append(operation)
        self._resume()
        await operation.ended.wait()
        if operation.failure is not None:
            raise operation.failure

    def _advance(self) -> None:
        """Work through the operations and writes until none is left, or the next step has to wait."""
        queue = self._queue
        while not self._is_stopped:
            if queue and not queue[0].must_sync:
                self._complete(queue.popleft())
            elif self._is_busy:
                return
            elif self._operations:
                self._is_busy = True
                self._disk_sync.start(self._operations[0].function, self._on_operation_ended)
            elif queue and not self._awaits_retry:
                try:
                    self._write_first()
                except NoSpaceError as error:
                    self._retry_later(error)
            else:
                return

    def _write_first(self) -> None:
        """Append the first write, and sync it or start its sync. After a `NoSpaceError` the call can be repeated."""
        write = self._queue[0]
        if not write.is_appended:
            if len(self._queue) > 1:
                self._merge_into_first()
            self._wal.append(write.entries, self._unsaved if write.hard_state is None else write.hard_state)
            self._unsaved, write.is_appended = None, True
        if not self._fsync:
            self._finish_first()
        elif self._disk_sync.is_quick:
            self._disk_sync.sync_inline(self._wal.sync)
            self._finish_first()
        else:
            self._is_busy = True
            self._disk_sync.start_sync(self._wal.sync, self._on_synced)

    def _finish_first(self) -> None:
        """Complete the first write, which is durable, and start a new segment if the write has filled this one."""
        if self.is_disk_full:
            self.is_disk_full = False
            _log.info("disk space for the write-ahead log is available again")
        self._complete(self._queue.popleft())
        if self._wal.is_full:
            self._is_busy = True
            self._disk_sync.start(self._wal.rotate_if_full, self._on_rotated)

    def _on_synced(self, failure: BaseException | None) -> None:
        self._is_busy = False
        if isinstance(failure, NoSpaceError):  # Some file systems report a full disk only now.
            self._retry_later(failure)
        elif failure is not None:
            self._fail(failure)
        self._resume(is_first_synced=failure is None)

    def _on_rotated(self, failure: BaseException | None) -> None:
        self._is_busy = False
        if isinstance(failure, NoSpaceError):  # The current segment keeps growing, and the next write tries again.
            _log.error(
                "no disk space for a new write-ahead log segment: continuing with the current one", error=str(failure)
            )
        elif failure is not None:
            self._fail(failure)
        self._resume()

    def _on_operation_ended(self, failure: BaseException | None) -> None:
        self._is_busy = False
        operation = self._operations.pop(0)
        operation.failure = failure
        operation.ended.set()
        self._resume()

    def _resume(self, is_first_synced: bool = False) -> None:
        """Advance after a wait. The next sync starts before the replica is notified, and so overlaps its work."""
        try:
            if is_first_synced:
                self._finish_first()
            self._advance()
        except Exception as error:  # A polling callback must not raise.
            self._fail(error)
        if self.written:
            self._on_written()

    def _fail(self, error: BaseException) -> None:
        self._error, self._is_stopped = error, True
        self._wake.set()

    def _retry_later(self, error: NoSpaceError) -> None:
        """Keep the writes queued on a full disk. Their requests may time out meanwhile."""
        if not self.is_disk_full:
            _log.error("no disk space for the write-ahead log: writes wait until space is freed", error=str(error))
        self.is_disk_full = self._awaits_retry = True
        self._wake.set()

    def _merge_into_first(self) -> None:
        queue = self._queue
        first = queue.popleft()
        while queue and first.queued_bytes < MERGED_WRITE_BYTES:
            first.absorb(queue.popleft())
        queue.appendleft(first)

    def _complete(self, write: LogWrite) -> None:
        if write.must_sync:
            write.trace.step("wrote and synced the log")
        elif write.hard_state is not None:
            self._unsaved = write.hard_state
        self._keep(write.entries, write.hard_state)
        self._queued_bytes -= write.queued_bytes
        self.waiting_ticks = 0
        self.written.append(write)
        self._completed.set()

    def _keep(self, entries: list[Entry], hard_state: HardState | None) -> None:
        """Add what was written to Raft's in-memory storage, and drop the cached encoding of the entries."""
        if entries:
            self._storage.append(entries)
            drop_cached_encodings(entries)
        if hard_state is not None:
            self._storage.set_hard_state(hard_state)

    async def _retry_while_full(self, write: Callable[[], object]) -> None:
        while True:
            try:
                await self._perform(write)
                return
            except NoSpaceError as error:
                _log.error(
                    "no disk space for the write-ahead log: this member waits until space is freed", error=str(error)
                )
                await trio.sleep(self._full_retry_seconds)


def _changes(entries: list[Entry]) -> list[int]:
    return [entry.index for entry in entries if entry.type != EntryType.NORMAL]


def _uncommitted_changes(storage: MemoryStorage) -> list[int]:
    first, last = max(storage.hard_state.commit + 1, storage.first_index()), storage.last_index()
    return _changes(storage.entries(first, last + 1)) if first <= last else []
