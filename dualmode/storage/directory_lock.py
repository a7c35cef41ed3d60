"""Does: caches a member's directory to one process, from before its first look at what is in it.

The log's segments and the store have locks of their own, as etcd's have; but whoever waits for those has looked around,
and tidied up, by then.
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

#: What a file system says that cannot lock a directory: NFS, some in user space. Then the other locks have to do.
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
    """Held until `release`, or until the process ends."""

    def __init__(self, directory: Path) -> None:
        """Raises `InUseError` when another process has it, `StorageError` when there is no such directory."""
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
        """Lets others have it."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


@contextmanager
def locked_if_there(directory: Path) -> Iterator[DirectoryLock | None]:
    """The lock of a directory while the block runs; None of one that is still to be made. Raises `StorageError`."""
    lock = DirectoryLock(directory) if directory.is_dir() else None
    try:
        yield lock
    finally:
        if lock is not None:
            lock.release()
