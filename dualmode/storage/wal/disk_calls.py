"""The system calls through which an open log reaches its disk, bundled so that tests can replace them."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

from dualmode.runtime.platform import sync_data
from dualmode.storage.wal.files import new_segment, write_all


class DiskCalls:
    """The functions that create, write and sync a segment. They default to the real ones and raise `OSError`."""

    __slots__ = ("new_segment", "sync", "write")

    def __init__(
        self,
        *,
        new_segment: Callable[[Path, int], int] = new_segment,
        write: Callable[[int, bytes, int], None] = write_all,
        sync: Callable[[int], None] = sync_data,
    ) -> None:
        self.new_segment = new_segment
        self.write = write
        self.sync = sync


KERNEL: Final = DiskCalls()
