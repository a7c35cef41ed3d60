"""Writing a frozen memtable as new blocks, and deleting the blocks that no table needs any more."""

from __future__ import annotations

import math
import weakref
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from dualmode.storage.engines.sqlite import blocks
from dualmode.storage.engines.sqlite.blocks import Block
from dualmode.storage.engines.sqlite.database import STATEMENT_BLOCKS, Database
from dualmode.storage.engines.sqlite.memtable import Memtable, pages
from dualmode.storage.engines.sqlite.table import Entry, Index, Table

#: The size of the blocks that one statement reads or writes. The GIL is held from one statement to the next.
_STATEMENT_BYTES: Final = 256 * 1024
#: The blocks that one transaction deletes, or the pages that it moves, on a disk with the full reserve.
_STEP_ITEMS: Final = 1024


class _OldIndex(NamedTuple):
    """An index that a flush has replaced."""

    reference: weakref.ref[Index]
    #: Its blocks have lower IDs, and all blocks that were written later have not.
    next_id: int
    #: The blocks that it lists and the next index that is still in use does not.
    retired: list[int]


class BlockWriter:
    """The only writer of a database. One thread at a time may call its methods, which raise `StorageError`."""

    def __init__(self, database: Database, reserve_share: float) -> None:
        self._database = database
        self._step_items = math.ceil(_STEP_ITEMS * reserve_share)
        #: The index of the last commit, and the retired blocks that nothing can read.
        self.index, self._unused = database.read_index()
        self._next_id = max(max(self.index.ids), max(self._unused, default=0)) + 1
        #: Oldest first.
        self._old: list[_OldIndex] = []

    def write(self, memtable: Memtable) -> None:
        """Commit the changes in `memtable`, which lies directly above `index`, and replace `index`."""
        self._find_unused()
        while self._unused and self._database.free_bytes < 2 * memtable.weight_bytes:
            self._delete_unused()
        old, new, next_id = self.index, Index(), self._next_id
        positions = _positions_to_rewrite(old, memtable)
        rows = memtable.snapshot(Table(old, _ReadAhead(self._database, positions).read))
        retired: list[Entry] = []
        added: list[tuple[Entry, bytes]] = []
        added_bytes = done = 0
        with self._database.transaction():
            for start, stop in _runs(positions):
                new.extend(old, slice(done, start))
                retired += old.entries(slice(start, stop))
                done = stop
                for low, block in blocks.pack(pages(rows, old.bound(start), old.bound(stop), False), old.bound(start)):
                    data = blocks.encode(next_id, block)
                    new.append(next_id, low, len(data))
                    added.append(((next_id, low, len(data)), data))
                    next_id, added_bytes = next_id + 1, added_bytes + len(data)
                    if len(added) == STATEMENT_BLOCKS or added_bytes >= _STATEMENT_BYTES:
                        self._database.add(added)
                        added, added_bytes = [], 0
            new.extend(old, slice(done, None))
            self._database.add(added)
            self._database.retire(retired)
        self._old.append(_OldIndex(weakref.ref(old), self._next_id, [entry[0] for entry in retired]))
        self.index, self._next_id = new, next_id

    @property
    def unused_bytes(self) -> int:
        """The size of the database beyond that of the current blocks. Any thread may read this."""
        return self._database.size_bytes - sum(self.index.sizes)

    def shrink(self) -> int:
        """Return a little unused space to the file system, and return its size, which is 0 once none is left.

        SQLite searches its list of free pages for each page that it returns. Blocks are therefore deleted only when
        their pages are needed, which keeps that list short and the whole work linear.
        """
        self._find_unused()
        while self._unused and not self._database.free_bytes:
            self._delete_unused()
        return self._database.shrink(self._step_items) if self._database.free_bytes else 0

    def _find_unused(self) -> None:
        """Collect the retired blocks that no index in memory lists. Every reader holds the index that it reads."""
        in_use: list[_OldIndex] = []
        for old in self._old:
            if old.reference() is not None:
                in_use.append(old)
                continue
            for block_id in old.retired:
                is_listed = in_use and block_id < in_use[-1].next_id
                (in_use[-1].retired if is_listed else self._unused).append(block_id)
        self._old = in_use
        self._unused.sort()  # The newest tend to be at the end of the file, where deleting them saves moving them.

    def _delete_unused(self) -> None:
        with self._database.transaction():
            self._database.delete(self._unused[-self._step_items :])
        del self._unused[-self._step_items :]

    def old_index_bytes(self) -> int:
        """Return the memory of the indexes that only snapshots refer to. Any thread may call this."""
        return sum(index.memory_bytes for old in self._old if (index := old.reference()) is not None)


def _positions_to_rewrite(index: Index, memtable: Memtable) -> list[int]:
    """Return the positions of the blocks that `memtable` changes, and of small adjacent ones, which are merged."""
    changed: set[int] = set()
    for low, high in memtable.changed_intervals():
        changed.update(range(bisect_right(index.lows, low) - 1, bisect_left(index.lows, high)))
    adjacent = {position + step for position in changed for step in (-1, 1)} - {-1, len(index.ids)}
    return sorted(changed.union(one for one in adjacent if index.sizes[one] < blocks.BLOCK_BYTES // 2))


def _runs(positions: Sequence[int]) -> Iterator[tuple[int, int]]:
    """Yield the start and the stop of each run of consecutive positions."""
    first = 0
    for after in range(1, len(positions) + 1):
        if after == len(positions) or positions[after] != positions[after - 1] + 1:
            yield positions[first], positions[after - 1] + 1
            first = after


class _ReadAhead:
    """The source of the blocks that a flush rewrites. It reads several at a time, and leaves the cache alone."""

    def __init__(self, database: Database, positions: list[int]) -> None:
        self._database = database
        self._positions = positions
        self._blocks: dict[int, Block] = {}

    def read(self, index: Index, position: int, is_reused: bool) -> Block:
        if index.ids[position] not in self._blocks:
            start = bisect_left(self._positions, position)
            ids, size_bytes = [], 0
            for following in self._positions[start : start + STATEMENT_BLOCKS]:
                ids.append(index.ids[following])
                size_bytes += index.sizes[following]
                if size_bytes >= _STATEMENT_BYTES:
                    break
            self._blocks = self._database.read_blocks(ids, is_flushing=True)
        return self._blocks[index.ids[position]]
