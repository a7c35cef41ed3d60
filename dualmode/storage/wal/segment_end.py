"""Does: writes and syncs the end of the segment that is in use, and holds what no sync has been for.

A sync that failed says nothing about what it was for: the kernel may have dropped it, and call the next sync a success
(the PostgreSQL "fsyncgate" of 2018). Where the disk was full that is no reason to end, and some file systems say so no
sooner. So what has not been synced is written anew, and nothing else before it is on the disk.

A segment has its room from the start, but to a file system that room is not written yet: each sync that comes to new
blocks has to note that they are, which takes as long again as the data. So zeros are written ahead, many at a time.
"""

from __future__ import annotations

import contextlib
import os
from typing import Final

from dualmode.runtime import platform
from dualmode.storage.failures import OUT_OF_SPACE
from dualmode.storage.wal.disk_calls import DiskCalls

#: More makes the one sync that has them slower, fewer make more of such syncs.
ZEROS_AHEAD_BYTES: Final = 256 * 1024
_ZEROS: Final = bytes(ZEROS_AHEAD_BYTES)


class SegmentEnd:
    """Owned by the log. All its calls raise `OSError`. When that says that the disk is full, they may be made again."""

    def __init__(self, descriptor: int, offset: int, disk: DiskCalls, is_synced: bool) -> None:
        self.descriptor = descriptor
        #: Where the next write goes.
        self.offset = offset
        self._disk = disk
        #: Whether `sync` is called for what is written, so that it is held until then.
        self.is_synced = is_synced
        #: Up to where zeros were written, and how long the segment is from the start.
        self._zeros_end = 0
        self._allocated_bytes = os.fstat(descriptor).st_size
        #: What was written since the last sync: it ends at `offset`.
        self._unsynced: list[bytes] = []
        #: Whether the kernel may have dropped that.
        self.is_dropped = False
        #: Whether a part of something that found no room stands behind `offset`.
        self._has_partial_write = False

    def write(self, data: bytes) -> None:
        """Nothing has happened when the disk is full."""
        if self._has_partial_write:
            self._remove_partial_write()
        try:
            self._disk.write(self.descriptor, data, self.offset)
        except OSError as error:
            if error.errno in OUT_OF_SPACE:
                self._has_partial_write = True
                with contextlib.suppress(OSError):  # else before the next write
                    self._remove_partial_write()
            raise
        if self.is_synced:
            self._unsynced.append(data)
        self.offset += len(data)
        if self.offset > self._zeros_end and self.is_synced:
            self._write_zeros()

    def _write_zeros(self) -> None:
        """What a record would find here is what there is already, so it does not matter whether the disk gets them."""
        self._zeros_end = self.offset + ZEROS_AHEAD_BYTES
        if self._zeros_end <= self._allocated_bytes:
            with contextlib.suppress(OSError):
                self._disk.write(self.descriptor, _ZEROS, self.offset)

    def _remove_partial_write(self) -> None:
        """The file ends with a whole record again, and has no room behind it."""
        os.ftruncate(self.descriptor, self.offset)
        self._has_partial_write = False
        self._allocated_bytes = 0

    def sync(self) -> None:
        """Returns when all is on the disk."""
        try:
            if self.is_dropped and self._unsynced:
                data = b"".join(self._unsynced)
                self._disk.write(self.descriptor, data, self.offset - len(data))
            self._disk.sync(self.descriptor)
        except OSError:
            self.is_dropped = True
            raise
        self.is_dropped = False
        self._unsynced.clear()

    def finish(self) -> None:
        """The file ends here from now on, and all of it is on the disk."""
        os.ftruncate(self.descriptor, self.offset)
        if self.is_dropped:
            self.sync()
        try:
            platform.sync_file(self.descriptor)
        except OSError:
            self.is_dropped = True
            raise
