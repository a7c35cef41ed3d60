"""The form in which `dualmode restore` sends a database to the members. No file of this format outlasts a restore.

It is a series of blocks. Each has its offset in the database, its compressed size, and one Zstandard frame. The offsets
let the writer of a database seek back to its first pages. Kubernetes' objects shrink to a fifth or less, and
compressing a byte costs much less than sending it to three members.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import IO, Final

import cramjam
import google_crc32c

from dualmode.errors import StorageError

#: The most that one block holds of the database.
BLOCK_BYTES: Final = 1 << 20
_HEADER: Final = struct.Struct("<qI")
_LEVEL: Final = 1


class CompressingFile:
    """An `OutputFile` that appends the blocks of a database to `file`."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._offset = 0
        #: The size of the database so far.
        self.size_bytes = 0
        #: The CRC of all that was written. Unlike the blocks, it does not depend on the compressor's version.
        self.checksum = 0

    def seek(self, offset: int, /) -> None:
        """Continue at this offset in the database."""
        self._offset = offset

    def write(self, data: bytes, /) -> None:
        """Append the blocks of `data`. Raises `OSError`."""
        for start in range(0, len(data), BLOCK_BYTES):
            frame = memoryview(cramjam.zstd.compress(data[start : start + BLOCK_BYTES], _LEVEL))
            self._file.write(_HEADER.pack(self._offset + start, len(frame)))
            self._file.write(frame)
        self.checksum = google_crc32c.extend(self.checksum, data)
        self._offset += len(data)
        self.size_bytes = max(self.size_bytes, self._offset)


def read_blocks(file: IO[bytes]) -> Iterator[tuple[int, memoryview]]:
    """Yield the offset and the content of each block. The content is valid until the next one is read.

    Raises `OSError`, and `StorageError` for a file in another format.
    """
    block = memoryview(bytearray(BLOCK_BYTES))
    while header := file.read(_HEADER.size):
        try:
            offset, frame_bytes = _HEADER.unpack(header)
            frame = file.read(min(frame_bytes, 2 * BLOCK_BYTES))
            size_bytes = cramjam.zstd.decompress_into(frame, block)
        except (struct.error, cramjam.DecompressionError) as error:
            raise StorageError(f"invalid compressed block: {error}") from None
        yield offset, block[:size_bytes]
