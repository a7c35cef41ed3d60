"""Writes and syncs at the end of the current segment.

After a failed sync the kernel may drop the dirty pages and report the next sync as a success (PostgreSQL's "fsyncgate"
of 2018). Some file systems report a full disk only at the sync, and that must not be fatal. Unsynced data is therefore
kept in memory and written again, and nothing else is written until it is durable.

Preallocated blocks count as unwritten, so a sync that reaches a new block must also update file system metadata, which
doubles its duration. Zeros are written ahead in large chunks to avoid that.
"""

from __future__ import annotations

import contextlib
import os
from typing import Final

from dualmode.runtime import platform
from dualmode.storage.failures import OUT_OF_SPACE
from dualmode.storage.wal.disk_calls import DiskCalls

#: A larger chunk makes the sync that includes it slower; a smaller one makes such syncs more frequent.
ZEROS_AHEAD_BYTES: Final = 256 * 1024
#: A write of this size fills the zeroed region within a few syncs, so zeros would spare only those syncs their update
#: of the metadata. They would also double the bytes written, so such a write gets none.
_LARGE_WRITE_BYTES: Final = ZEROS_AHEAD_BYTES // 4
_ZEROS: Final = bytes(ZEROS_AHEAD_BYTES)


class SegmentEnd:
    """The append position of a segment. Methods raise `OSError`, and may be repeated if the disk was full."""

    def __init__(self, descriptor: int, offset: int, disk: DiskCalls, is_synced: bool) -> None:
        self.descriptor = descriptor
        #: The offset of the next write.
        self.offset = offset
        self._disk = disk
        #: Whether writes are followed by `sync`, and so must be kept until then.
        self.is_synced = is_synced
        #: The offset up to which zeros were written, and the preallocated size of the file.
        self._zeros_end = 0
        self._allocated_bytes = os.fstat(descriptor).st_size
        #: The data written since the last sync. It ends at `offset`.
        self._unsynced: list[bytes] = []
        #: Whether a failed sync may have made the kernel drop that data.
        self.is_dropped = False
        #: Whether part of a write that ran out of space remains after `offset`.
        self._has_partial_write = False

    def write(self, data: bytes) -> None:
        """Append `data`. If the disk is full, the log's contents are unchanged."""
        if self._has_partial_write:
            self._remove_partial_write()
        try:
            self._disk.write(self.descriptor, data, self.offset)
        except OSError as error:
            if error.errno in OUT_OF_SPACE:
                self._has_partial_write = True
                with contextlib.suppress(OSError):  # otherwise it is removed before the next write
                    self._remove_partial_write()
            raise
        if self.is_synced:
            self._unsynced.append(data)
        self.offset += len(data)
        if self.offset > self._zeros_end and self.is_synced and len(data) < _LARGE_WRITE_BYTES:
            self._write_zeros()

    def _write_zeros(self) -> None:
        """Write zeros after the end. The region already reads as zeros, so a failure does not matter."""
        self._zeros_end = self.offset + ZEROS_AHEAD_BYTES
        if self._zeros_end <= self._allocated_bytes:
            with contextlib.suppress(OSError):
                self._disk.write(self.descriptor, _ZEROS, self.offset)

    def _remove_partial_write(self) -> None:
        """Truncate the file after its last complete record, which gives up the preallocated space."""
        os.ftruncate(self.descriptor, self.offset)
        self._has_partial_write = False
        self._allocated_bytes = 0

    def sync(self) -> None:
        """Block until all written data is durable, first rewriting any that the kernel may have dropped."""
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
        """Truncate the file after its last record and make all of it durable."""
        os.ftruncate(self.descriptor, self.offset)
        if self.is_dropped:
            self.sync()
        try:
            platform.sync_file(self.descriptor)
        except OSError:
            self.is_dropped = True
            raise
