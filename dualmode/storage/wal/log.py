"""The write-ahead log: appending to its segments, syncing them, starting new ones and deleting old ones.

`append` writes and `sync` makes the write durable. Only after that may it be acknowledged to a client or peer, or
anything else be appended. Calls from different threads are serialized by a lock, but the log's owner
(`member.replica.log_writer`) avoids making them concurrently.

After a write or sync fails for any reason other than a full disk, the state on disk is unknown. Every later call
raises, and the process must stop.
"""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import NoReturn

from dualmode import limits
from dualmode.errors import NoSpaceError, StorageError
from dualmode.runtime import platform
from dualmode.runtime.directories import sync_directory
from dualmode.storage.failures import LOST_LOG_END_ADVICE, OUT_OF_SPACE, corruption
from dualmode.storage.raft_entries import EntryLike
from dualmode.storage.wal.disk_calls import KERNEL, DiskCalls
from dualmode.storage.wal.files import (
    SegmentFile,
    list_segments,
    new_segment,
    open_locked,
    segments_from,
    staging_directory,
    write_all,
)
from dualmode.storage.wal.records import (
    SNAPSHOT,
    STATE,
    Encoder,
    HardState,
    LogEntry,
    encode_hard_state,
    encode_snapshot,
    segment_name,
)
from dualmode.storage.wal.recovery import describe_lost_end, replay_segments, truncate_torn_tail
from dualmode.storage.wal.replay import Replay
from dualmode.storage.wal.segment_end import SegmentEnd
from dualmode.storage.wal.sync_mark import SyncMark
from dualmode.storage.wal.tail import make_durable


@dataclass(slots=True)
class Recovered:
    """The contents of a log when it was opened."""

    metadata: bytes
    hard_state: HardState | None  # Term, vote and commit index.
    entries: list[LogEntry] = field(default_factory=list)  # The consecutive entries after the snapshot.
    snapshot_term: int = 0  # The term of the snapshot's last entry, according to the log.
    repaired: str | None = None  # A description of the torn write that was cut off, if there was one.
    last_index: int = 0  #: The index of the last entry or snapshot.
    stored_index: int = 0  #: An index that the store is known to have reached; see `Replay.stored_index`.
    lost_end: str | None = None  #: A description of the synced writes that are missing, if that was accepted.


