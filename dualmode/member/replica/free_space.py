"""Does: asks the file systems of log and store whether there is room to take on more.

Writes are refused before a disk is full, not when it is: deletions and compactions, which make room, need some
themselves, and so does what has been acknowledged and is not in the store's files yet. The server recovers by itself
when there is room again.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from dualmode import limits
from dualmode.runtime import log
from dualmode.storage.disk_space import free_bytes

#: On a small disk, the reserve and a log segment are these fractions of its size.
_RESERVE_DIVISOR: Final = 10
_SEGMENT_DIVISOR: Final = 16

_log = log.get("disk")

StatVfs = Callable[[Path], os.statvfs_result]


def reserve_bytes(disk_bytes: int, max_bytes: int) -> int:
    """What of a disk is kept for whatever makes room: a tenth of a small one."""
    return min(max_bytes, disk_bytes // _RESERVE_DIVISOR)


def reserve_of(directory: Path, max_bytes: int = limits.FREE_SPACE_BYTES, statvfs: StatVfs = os.statvfs) -> int:
    """The same for the disk that a directory is on."""
    status = statvfs(directory)
    return reserve_bytes(status.f_blocks * status.f_frsize, max_bytes)


def segment_bytes(wal_dir: Path, statvfs: StatVfs = os.statvfs) -> int:
    """How large the log's segments are on the disk of this directory, which may have to be made yet: half a dozen of
    them are kept, and that must not be what fills a small one."""
    while not wal_dir.exists():
        wal_dir = wal_dir.parent
    status = statvfs(wal_dir)
    part_bytes = status.f_blocks * status.f_frsize // _SEGMENT_DIVISOR
    return max(limits.WAL_SMALLEST_SEGMENT_BYTES, min(part_bytes, limits.WAL_SEGMENT_BYTES))


class FreeSpace:
    """Whether all of these directories have more than a reserve left: `has_space`, as of the last `look`. The reserve
    is `max_bytes`, or less on a small disk."""

    def __init__(
        self,
        directories: Iterable[Path],
        max_bytes: int,
        statvfs: StatVfs = os.statvfs,
        store_goes_on: Callable[[], bool] = lambda: True,
        on_short: Callable[[], None] = lambda: None,
    ) -> None:
        """A store that has met the full disk goes on some seconds after there is room: `store_goes_on` tells.
        `on_short` is called when writes begin to be refused."""
        self._directories = {os.stat(one).st_dev: one for one in directories}
        self._max_bytes = max_bytes
        self._statvfs = statvfs
        self._store_is_writable = store_goes_on
        #: False while writes must be refused.
        self.has_space = True
        self._on_short = on_short

    def look(self) -> None:
        """Asks the file systems; the replica does so several times a second."""
        short: dict[str, str | int] | None = None
        for directory in self._directories.values():
            status = self._statvfs(directory)
            free = free_bytes(status)
            reserve = reserve_bytes(status.f_blocks * status.f_frsize, self._max_bytes)
            if free <= reserve:
                short = {"directory": str(directory), "free_bytes": free, "reserve_bytes": reserve}
        had_space = self.has_space
        self.has_space = self._store_is_writable() and short is None
        if had_space and not self.has_space:
            found = short or {"error": "the store ran out of space; it retries every few seconds"}
            _log.error("the disk is nearly full: writes that add data are refused until space is freed", **found)
            self._on_short()
        elif self.has_space and not had_space:
            _log.info("disk space is available again; accepting writes")
