"""A wrapper around a real log's system calls that records them and injects errors."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from pathlib import Path

from dualmode.storage.wal.disk_calls import KERNEL, DiskCalls


def no_room() -> OSError:
    return OSError(errno.ENOSPC, "No space left on device")


def is_broken() -> OSError:
    return OSError(errno.EIO, "Input/output error")


class TestedDisk:
    """A disk with injectable errors. Pass `calls` to the log."""

    __test__ = False

    def __init__(self, notes: list[str] | None = None) -> None:
        #: The names of all calls, in order.
        self.notes: list[str] = [] if notes is None else notes
        #: The type of the first record in the latest write.
        self.record_type = 0
        #: Functions by call name that return the error for the next call, or None.
        self.faults: dict[str, Callable[[], OSError | None]] = {}
        #: The descriptor, offset and size of unsynced writes. A failed sync drops them, as the kernel may.
        self._unsynced: list[tuple[int, int, int]] = []
        self.calls = DiskCalls(new_segment=self._new_segment, write=self._write, sync=self._sync)

    def _enter(self, name: str) -> None:
        self.notes.append(name)
        fault = self.faults[name]() if name in self.faults else None
        if fault is not None:
            raise fault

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
