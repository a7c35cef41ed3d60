"""Does: reads the segments of a log back, and repairs the tail that a crash tore.

Shared by opening a log for appending and by looking into one without changing it.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Final

from dualmode.errors import NoSpaceError, StorageError
from dualmode.storage.failures import OUT_OF_SPACE
from dualmode.storage.wal.files import Segment, list_segments, newest_run
from dualmode.storage.wal.replay import Replay
from dualmode.storage.wal.scan import Damage, is_zero
from dualmode.storage.wal.torn_writes import is_torn

#: Read at once, into the same memory: most of a segment is room, whose zeros nobody keeps.
_PIECE_BYTES: Final = 1 << 16


def replay_segments(
    segments: list[Segment], begin: Callable[[], Replay], repair: bool = True
) -> tuple[Replay, bytes, str | None]:
    """Reads the segments into what `begin` makes; repairs a torn tail. Gives that, what the last segment held, and says
    what was done.

    Zeros at the end of a file say nothing where all records hang together. Where they do not, whole files are judged.
    """
    replay, content = begin(), b""
    try:
        for segment in segments:
            content = _reading(segment, _read_written)
            replay.take(content)
    except Damage:
        replay = begin()
        return replay, *_replay_whole(segments, replay, repair)
    return replay, content, None


def _replay_whole(segments: list[Segment], replay: Replay, repair: bool) -> tuple[bytes, str | None]:
    content = b""
    for segment in segments:
        content = _reading(segment, _read_all)
        try:
            replay.take(content)
        except Damage as damage:
            if segment is segments[-1] and is_torn(content, damage, replay.crc or 0):
                return content, _repair(segment, damage) if repair else None
            raise StorageError(
                f"{segment.path}: {damage.reason} at offset {damage.offset}; if this member has others, remove it "
                "and add it again with an empty data dir; if it is alone, restore the newest backup"
            ) from None
    return content, None


def read_snapshots(directory: str | os.PathLike[str]) -> list[tuple[int, int]]:
    """(index, term) of the committed snapshot records, oldest first: snapshot files without one are not to be used.

    Reads the whole log, as far as it hangs together, without changing it. Raises `StorageError` as `open` does.
    """
    segments: list[Segment] = []
    try:
        for sequence, index, path in newest_run(list_segments(Path(directory))):
            try:
                segments.append(Segment(sequence, index, path, os.open(path, os.O_RDONLY | os.O_CLOEXEC)))
            except OSError as error:
                raise StorageError(f"cannot read {path}: {error}") from error
        replay, _, _ = replay_segments(segments, lambda: Replay(-1, 0, keep_entries=False), repair=False)
    finally:
        for segment in segments:
            os.close(segment.descriptor)
    committed = replay.hard_state[2] if replay.hard_state else 0
    return [snapshot for snapshot in replay.snapshots if snapshot[0] <= committed]


def _repair(segment: Segment, damage: Damage) -> str:
    broken = segment.path.with_name(segment.path.name + ".broken")
    try:
        shutil.copyfile(segment.path, broken)
        os.ftruncate(segment.descriptor, damage.offset)
        os.fsync(segment.descriptor)
    except OSError as error:
        if error.errno in OUT_OF_SPACE:
            raise NoSpaceError(
                f"no room for a copy of {segment.path}, whose end is torn; nothing was changed"
            ) from error
        raise StorageError(f"cannot repair {segment.path}: {error}") from error
    return f"{segment.path} was torn at offset {damage.offset} ({damage.reason}); the original is kept as {broken.name}"


def _reading(segment: Segment, read: Callable[[int], bytes]) -> bytes:
    try:
        return read(segment.descriptor)
    except OSError as error:
        raise StorageError(f"cannot read {segment.path}: {error}") from error


def _read_all(descriptor: int) -> bytes:
    size = os.fstat(descriptor).st_size
    content = os.pread(descriptor, size, 0)
    while len(content) < size and (piece := os.pread(descriptor, size - len(content), len(content))):
        content += piece
    return content


def _read_written(descriptor: int) -> bytes:
    """The same without whole pieces of zeros at the end."""
    memory = bytearray(_PIECE_BYTES)
    pieces: list[bytes] = []
    offset = zeros = 0
    while count := os.preadv(descriptor, [memory], offset):
        offset += count
        if is_zero(memory, 0, count):
            zeros += count
        else:
            pieces += (bytes(zeros), bytes(memory[:count]))
            zeros = 0
    return b"".join(pieces)
