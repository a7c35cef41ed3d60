"""Does: the calls by which an open log reaches its disk, as one value: another disk is another argument."""

from __future__ import annotations

import ctypes
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from dualmode.storage.wal.files import new_segment, write_all

_WRITE: Final = 2  # SYNC_FILE_RANGE_WRITE


def _find() -> Any | None:
    """The C library's function; None where it has none, and a sync waits for all of it."""
    function = getattr(ctypes.CDLL(None), "sync_file_range", None)
    if function is not None:
        function.argtypes = (ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint)
    return function


_sync_file_range: Final = _find()


def begin_write_out(descriptor: int, offset: int, size: int) -> bool:
    """Returns at once, and makes nothing durable: that is what the sync is for. False when the kernel has reported a
    fault: it may have dropped what was to be written, and a sync need not tell of it again."""
    return _sync_file_range is None or _sync_file_range(descriptor, offset, size, _WRITE) == 0


def sync_data(descriptor: int) -> None:
    """Waits until what was written to a file is on the disk."""
    os.fdatasync(descriptor)


class DiskCalls:
    """The defaults are the kernel's. All raise `OSError` for what the disk does not take."""

    __slots__ = ("begin_write_out", "new_segment", "sync", "write")

    def __init__(
        self,
        *,
        new_segment: Callable[[Path, int], int] = new_segment,
        write: Callable[[int, bytes, int], None] = write_all,
        begin_write_out: Callable[[int, int, int], bool] = begin_write_out,
        sync: Callable[[int], None] = sync_data,
    ) -> None:
        self.new_segment = new_segment
        self.write = write
        self.begin_write_out = begin_write_out
        self.sync = sync


KERNEL: Final = DiskCalls()
