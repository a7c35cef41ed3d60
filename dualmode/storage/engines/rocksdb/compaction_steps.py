"""The steps of a manual compaction on a disk that cannot hold its range twice.

RocksDB divides a compaction itself, and deletes each part's input afterwards. But an open snapshot, such as that of a
hash or a backup, keeps those files, and RocksDB then writes until the disk is full.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from dualmode import limits
from dualmode.errors import FilesInUseError
from dualmode.runtime import platform
from dualmode.storage.disk_space import free_bytes, reserve_bytes

#: The input of one step, as a fraction of the reserve. It is at least one file.
_STEP_DIVISOR: Final = 4


def steps_of(family: Any, low: bytes, high: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Lazily yield the bounds of the steps that cover [low, high), which is only one if the disk has space for all.

    Raises `FilesInUseError` before a step if replaced files remain while less than half of the reserve is free.
    """
    directory = Path(family.path())
    status = platform.disk_status(directory)
    reserve = reserve_bytes(status.f_blocks * status.f_frsize, limits.FREE_SPACE_BYTES)
    files = [one for one in family.live_files() if one["end_key"] >= low and one["start_key"] < high]
    ends, step_bytes = [], 0
    if sum(one["size"] for one in files) > free_bytes(status) - reserve:
        for one in sorted(files, key=lambda one: one["end_key"]):
            step_bytes += one["size"]
            if step_bytes >= reserve // _STEP_DIVISOR and one["end_key"] < high:
                ends.append(one["end_key"])
                step_bytes = 0
    for end in [*ends, high]:
        if _has_replaced_files(family) and free_bytes(platform.disk_status(directory)) < reserve // 2:
            error = FilesInUseError(
                f"cannot compact the store in {directory}: the disk is nearly full, and a snapshot, a hash or a large "
                "read still uses the files that have been replaced; try again when that has ended"
            )
            error.next_row = low
            raise error
        yield low, end
        low = end


def _has_replaced_files(family: Any) -> bool:
    size_of = family.property_int_value
    return any(
        size_of(f"rocksdb.total-{name}") > size_of(f"rocksdb.live-{name}")
        for name in ("sst-files-size", "blob-file-size")
    )
