"""Making a log durable at start-up, before anything relies on what was read from it.

A start reads from the page cache, which may hold data that is not on disk. For the writes of a killed process a sync is
enough. But after a failed sync the kernel marks pages as clean that the disk never received. No later sync writes them,
and a power failure would lose them along with everything acknowledged after them. The uncertain tail is therefore
written again from the verified bytes.

Only the last append is uncertain, because nothing is appended until the previous sync has succeeded. A hard state is
always the last record of its append, so everything up to the end of the second-to-last hard state is safe.
"""

from __future__ import annotations

import os
from typing import Final

from dualmode.runtime import platform
from dualmode.runtime.directories import sync_directory
from dualmode.storage.failures import OUT_OF_SPACE, classify
from dualmode.storage.wal.files import SegmentFile, preallocate, write_all
from dualmode.storage.wal.records import Encoder
from dualmode.storage.wal.replay import Replay

#: The rewrite starts on a multiple of this size, because the kernel drops whole pages.
_PAGE_BYTES: Final = 64 * 1024


def make_durable(
    segments: list[SegmentFile], content: bytes, replay: Replay, encoder: Encoder, segment_bytes: int
) -> int:
    """Rewrite the log's uncertain tail, sync all segments, and return the offset for the next append.

    `content` is the last segment as `replay` has verified it. Raises `StorageError`.
    """
    last = segments[-1]
    try:
        if replay.head_complete:
            offset = replay.end
            doubtful = replay.synced_end - replay.synced_end % _PAGE_BYTES
            write_all(last.descriptor, content[doubtful:offset], doubtful)
        else:  # a crash tore the head of a new segment, so it is written again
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


def _preallocate_if_possible(segment: SegmentFile, segment_bytes: int) -> None:
    """Preallocate the segment. A full disk is no reason to refuse the start."""
    try:
        preallocate(segment.descriptor, segment_bytes)
    except OSError as error:
        if error.errno not in OUT_OF_SPACE:
            raise
