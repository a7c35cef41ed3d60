"""The flushed rows: an index of blocks, and the cache through which those are read."""

from __future__ import annotations

import struct
from array import array
from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from threading import Lock
from typing import Final

from google_crc32c import value as crc32c

from dualmode.storage.engines.sqlite.blocks import Block
from dualmode.storage.engines.sqlite.memtable import ROW_OVERHEAD_BYTES
from dualmode.storage.layout import END

#: The memory for decoded blocks, in front of the operating system's page cache.
CACHE_BYTES: Final = 16 * 1024 * 1024
#: The same for blocks that are read only once. Such a read still takes several pages from each of them.
_PASSING_CACHE_BYTES: Final = 1024 * 1024

#: A block's ID, lower bound and stored size.
Entry = tuple[int, bytes, int]


class Index:
    """Blocks in key order. Each covers the keys from its lower bound to that of the next."""

    def __init__(self) -> None:
        self.ids = array("q")
        self.lows: list[bytes] = []
        self.sizes = array("I")

    def append(self, block_id: int, low: bytes, size_bytes: int) -> None:
        """Add a block after the others."""
        self.ids.append(block_id)
        self.lows.append(low)
        self.sizes.append(size_bytes)

    def extend(self, other: Index, part: slice) -> None:
        """Add a part of another index."""
        self.ids += other.ids[part]
        self.lows += other.lows[part]
        self.sizes += other.sizes[part]

    def entries(self, part: slice) -> Iterator[Entry]:
        """Iterate over a part of the index."""
        return zip(self.ids[part], self.lows[part], self.sizes[part], strict=True)

    def blocks_of(self, keys: Sequence[bytes]) -> list[tuple[bytes, int]]:
        """Return the lower bound and the size of each block that covers one of `keys`."""
        lows = self.lows
        return [(lows[after - 1], self.sizes[after - 1]) for after in {bisect_right(lows, key) for key in keys}]

    def bound(self, position: int) -> bytes:
        """Return the lower bound of the block at `position`, or the upper bound of the last one if there is none."""
        return self.lows[position] if position < len(self.lows) else END

    @property
    def memory_bytes(self) -> int:
        """The memory of the three sequences. The bounds themselves are shared with other indexes."""
        return len(self.ids) * (self.ids.itemsize + self.sizes.itemsize + struct.calcsize("P"))


def checksum_of(entry: Entry) -> int:
    """Return the checksum of an entry. That of an index is the sum of these, so that a flush can update it."""
    block_id, low, size_bytes = entry
    return int(crc32c(struct.pack("<qI", block_id, size_bytes) + low))


class Table:
    """The `Layer` of the blocks in an index. It never changes."""

    def __init__(self, index: Index, read_block: Callable[[Index, int, bool], Block]) -> None:
        """`read_block` takes the index, a position in it, and whether the block is worth caching."""
        self.index = index
        self._read_block = read_block

    def get(self, key: bytes, is_reused: bool) -> bytes | None:
        keys, values = self._read_block(self.index, bisect_right(self.index.lows, key) - 1, is_reused)
        place = bisect_left(keys, key)
        return values[place] if place < len(keys) and keys[place] == key else None

    def page(self, low: bytes, high: bytes, is_reused: bool) -> tuple[Block, bytes]:
        position = bisect_right(self.index.lows, low) - 1
        keys, values = self._read_block(self.index, position, is_reused)
        start, stop = bisect_left(keys, low), bisect_left(keys, high)
        return Block(keys[start:stop], values[start:stop]), min(self.index.bound(position + 1), high)


class _RecentBlocks:
    """The most recently used blocks that fit a limit, and at least the last one."""

    def __init__(self, limit_bytes: int) -> None:
        self._blocks: OrderedDict[int, tuple[Block, int]] = OrderedDict()
        self._free_bytes = limit_bytes

    def get(self, block_id: int) -> Block | None:
        if block_id not in self._blocks:
            return None
        self._blocks.move_to_end(block_id)
        return self._blocks[block_id][0]

    def add(self, block_id: int, block: Block, stored_bytes: int) -> None:
        size_bytes = stored_bytes + ROW_OVERHEAD_BYTES * (len(block.keys) + 4)
        self._free_bytes -= size_bytes
        while self._free_bytes < 0 and self._blocks:
            self._free_bytes += self._blocks.popitem(last=False)[1][1]
        self._blocks[block_id] = block, size_bytes


class BlockCache:
    """The source of blocks for all readers, in any thread. It calls `read_blocks` for one of them at a time."""

    def __init__(self, read_blocks: Callable[[Sequence[int]], dict[int, Block]]) -> None:
        self._read_blocks = read_blocks
        self._reused = _RecentBlocks(CACHE_BYTES)
        self._passing = _RecentBlocks(_PASSING_CACHE_BYTES)
        self._lock = Lock()

    def read(self, index: Index, position: int, is_reused: bool) -> Block:
        """Return the block at `position` of `index`. Raises `StorageError`."""
        block_id = index.ids[position]
        with self._lock:
            block = self._reused.get(block_id) or self._passing.get(block_id)
            if block is None:
                block = self._read_blocks([block_id])[block_id]
                (self._reused if is_reused else self._passing).add(block_id, block, index.sizes[position])
            return block
