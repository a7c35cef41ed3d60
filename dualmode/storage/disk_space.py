"""The free space of a file system."""

from __future__ import annotations

import os
import sys
from typing import Final

from dualmode import limits

#: A failed operation deletes its temporary files, so a few inodes may be free again afterwards.
_MIN_INODES: Final = 16
_RESERVE_DIVISOR: Final = 10


def free_bytes(status: os.statvfs_result) -> int:
    """Return the bytes available to this process, or `sys.maxsize` on a file system without a fixed size.

    ramfs, tmpfs with size=0 and some FUSE file systems report 0 free blocks out of 0. They are not full.
    """
    return status.f_bavail * status.f_frsize if status.f_blocks else sys.maxsize


def reserve_bytes(disk_bytes: int, max_bytes: int) -> int:
    """Return the space to keep free on a disk: a tenth of its size, but at most `max_bytes`."""
    return min(max_bytes, disk_bytes // _RESERVE_DIVISOR)


def reserve_share(status: os.statvfs_result) -> float:
    """Return the disk's reserve as a share of a large disk's. The engines scale their steps by it, to make them fit."""
    return reserve_bytes(status.f_blocks * status.f_frsize, limits.FREE_SPACE_BYTES) / limits.FREE_SPACE_BYTES or 1.0


def usable_share(status: os.statvfs_result) -> float:
    """Return the space for work that ends soon, as a share of a large disk's reserve.

    That is half of the free space, because the other half allows for concurrent writes. Those stop at the disk's own
    reserve, so all that is left of it counts. The result is at least a third of that reserve, so that work continues.
    """
    reserve, free = reserve_share(status), free_bytes(status) / limits.FREE_SPACE_BYTES
    return max(free / 2, min(free, reserve), reserve / 3)


def snapshot_space_bytes(status: os.statvfs_result, replaced_bytes: int, held_bytes: int = 0) -> int:
    """Return the space that a received snapshot may take, of which it already has `held_bytes`.

    That leaves the reserve free. But a snapshot that is smaller than the store it replaces frees space, which is what
    the reserve is for, so it may take half of what is free. A full member could otherwise never learn of a clean-up.
    """
    free = free_bytes(status) + held_bytes
    reserve = reserve_bytes(status.f_blocks * status.f_frsize, limits.FREE_SPACE_BYTES)
    return max(free - reserve, min(free // 2, replaced_bytes))


def conversion_floor_bytes(status: os.statvfs_result) -> int:
    """Return the space that must stay free while a received database becomes a store, given the disk before that.

    The database is deleted afterwards, so the conversion may borrow half of what is left of the reserve. The member's
    own log and store still need the other half.
    """
    return min(free_bytes(status), reserve_bytes(status.f_blocks * status.f_frsize, limits.FREE_SPACE_BYTES)) // 2


def lacks_inodes(status: os.statvfs_result) -> bool:
    """Return whether too few files can be created. Btrfs and others have no such limit, and report a total of 0."""
    return status.f_files > 0 and status.f_favail < _MIN_INODES