class WriteAheadLog:
    """An open write-ahead log, obtained from `create` or `open`."""

    def __init__(
        self,
        directory: Path,
        metadata: bytes,
        segments: list[SegmentFile],
        encoder: Encoder,
        segment_bytes: int,
        disk: DiskCalls = KERNEL,
    ) -> None:
        self.directory = directory
        self.metadata = metadata
        self.last_index = 0  # The index of the last entry or snapshot.
        self.written_bytes = 0  # The bytes appended since the log was opened.
        self._segments = segments
        #: Older segments that are closed and no longer needed, but not yet deleted.
        self._released: list[Path] = []
        self._encoder = encoder
        self._segment_bytes = segment_bytes
        self._disk = disk
        self._end = SegmentEnd(segments[-1].descriptor, 0, disk, is_synced=True)
        self._state: HardState | None = None
        self._failure: str | None = None
        self._sync_mark = SyncMark()
        self._lock = threading.Lock()

    # --- Opening -----------------------------------------------------------------------------------------------

    @classmethod
    def create(
        cls, directory: str | os.PathLike[str], metadata: bytes, segment_bytes: int = limits.WAL_SEGMENT_BYTES
    ) -> WriteAheadLog:
        """Create a log with one segment. It is staged under another name, so a half-created log is never opened.

        Raises `StorageError` if a log already exists or cannot be written.
        """
        path = Path(directory)
        if list_segments(path):
            raise StorageError(f"cannot create a write-ahead log in {path}: there is one already")
        with staging_directory(path, ".tmp") as staging:
            staging.mkdir(mode=0o700, parents=True)
            first = staging / segment_name(0, 0)
            descriptor = new_segment(first, segment_bytes)
            encoder = Encoder()
            head = encoder.segment_head(metadata, None) + encoder.record(SNAPSHOT, encode_snapshot(0, 0, None))
            write_all(descriptor, head, 0)
            platform.sync_file(descriptor)
            sync_directory(staging)
        log = cls(path, metadata, [SegmentFile(0, 0, path / first.name, descriptor)], encoder, segment_bytes)
        log._end.offset = len(head)
        return log

    @classmethod
    def open(
        cls,
        directory: str | os.PathLike[str],
        snapshot_index: int = 0,
        snapshot_term: int = 0,
        segment_bytes: int = limits.WAL_SEGMENT_BYTES,
        disk: DiskCalls = KERNEL,
        check: Callable[[Recovered], None] | None = None,
        accepts_lost_end: bool = False,
    ) -> tuple[WriteAheadLog, Recovered]:
        """Open the log for appending, and return it with its contents after the snapshot.

        `check` sees the contents before any file is changed, and may raise to refuse them. A torn tail is then cut off,
        and the original kept as `<segment>.broken`. On return the whole log is durable, including what a crash or a
        failed sync left in the page cache. The log may end before the snapshot; see `last_index`.
        With `accepts_lost_end`, it may also end before a position that was synced.

        Raises `CorruptionError` for any other damage or a missing segment, and `StorageError` if the log is in use.
        """
        path = Path(directory)
        names = segments_from(path, snapshot_index)
        segments: list[SegmentFile] = []
        try:
            for sequence, index, name in names:
                segments.append(SegmentFile(sequence, index, name, open_locked(name)))
            replay, content, torn = replay_segments(segments, lambda: Replay(snapshot_index, snapshot_term))
            lost_end = describe_lost_end(segments[-1], replay.end)
            if lost_end is not None and not accepts_lost_end:
                raise corruption(path, lost_end, LOST_LOG_END_ADVICE)
            metadata = replay.metadata
            if metadata is None:
                raise corruption(segments[0].path, "the segment has no metadata record")
            recovered = Recovered(
                metadata,
                replay.hard_state,
                replay.entries,
                replay.snapshot_term,
                None,
                replay.last_index,
                replay.stored_index,
                lost_end,
            )
            if check is not None:
                check(recovered)
            if torn is not None:
                recovered.repaired = truncate_torn_tail(segments[-1], torn)
            log = cls(path, metadata, segments, Encoder(replay.crc or 0), segment_bytes, disk)
            log._released = [
                segment_path for _, _, segment_path in list_segments(path) if segment_path.name < segments[0].path.name
            ]
            log._state = replay.hard_state
            log.last_index = replay.last_index
            offset = make_durable(segments, content, replay, log._encoder, segment_bytes)
            log._end = SegmentEnd(segments[-1].descriptor, offset, disk, is_synced=True)
        except BaseException:
            for segment in segments:
                os.close(segment.descriptor)
            raise
        log._sync_mark.open(path)
        log._mark_synced()
        return log, recovered

    # --- Writing ---------------------------------------------------------------------------------------------

    def append(self, entries: Sequence[EntryLike], hard_state: HardState | None = None) -> bool:
        """Write the entries and then the hard state, and return whether `sync` must be called before continuing.

        A hard state that only advances the commit index needs no sync. After a `NoSpaceError` the log is unchanged and
        the call can be repeated; any other `StorageError` is fatal.
        """
        with self._lock:
            self._check()
            last_index = entries[-1].index if entries else self.last_index
            crc_before = self._encoder.crc
            chunks = self._encoder.entries(entries)
            must_sync = bool(entries)
            state = self._state
            if hard_state is not None and hard_state != state and hard_state != (0, 0, 0):
                assert hard_state[2] <= last_index, f"commit index {hard_state[2]}, and the log ends at {last_index}"
                chunks.append(self._encoder.record(STATE, encode_hard_state(hard_state)))
                must_sync = must_sync or state is None or state[:2] != hard_state[:2]
                state = hard_state
            if not chunks:
                return False
            self._write(b"".join(chunks), crc_before)
            self._state = state
            self.last_index = last_index
            return must_sync

    def save_snapshot(self, index: int, term: int, conf_state: bytes | None = None) -> None:
        """Append a snapshot record and sync it. Raises the same errors as `append` and `sync`."""
        with self._lock:
            self._check()
            crc_before = self._encoder.crc
            self._write(self._encoder.record(SNAPSHOT, encode_snapshot(index, term, conf_state)), crc_before)
            self.last_index = max(self.last_index, index)
        self.sync()

    def disable_sync(self) -> None:
        """Declare that appends will not be followed by `sync` (--unsafe-no-fsync)."""
        self._end.is_synced = False

    def sync(self) -> None:
        """Block until everything appended is durable.

        After a `NoSpaceError` the data is not durable yet and the call must be repeated. Any other `StorageError` is
        fatal.
        """
        with self._lock:
            if self._failure:
                raise StorageError(self._failure)
            self._sync()

    def _sync(self) -> None:
        try:
            self._end.sync()
        except OSError as error:
            self._raise_for("sync", error)
        self._mark_synced()

    def _mark_synced(self) -> None:
        self._sync_mark.advance(self._segments[-1].sequence, self._end.offset)

    def _check(self) -> None:
        """Raise if the log has failed, and repeat a failed sync before anything more is appended."""
        if self._failure:
            raise StorageError(self._failure)
        if self._end.is_dropped:
            self._sync()

    @property
    def is_full(self) -> bool:
        """Whether `rotate_if_full` would start a new segment."""
        return self._end.offset >= self._segment_bytes

    def rotate_if_full(self) -> bool:
        """Start a new segment if the current one is full, syncing both, and return whether it did.

        After a `NoSpaceError` the current segment stays in use and the call can be repeated.
        """
        with self._lock:
            if not self.is_full:
                return False
            if self._failure:
                raise StorageError(self._failure)
            self._rotate()
            return True

    def _rotate(self) -> None:
        last = self._segments[-1]
        crc_before = self._encoder.crc
        staging = self.directory / "0.tmp"
        path = self.directory / segment_name(last.sequence + 1, self.last_index + 1)
        descriptor = -1
        try:
            descriptor = self._disk.new_segment(staging, self._segment_bytes)
            head = self._encoder.segment_head(self.metadata, self._state)
            write_all(descriptor, head, 0)
            platform.sync_file(descriptor)
            self._end.finish()
            staging.rename(path)
        except OSError as error:
            self._encoder.crc = crc_before
            if descriptor >= 0:
                os.close(descriptor)
            with contextlib.suppress(OSError):
                staging.unlink()
            self._raise_for("cut", error)
        try:
            sync_directory(self.directory)
        except OSError as error:
            self._fail("cut", error)
        self._segments.append(SegmentFile(last.sequence + 1, self.last_index + 1, path, descriptor))
        self._end = SegmentEnd(descriptor, len(head), self._disk, self._end.is_synced)
        self._mark_synced()

    def release(self, index: int, keep: int = limits.WAL_SEGMENTS_KEPT) -> list[str]:
        """Delete the segments that a start from the snapshot at `index` does not need, but keep `keep` in total.

        Returns the names of the deleted files. The store must have been flushed up to `index`.
        """
        with self._lock:
            needed = 0
            for number, segment in enumerate(self._segments):
                if segment.index <= index:
                    needed = number
            # With --max-wals 0, released segments are never deleted. They are closed in any case, because they would
            # otherwise use up the file descriptors.
            for _ in range(needed):
                self._released.append(self._close_oldest())
            count = min(len(self._released), len(self._released) + len(self._segments) - keep)
            deleted = []
            for _ in range(count):
                path = self._released.pop(0)
                try:
                    path.unlink(missing_ok=True)
                except OSError as error:
                    if error.errno not in OUT_OF_SPACE:
                        raise StorageError(f"cannot delete {path}: {error}") from error
                    self._released.insert(0, path)  # some file systems need space even to delete
                    break
                deleted.append(path.name)
            return deleted

    def _close_oldest(self) -> Path:
        segment = self._segments.pop(0)
        os.close(segment.descriptor)
        return segment.path

    def close(self) -> None:
        """Sync the log, unless it has failed, and close its files."""
        try:
            if not self._failure and self._segments:
                with contextlib.suppress(NoSpaceError):  # unsynced data was never acknowledged
                    self.sync()
        finally:
            with self._lock:
                for segment in self._segments:
                    os.close(segment.descriptor)
                self._segments = []
                self._sync_mark.close()
                self._failure = self._failure or "the write-ahead log is closed"

    def _write(self, data: bytes, crc_before: int) -> None:
        try:
            self._end.write(data)
        except OSError as error:
            self._encoder.crc = crc_before
            self._raise_for("write", error)
        self.written_bytes += len(data)

    def _raise_for(self, operation: str, error: OSError) -> NoReturn:
        """Raise `NoSpaceError` for a full disk. For any other error, fail the log permanently."""
        if error.errno not in OUT_OF_SPACE:
            self._fail(operation, error)
        raise NoSpaceError(
            f"cannot {operation} the write-ahead log {self._segments[-1].path}: no space left on device"
        ) from error

    def _fail(self, operation: str, error: OSError) -> NoReturn:
        path = self._segments[-1].path
        self._failure = f"cannot {operation} the write-ahead log {path}: {error}; its state on disk is unknown"
        raise StorageError(self._failure) from error
