"""A wrapper around a real log's system calls that records them and injects errors."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from pathlib import Path

from dualmode.storage.wal.disk_calls import KERNEL, DiskCalls


def no_space_error() -> OSError:
    return OSError(errno.ENOSPC, "No space left on device")


def io_error() -> OSError:
    return OSError(errno.EIO, "Input/output error")


class FaultyDisk:
    """A disk with injectable errors. Pass `calls` to the log."""

    def __init__(self, call_log: list[str] | None = None) -> None:
        #: The names of all calls, in order.
        self.call_log: list[str] = [] if call_log is None else call_log
        #: The type of the first record in the latest write.
        self.record_type = 0
        #: Functions by call name that return the error for the next call, or None.
        self.faults: dict[str, Callable[[], OSError | None]] = {}
        #: The descriptor, offset and size of unsynced writes. A failed sync drops them, as the kernel may.
        self._unsynced: list[tuple[int, int, int]] = []
        self.calls = DiskCalls(new_segment=self._new_segment, write=self._write, sync=self._sync)

    def _enter(self, name: str) -> None:
        self.call_log.append(name)
        error = self.faults[name]() if name in self.faults else None
        if error is not None:
            raise error

    def _new_segment(self, path: Path, size: int) -> int:
        self._enter("new_segment")
        return KERNEL.new_segment(path, size)

    def _write(self, descriptor: int, data: bytes, offset: int) -> None:
        self.record_type = data[9]
        try:
            self._enter("write")
        except OSError:
            os.pwrite(descriptor, data[: len(data) // 2], offset)  # a failed write may be partial
            raise
        KERNEL.write(descriptor, data, offset)
        self._unsynced.append((descriptor, offset, len(data)))

    def _sync(self, descriptor: int) -> None:
        try:
            self._enter("sync")
        except OSError:
            self._drop()
            raise
        self._unsynced.clear()
        KERNEL.sync(descriptor)

    def _drop(self) -> None:
        for descriptor, offset, size in self._unsynced:
            os.pwrite(descriptor, bytes(size), offset)
        self._unsynced.clear()
