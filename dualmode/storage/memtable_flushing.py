"""Does: has RocksDB flush its memory when that is large and there is room; tells when nothing may be written.

RocksDB flushes without asking whether there is room, and when there is none it takes no more writes, until five seconds
after there is. A batch that is refused has to be made again, and all others wait. So nothing gets that far where free
space shows it: the memory is flushed from here, and grows while there is no room. Where a disk is so small, or so full,
that somebody could fill it during a flush, no batch is written before the flush has ended.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from dualmode.errors import NoSpaceError
from dualmode.storage import disk_space
from dualmode.storage.failures import FailureLatch
from dualmode.storage.rocksdb import STORE_HELD_MEMTABLE_BYTES, STORE_MEMTABLE_BYTES

#: Written between two looks at how large the memtable has become.
STORE_CHECK_BYTES: Final = 1024 * 1024
#: Free space from which on nobody can fill the disk while one memtable is flushed (half a second at most).
STORE_AMPLE_SPACE_BYTES: Final = 1024 * 1024 * 1024


class FlushControl:
    """Belongs to one open store, whose only writer it is reported of."""

    def __init__(
        self,
        database: Any,
        directory: Path,
        failures: FailureLatch,
        statvfs: Callable[[Path], os.statvfs_result] = os.statvfs,
    ) -> None:
        self._database = database
        self._directory = directory
        self._failures = failures
        self._statvfs = statvfs
        self._unseen_bytes = 0
        #: Whether a write may fail, or has to wait.
        self._is_low_on_space = False
        #: Failures of RocksDB's own work after which it was seen to take writes.
        self._survived_errors = 0

    def note_written(self, size_bytes: int) -> None:
        """A batch of this size was written."""
        self._unseen_bytes += size_bytes
        if self._unseen_bytes >= STORE_CHECK_BYTES:
            self._unseen_bytes = 0
            self._flush_if_large()

    def note_refusal(self) -> None:
        """A batch was refused: the disk is full, whatever it says of itself. A quota shows to nobody who asks."""
        self._is_low_on_space = True

    def check_for_flush(self) -> None:
        """Before any flush, and whatever begins with one. Raises `NoSpaceError` when RocksDB would find no room for it.

        Also while it waits for room after a flush that found none. It goes on when all of its background work has
        ended, and every flush that is asked for meanwhile is such work.
        """
        if not self.has_recovered:
            raise NoSpaceError(f"cannot flush the store in {self._directory}: an earlier flush ran out of disk space")
        free_bytes = self._free_bytes()
        if free_bytes < STORE_AMPLE_SPACE_BYTES:
            self._is_low_on_space = True
        needed_bytes = self._number("cur-size-all-mem-tables") + STORE_CHECK_BYTES
        if free_bytes < needed_bytes:
            raise NoSpaceError(
                f"cannot flush the store in {self._directory}: {needed_bytes} bytes of free space are needed and "
                f"{free_bytes} are available"
            )

    @property
    def can_write(self) -> bool:
        """Whether a batch is taken now. Ask before staging one that must not get lost; cheap while there is room."""
        return not self._is_low_on_space or self._can_write_on_low_space()

    def _can_write_on_low_space(self) -> bool:
        if self._number("num-running-flushes") or self._number("mem-table-flush-pending"):
            return False
        if not self.has_recovered:
            return False
        self._flush_if_large()
        if self._free_bytes() >= STORE_AMPLE_SPACE_BYTES:
            self._is_low_on_space = False
        return self._number("cur-size-active-mem-table") < STORE_HELD_MEMTABLE_BYTES // 2

    @property
    def has_recovered(self) -> bool:
        """Whether RocksDB takes writes; it takes none from a flush that found no room until it has found some."""
        self._failures.check()
        errors = self._number("background-errors")
        if errors != self._survived_errors:
            try:
                self._database.delete(b"")  # there is no such row
            except Exception as error:
                failure = self._failures.record("write to", error)
                if not isinstance(failure, NoSpaceError):
                    raise failure from error
                self._is_low_on_space = True
                return False
            self._survived_errors = errors
        return True

    def _flush_if_large(self) -> None:
        size_bytes, large_bytes = self._number("cur-size-active-mem-table"), STORE_MEMTABLE_BYTES
        if size_bytes < large_bytes:
            return
        if size_bytes < 3 * large_bytes and self._free_bytes() < 4 * large_bytes:
            return  # somebody may be filling the disk right now: it can wait
        try:
            self.check_for_flush()
        except NoSpaceError:
            return
        self._database.flush(False)

    def _number(self, name: str) -> int:
        return self._database.property_int_value(f"rocksdb.{name}") or 0

    def _free_bytes(self) -> int:
        return disk_space.free_bytes(self._statvfs(self._directory))
