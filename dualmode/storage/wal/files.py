"""File system operations on the segments of the write-ahead log: listing, locking, preallocating and writing."""

from __future__ import annotations

import errno
import itertools
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dualmode.errors import StorageError
from dualmode.runtime import platform
from dualmode.runtime.directories import LOST_AND_FOUND, sync_directory
from dualmode.storage.disk_space import free_bytes
from dualmode.storage.failures import classify, corruption
from dualmode.storage.wal.records import parse_segment_name

#: The start of the name under which a new log is staged inside an existing directory.
_STAGING: Final = ".staging"


@dataclass(slots=True)
class SegmentFile:
    """An open segment file."""

    sequence: int
    index: int  # The first log index that the segment may contain.
    path: Path
    descriptor: int


def list_segments(directory: Path) -> list[tuple[int, int, Path]]:
    """Return (sequence number, first index, path) for each segment in a directory, in order."""
    try:
        names = sorted(os.listdir(directory))
    except FileNotFoundError:
        return []
    except OSError as error:
        raise classify("read", directory, error) from error
    parsed = ((parse_segment_name(name), name) for name in names)
    return [(*numbers, directory / name) for numbers, name in parsed if numbers is not None]


def segments_from(directory: Path, snapshot_index: int) -> list[tuple[int, int, Path]]:
    """Return the segments needed after a snapshot, starting with the last one that begins at or before it."""
    found = list_segments(directory)
    if not found:
        raise StorageError(f"there is no write-ahead log in {directory}")
    start = None
    for number, (_, index, _) in enumerate(found):
        if index <= snapshot_index:
            start = number
    if start is None:
        raise corruption(directory, f"the segment that continues the store after entry {snapshot_index} is missing")
    return consecutive(found[start:])


def consecutive(found: list[tuple[int, int, Path]]) -> list[tuple[int, int, Path]]:
    """Return `found` unchanged. Raises `CorruptionError` if its sequence numbers have a gap."""
    for (sequence, _, _), (following, _, path) in itertools.pairwise(found):
        if following != sequence + 1:
            raise corruption(path.parent, f"the segment before {path.name} is missing")
    return found


def newest_run(found: list[tuple[int, int, Path]]) -> list[tuple[int, int, Path]]:
    """Return the segments after the last gap. Earlier ones were released and are never read."""
    start = 0
    for number, ((sequence, _, _), (following, _, _)) in enumerate(itertools.pairwise(found), 1):
        if following != sequence + 1:
            start = number
    return found[start:]


def new_segment(path: Path, size: int) -> int:
    """Create, lock and preallocate a segment file, and return its descriptor. Raises `OSError`."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        _lock(descriptor, path)
        preallocate(descriptor, size)
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def open_locked(path: Path) -> int:
    """Open and lock an existing segment, and return its descriptor. Raises `StorageError` if it is in use."""
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    except OSError as error:
        raise classify("open", path, error) from error
    try:
        _lock(descriptor, path)
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def _lock(descriptor: int, path: Path) -> None:
    """Take the lock that etcd takes too, so that neither program opens a segment that the other is using."""
    try:
        platform.lock_file(descriptor)
    except OSError as error:
        if error.errno in (errno.EAGAIN, errno.EACCES):
            raise StorageError(f"{path} is in use by another process; stop it, or use another data directory") from None
        raise StorageError(f"cannot lock {path}: {error}") from error


def preallocate(descriptor: int, size: int) -> None:
    """Reserve disk space, so that appends neither change the file's size nor run out of space halfway.

    If there is not enough, nothing is reserved. A file system would take all remaining space before failing, and the
    store may be writing at that moment.
    """
    missing_bytes = size - os.fstat(descriptor).st_size
    if missing_bytes <= 0:
        return
    if free_bytes(platform.disk_status(descriptor)) < missing_bytes:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    platform.allocate(descriptor, size)


def write_all(descriptor: int, data: bytes, offset: int) -> None:
    """Write all of `data` at `offset`. Raises `OSError`, possibly after a partial write."""
    written = os.pwrite(descriptor, data, offset)
    while written < len(data):
        written += os.pwrite(descriptor, memoryview(data)[written:], offset + written)


@contextmanager
def staging_directory(directory: Path, suffix: str) -> Iterator[Path]:
    """Yield a staging path for a new log, and make it `directory` when the block ends.

    A half-created log is thus never opened. An existing `directory` may be a mount point, which cannot be replaced. The
    log is then staged inside it and must have a single segment. Raises `StorageError` for any `OSError`.
    """
    try:
        is_prepared = directory.exists()
        if is_prepared and (others := sorted(name for name in os.listdir(directory) if not _is_ignored(name))):
            raise StorageError(f"cannot create a write-ahead log in {directory}: it has {others[0]}; move that away")
        staging = directory / (_STAGING + suffix) if is_prepared else directory.with_name(directory.name + suffix)
        shutil.rmtree(staging, ignore_errors=True)
        yield staging
        if is_prepared:
            ((_, _, segment),) = list_segments(staging)
            segment.rename(directory / segment.name)
            shutil.rmtree(staging)  # Only the sync mark is left, which the log does not need.
            sync_directory(directory)
        else:
            staging.rename(directory)
        sync_directory(directory.parent)
    except OSError as error:
        raise classify("create a write-ahead log in", directory, error) from error


def _is_ignored(name: str) -> bool:
    return name == LOST_AND_FOUND or name.startswith(_STAGING)
