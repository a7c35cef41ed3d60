"""Does: makes all of a log that was read back last, before anybody relies on it.

What a start reads comes from the kernel's memory and need not be on the disk. What a killed process wrote is only due
to be written, and a sync sees to that. But after a sync that failed, the kernel counts pages as written that the disk
never got: no later sync writes them, and a power cut takes them, with everything that was acknowledged behind them. So
the doubtful end is written anew, from the bytes that were verified.

Doubtful is what was appended last, since nothing is appended before a sync has succeeded for all that came before. An
append ends with a hard state if with anything but entries; so the end of the last hard state but one is a safe mark.
"""

from __future__ import annotations

import os
from typing import Final

from dualmode.runtime import platform
from dualmode.storage.failures import OUT_OF_SPACE, classify
from dualmode.storage.wal.files import Segment, preallocate, sync_directory, write_all
from dualmode.storage.wal.records import Encoder
from dualmode.storage.wal.replay import Replay

#: What the kernel caches, and forgets, as one. (Where its pages are larger, their other parts are whole, or read anew.)
_PAGE_BYTES: Final = 64 * 1024


def make_durable(segments: list[Segment], content: bytes, replay: Replay, encoder: Encoder, segment_bytes: int) -> int:
    """`content` is what was read of the last segment, and `replay` has found good. Gives the offset at which the log
    goes on. Raises `StorageError`."""
    last = segments[-1]
    try:
        if replay.head_complete:
            offset = replay.end
            doubtful = replay.synced_end - replay.synced_end % _PAGE_BYTES
            write_all(last.descriptor, content[doubtful:offset], doubtful)
        else:  # a crash tore the head of the new segment: begin it again
            os.ftruncate(last.descriptor, 0)
            encoder.crc = replay.crc or 0
            head = encoder.segment_head(replay.metadata or b"", replay.hard_state)
            write_all(last.descriptor, head, 0)
            offset = len(head)
        _preallocate_if_possible(last, segment_bytes)
        for segment in segments:
            platform.sync_file(segment.descriptor)
        sync_directory(last.path.parent)
    except OSError as error:
        raise classify("rewrite the end of", last.path, error) from error
    return offset


def _preallocate_if_possible(segment: Segment, segment_bytes: int) -> None:
    """Behind the last record there are zeros already. That there is no room for more is no reason not to start."""
    try:
        preallocate(segment.descriptor, segment_bytes)
    except OSError as error:
        if error.errno not in OUT_OF_SPACE:
            raise
