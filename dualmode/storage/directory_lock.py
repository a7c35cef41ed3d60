"""The lock that reserves a member's directory for one process.

The log's segments and the store have their own locks, as in etcd, but those are taken only after a start has inspected
and tidied the directory.
"""

from __future__ import annotations

import errno
import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from dualmode.errors import InUseError, StorageError

#: Errors from file systems that cannot lock a directory, such as NFS. There the other locks have to suffice.
_UNSUPPORTED: Final = (
    errno.EBADF,
    errno.EINVAL,
    errno.ENOLCK,
    errno.EOPNOTSUPP,
    errno.ENOSYS,
    errno.EPERM,
    errno.EACCES,
)


class DirectoryLock:
    """An exclusive lock on a directory, held until `release` or the end of the process."""

    def __init__(self, directory: Path) -> None:
        """Take the lock. Raises `InUseError` if another process holds it, `StorageError` for other failures."""
        try:
            self._descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        except OSError as error:
            raise StorageError(f"cannot open {directory}: {error.strerror}") from error
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            if error.errno in _UNSUPPORTED:
                return
            self.release()
            if error.errno != errno.EWOULDBLOCK:
                raise StorageError(f"cannot lock {directory}: {error.strerror}") from error
            raise InUseError(
                f"{directory} is in use by another process; stop it, or use another data directory"
            ) from None

    def release(self) -> None:
        """Release the lock. Further calls do nothing."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


@contextmanager
def lock_if_exists(directory: Path) -> Iterator[DirectoryLock | None]:
    """Hold the lock on `directory` for the duration of the block, or yield None if it does not exist yet."""
    lock = DirectoryLock(directory) if directory.is_dir() else None
    try:
        yield lock
    finally:
        if lock is not None:
            lock.release()
