"""A bbolt file in compressed blocks, which `dualmode restore` sends to the members. No such file outlasts a restore.

Each block has a header and one Zstandard frame. The header has the block's offset in the database, because a `Writer`
writes the first pages last. Kubernetes' objects shrink to a fifth or less. Compressing a byte costs much less than
sending it to three members, and a member reads the blocks in place, so that its disk never holds the whole database.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from typing import IO, TYPE_CHECKING, Final, NamedTuple

from dualmode.errors import StorageError
from dualmode.runtime.lazy_imports import lazily

if TYPE_CHECKING:
    import cramjam
else:
    cramjam = lazily("cramjam")

#: The most that one block holds of the database.
BLOCK_BYTES: Final = 1 << 20
#: Enough for one pass over the leaves, whose branch pages lie ahead of them.
CACHE_BYTES: Final = 8 * BLOCK_BYTES
#: The offset and the size in the database, and the size of the frame.
_HEADER: Final = struct.Struct("<QII")
_LEVEL: Final = 1


class CompressingFile:
    """An `OutputFile` that appends blocks to `file`. Each byte of the database must be written exactly once."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._offset = 0

    def seek(self, offset: int, /) -> None:
        """Continue at this offset in the database."""
        self._offset = offset

    def write(self, data: bytes, /) -> None:
        """Append the blocks of `data`. Raises `OSError`."""
        for start in range(0, len(data), BLOCK_BYTES):
            content = data[start : start + BLOCK_BYTES]
            frame = memoryview(cramjam.zstd.compress(content, _LEVEL))
            self._file.write(_HEADER.pack(self._offset + start, len(content), len(frame)))
            self._file.write(frame)
        self._offset += len(data)


class _Block(NamedTuple):
    offset: int
    size_bytes: int
    frame_bytes: int
    frame_offset: int


class CompressedData:
    """The database in the blocks of `file`. Creating and slicing it raise `OSError` and `StorageError`."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._blocks: list[_Block] = []
        while header := file.read(_HEADER.size):
            if len(header) < _HEADER.size:
                raise StorageError("invalid compressed block: its header is truncated")
            offset, size_bytes, frame_bytes = _HEADER.unpack(header)
            if not 0 < size_bytes <= BLOCK_BYTES or frame_bytes > 2 * BLOCK_BYTES:
                raise StorageError("invalid compressed block: its size is out of range")
            self._blocks.append(_Block(offset, size_bytes, frame_bytes, file.tell()))
            file.seek(file.tell() + frame_bytes)
        self._blocks.sort()
        self._offsets = [block.offset for block in self._blocks]
        ends = [0, *(block.offset + block.size_bytes for block in self._blocks)]
        self._size_bytes = ends.pop()
        if ends != self._offsets:
            raise StorageError("invalid compressed block: it does not continue the one before it")
        #: The contents of blocks by their number, least recently used first.
        self._cache: dict[int, memoryview] = {}
        self._cached_bytes = 0

    def __len__(self) -> int:
        return self._size_bytes

    def __getitem__(self, span: slice, /) -> bytes:
        """Return a copy of `span`, whose bounds must not be negative."""
        start, end, _ = span.indices(self._size_bytes)
        parts = []
        while start < end:
            number = bisect_right(self._offsets, start) - 1
            offset = self._offsets[number]
            parts.append(part := self._content(number)[start - offset : end - offset])
            start += len(part)
        return b"".join(parts)

    def _content(self, number: int) -> memoryview:
        content = self._cache.pop(number, None)
        if content is None:
            content = self._decompress(self._blocks[number])
            self._cached_bytes += len(content)
            while self._cached_bytes > CACHE_BYTES:
                self._cached_bytes -= len(self._cache.pop(next(iter(self._cache))))
        self._cache[number] = content
        return content

    def _decompress(self, block: _Block) -> memoryview:
        self._file.seek(block.frame_offset)
        content = bytearray(block.size_bytes)
        try:
            size_bytes = cramjam.zstd.decompress_into(self._file.read(block.frame_bytes), content)
        except cramjam.DecompressionError as error:
            raise StorageError(f"invalid compressed block: {error}") from None
        if size_bytes != block.size_bytes:
            raise StorageError("invalid compressed block: it is shorter than its header says")
        return memoryview(content)
