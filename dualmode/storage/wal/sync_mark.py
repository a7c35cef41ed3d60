"""The file `synced`, which records how far the write-ahead log is known to be on disk.

A log that has lost its end, by truncation, a zeroed sector or a deleted segment, is still a valid log. Only a record
kept outside it can show that acknowledged writes are gone. The mark is rewritten in place after every sync of the log
and is not synced itself, so it is cheap and always a lower bound: exact after a stop or a kill, and behind by the
kernel's write-back delay after a power failure. A missing or damaged mark is ignored.
"""

from __future__ import annotations

import os
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final

from dualmode.storage.wal.records import extend_crc

SYNC_MARK_NAME: Final = "synced"
#: The segment's sequence number and the offset in it, followed by their CRC-32C.
_POSITION: Final = struct.Struct("<QQ")
_CRC: Final = struct.Struct("<I")


def read_sync_mark(directory: Path) -> tuple[int, int]:
    """Return the segment sequence number and offset up to which the log was synced, or (0, 0) if that is unknown."""
    try:
        content = (directory / SYNC_MARK_NAME).read_bytes()
    except OSError:
        return 0, 0
    position = content[: _POSITION.size]
    if len(position) < _POSITION.size or content != _with_crc(position):
        return 0, 0
    sequence, offset = _POSITION.unpack(position)
    return sequence, offset


def _with_crc(position: bytes) -> bytes:
    return position + _CRC.pack(extend_crc(0, position))


class SyncMark:
    """The writer of the mark. It ignores errors, because an outdated mark is still a valid lower bound."""

    def __init__(self) -> None:
        self._descriptor = -1

    def open(self, directory: Path) -> None:
        """Open or create the mark in `directory`. Until then `advance` does nothing."""
        with suppress(OSError):
            self._descriptor = os.open(directory / SYNC_MARK_NAME, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)

    def advance(self, sequence: int, offset: int) -> None:
        """Record that the log is on disk up to `offset` in the segment `sequence`."""
        if self._descriptor < 0:
            return
        try:
            os.pwrite(self._descriptor, _with_crc(_POSITION.pack(sequence, offset)), 0)
        except OSError:
            return

    def close(self) -> None:
        """Close the file."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1
