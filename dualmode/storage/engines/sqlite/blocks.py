"""The format of a block, and the division of rows into blocks.

A block has these fields. Integers are little-endian, and the checksum is the CRC-32C of everything after it.

    checksum (4) | block ID (8) | size of the block (4) | number of rows (4)
    the length of each key (4) | the length of each value (4) | the keys | the values

The ID of a committed block is never used again, so an outdated or misplaced block cannot pass for the right one.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from io import BytesIO
from itertools import accumulate
from operator import add
from typing import Final, NamedTuple

from google_crc32c import value as crc32c

from dualmode.storage.layout import RECORDS_FROM

#: Changing one row rewrites its block, whereas each block takes about 100 bytes of memory in the index.
BLOCK_BYTES: Final = 8 * 1024
#: Records are appended, and are mostly read in order.
RECORD_BLOCK_BYTES: Final = 16 * 1024
#: A block may be this many times as large as its lower bound, so that the index stays small even if keys are huge.
_BOUND_RATIO: Final = 16

_CHECKSUM_BYTES: Final = 4
_HEADER: Final = struct.Struct("<QII")
_LENGTHS_OFFSET: Final = _CHECKSUM_BYTES + _HEADER.size


class Block(NamedTuple):
    """Adjacent rows in key order. Nothing modifies the lists."""

    keys: list[bytes]
    values: list[bytes]


def encode(block_id: int, block: Block) -> bytes:
    """Return the stored form of a block."""
    fields = block.keys + block.values
    body = b"".join([struct.pack(f"<{len(fields)}I", *map(len, fields)), *fields])
    checked = _HEADER.pack(block_id, _LENGTHS_OFFSET + len(body), len(block.keys)) + body
    return _checksum_of(checked) + checked


def decode_intact(data: bytes) -> dict[int, Block]:
    """Return the concatenated blocks in `data` by ID, up to the first one that is damaged."""
    found, offset, stream = {}, 0, BytesIO(data)
    while offset + _LENGTHS_OFFSET <= len(data):
        checked_offset = offset + _CHECKSUM_BYTES
        block_id, size_bytes, count = _HEADER.unpack_from(data, checked_offset)
        checked = data[checked_offset : offset + size_bytes]
        if size_bytes < _LENGTHS_OFFSET or _checksum_of(checked) != data[offset:checked_offset]:
            break
        stream.seek(offset + _LENGTHS_OFFSET)
        fields = list(map(stream.read, struct.unpack(f"<{2 * count}I", stream.read(8 * count))))
        found[block_id] = Block(fields[:count], fields[count:])
        offset += size_bytes
    return found


def _checksum_of(data: bytes) -> bytes:
    return int.to_bytes(crc32c(data), _CHECKSUM_BYTES, "little")


def pack(pages: Iterable[Block], low: bytes) -> Iterator[tuple[bytes, Block]]:
    """Divide the rows of consecutive pages into blocks, and yield each with its lower bound. The first has `low`.

    A row that exceeds the size of a block gets a block of its own.
    """
    keys: list[bytes] = []
    values: list[bytes] = []
    offsets = [0]
    for page in pages:
        keys += page.keys
        values += page.values
        offsets += accumulate(map(add, map(len, page.keys), map(len, page.values)), initial=offsets.pop())
        while keys:
            limit_bytes = max(BLOCK_BYTES if keys[0] < RECORDS_FROM else RECORD_BLOCK_BYTES, _BOUND_RATIO * len(low))
            count = max(bisect_right(offsets, offsets[0] + limit_bytes) - 1, 1)
            if count == len(keys):
                break
            yield low, Block(keys[:count], values[:count])
            low = _separator(keys[count - 1], keys[count])
            del keys[:count], values[:count], offsets[:count]
    if keys or not low:  # The first block exists even if it is empty, so that every key belongs to a block.
        yield low, Block(keys, values)


def _separator(before: bytes, after: bytes) -> bytes:
    """Return the shortest prefix of `after` that is greater than `before`."""
    return after[: bisect_right(range(len(after)), before, key=lambda length: after[:length])]
