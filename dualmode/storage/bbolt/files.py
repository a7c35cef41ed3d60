"""Open bbolt files on disk: map them into memory, lock them against a running etcd, and verify their SHA-256.

`snapshot save` appends the SHA-256 of the database. Page sizes are multiples of 512 bytes, so a file has a hash if its
size is 32 bytes more than such a multiple.
"""

from __future__ import annotations

import errno
import fcntl
import hashlib
import mmap
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

from dualmode import limits
from dualmode.errors import StorageError
from dualmode.storage.bbolt.mapping import BoundedMapping
from dualmode.storage.bbolt.reader import BboltFile

HASH_BYTES: Final = 32
_SECTOR_BYTES: Final = 512


class MappedFile:
    """A memory-mapped bbolt file and its reader."""

    def __init__(self, path: Path, data: BoundedMapping) -> None:
        self.path = path
        self.data = data
        self.has_hash = has_hash(len(data))
        size = len(data) - HASH_BYTES if self.has_hash else len(data)
        self.bbolt = BboltFile(data, size)

    def check_hash(self) -> None:
        """Raise `StorageError` if the file has no hash or the hash does not match."""
        if not self.has_hash:
            raise StorageError("snapshot missing hash but --skip-hash-check=false")
        digest = hashlib.sha256()
        size = self.bbolt.size
        for start in range(0, size, limits.SNAPSHOT_READ_BYTES):
            digest.update(self.data[start : min(start + limits.SNAPSHOT_READ_BYTES, size)])
        expected = self.data[size:]
        if digest.digest() != expected:
            raise StorageError(f"expected sha256 {_numbers(expected)}, got {_numbers(digest.digest())}")


def _numbers(data: bytes) -> str:
    """Format bytes as Go does, to match etcdutl's message."""
    return f"[{' '.join(map(str, data))}]"


def has_hash(size: int) -> bool:
    """Return whether a snapshot of `size` bytes ends with a hash."""
    return size % _SECTOR_BYTES == HASH_BYTES


def refuse_pipe(path: Path) -> None:
    """Raise `StorageError` if a snapshot would come from a pipe, which can be read only once and only in order."""
    with suppress(OSError):  # Opening the file reports that.
        if path.is_fifo() or path.is_socket():
            raise StorageError(f"{path} is a pipe, but a snapshot must be a regular file; save it to a file first")


@contextmanager
def open_mapped(path: Path, lock: bool = False) -> Iterator[MappedFile]:
    """Map a bbolt file for reading. With `lock`, fail if a running etcd holds the file.

    Raises `StorageError` if the file is missing, unreadable, in use, or not a bbolt database.
    """
    refuse_pipe(path)
    try:
        file = path.open("rb")
    except IsADirectoryError:
        raise StorageError(
            f"{path} is a directory, not a snapshot file; to get one from a dualmode data dir, run "
            "`dualmode snapshot export DATA-DIR FILE`"
        ) from None
    except OSError as error:
        raise StorageError(f"stat {path}: {(error.strerror or '').lower()}") from error
    with file:
        if lock:
            _lock(file, path)
        data = _map(file, path)
        try:
            try:
                mapped = MappedFile(path, BoundedMapping(data))
            except StorageError as error:
                raise StorageError(f"{path}: {error}") from None
            yield mapped
        finally:
            data.close()


def _map(file: BinaryIO, path: Path) -> mmap.mmap:
    try:
        if not os.fstat(file.fileno()).st_size:
            raise StorageError(f"{path}: invalid database: the file is empty")
        return mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
    except (OSError, ValueError) as error:
        raise StorageError(f"cannot read {path}: {error}") from error


def _lock(file: BinaryIO, path: Path) -> None:
    try:
        fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        if error.errno == errno.EWOULDBLOCK:
            raise StorageError(f"{path} is in use by a running etcd: stop it first") from None
        raise StorageError(f"cannot lock {path}: {error}") from error
