"""The free space of a file system."""

from __future__ import annotations

import os
import sys


def free_bytes(status: os.statvfs_result) -> int:
    """Return the bytes available to this process, or `sys.maxsize` on a file system without a fixed size.

    ramfs, tmpfs with size=0 and some FUSE file systems report 0 free blocks out of 0. They are not full.
    """
    return status.f_bavail * status.f_frsize if status.f_blocks else sys.maxsize
