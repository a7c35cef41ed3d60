"""Reading a log's segments back, and repairing a tail that a crash has torn."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from dualmode.runtime import platform
from dualmode.runtime.directories import copy_privately
from dualmode.storage.failures import classify, corruption
from dualmode.storage.wal.files import SegmentFile, list_segments, newest_run
from dualmode.storage.wal.replay import Replay
from dualmode.storage.wal.scan import Damage, is_zero
from dualmode.storage.wal.sync_mark import read_sync_mark
from dualmode.storage.wal.torn_writes import is_torn

#: The size of the reusable read buffer. Most of a segment may be preallocated zeros, which are not kept.
_CHUNK_BYTES: Final = 1 << 16


def replay_segments(segments: list[SegmentFile], begin: Callable[[], Replay]) -> tuple[Replay, bytes, Damage | None]:
    """Read the segments, without changing them, into the `Replay` that `begin` creates.

    Returns the replay, the content of the last segment and its torn tail, if any. Raises `CorruptionError` for any
    other damage.
    """
    replay, content = begin(), b""
    try:
        for segment in segments:
            content = _reading(segment, _read_written)
            replay.take(content)
    except Damage:
        # Trailing zeros were skipped, but they matter for telling a torn write from corruption.
        replay = begin()
        content, torn = _replay_segments_in_full(segments, replay)
        return replay, content, torn
    return replay, content, None


def _replay_segments_in_full(segments: list[SegmentFile], replay: Replay) -> tuple[bytes, Damage | None]:
    content = b""
    for segment in segments:
        content = _reading(segment, _read_all)
        try:
            replay.take(content)
        except Damage as damage:
            committed = replay.hard_state[2] if replay.hard_state else 0
            if segment is segments[-1] and is_torn(content, damage, replay.crc or 0, committed):
                return content, damage
            raise corruption(segment.path, f"{damage.reason} at offset {damage.offset}") from None
    return content, None


def describe_lost_end(last: SegmentFile, end: int) -> str | None:
    """Describe the loss if the log, which is intact up to `end` in `last`, was once synced further."""
    sequence, offset = read_sync_mark(last.path.parent)
    if sequence > last.sequence:
        return f"the segment after {last.path.name} is missing"
    if sequence == last.sequence and offset > end:
        return f"{last.path.name} was synced up to offset {offset} but is intact only up to {end}"
    return None


def read_snapshots(directory: str | os.PathLike[str]) -> list[tuple[int, int]]:
    """Return the index and term of each committed snapshot record, oldest first, without changing the log.

    A snapshot without such a record must not be used. Raises `StorageError` if the log is damaged or unreadable.
    """
    replay = read_segments(newest_run(list_segments(Path(directory))), lambda: Replay(-1, 0, keep_entries=False))
    committed = replay.hard_state[2] if replay.hard_state else 0
    return [snapshot for snapshot in replay.snapshots if snapshot[0] <= committed]


def read_segments(names: list[tuple[int, int, Path]], begin: Callable[[], Replay]) -> Replay:
    """Return the replay of the listed segments, without locking or changing them. Raises `StorageError`."""
    segments: list[SegmentFile] = []
    try:
        for sequence, index, path in names:
            try:
                segments.append(SegmentFile(sequence, index, path, os.open(path, os.O_RDONLY | os.O_CLOEXEC)))
            except OSError as error:
                raise classify("read", path, error) from error
        return replay_segments(segments, begin)[0]
    finally:
        for segment in segments:
            os.close(segment.descriptor)


def truncate_torn_tail(segment: SegmentFile, damage: Damage) -> str:
    """Truncate `segment` at `damage`, keeping a copy of the original, and return a description for the log."""
    broken = segment.path.with_name(segment.path.name + ".broken")
    try:
        copy_privately(segment.path, broken)
        os.ftruncate(segment.descriptor, damage.offset)
        platform.sync_file(segment.descriptor)
    except OSError as error:
        raise classify("repair the torn end of", segment.path, error) from error
    return f"{segment.path} was torn at offset {damage.offset} ({damage.reason}); the original is kept as {broken.name}"


def _reading(segment: SegmentFile, read: Callable[[int], bytes]) -> bytes:
    try:
        return read(segment.descriptor)
    except OSError as error:
        raise classify("read", segment.path, error) from error


def _read_all(descriptor: int) -> bytes:
    size = os.fstat(descriptor).st_size
    content = os.pread(descriptor, size, 0)
    while len(content) < size and (chunk := os.pread(descriptor, size - len(content), len(content))):
        content += chunk
    return content


def _read_written(descriptor: int) -> bytes:
    """Read a segment without the chunks of zeros at its end."""
    memory = bytearray(_CHUNK_BYTES)
    chunks: list[bytes] = []
    offset = zeros = 0
    while count := os.preadv(descriptor, [memory], offset):
        offset += count
        if is_zero(memory, 0, count):
            zeros += count
        else:
            chunks += (bytes(zeros), bytes(memory[:count]))
            zeros = 0
    return b"".join(chunks)
