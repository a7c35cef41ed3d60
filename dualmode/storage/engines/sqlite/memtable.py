"""The changes that have not been flushed yet, as a layer above the older rows. Nothing here performs I/O."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final, Protocol, cast

from dualmode.storage.engines.interface import Change
from dualmode.storage.engines.sqlite.blocks import Block
from dualmode.storage.layout import END

#: A segment with more changes is split. Each may have to be copied after a snapshot, and merged for a read.
SEGMENT_ROWS: Final = 128
#: The memory that Python needs for a row, apart from the bytes of its key and value.
ROW_OVERHEAD_BYTES: Final = 100


class Layer(Protocol):
    """A complete state of the rows."""

    def get(self, key: bytes, is_reused: bool) -> bytes | None:
        """Return the value of one row, or None if it does not exist."""

    def page(self, low: bytes, high: bytes, is_reused: bool) -> tuple[Block, bytes]:
        """Choose an `end` with low < end <= high, and return the rows in [low, end) and that `end`."""


def pages(layer: Layer, low: bytes, high: bytes, is_reused: bool) -> Iterator[Block]:
    """Yield the rows of `layer` in [low, high), one page at a time."""
    high = min(high, END)
    while low < high:
        page, low = layer.page(low, high, is_reused)
        yield page


@dataclass
class Footprint:
    """The memory of all that was written to a memtable. Its snapshots share this object, and so keep it alive."""

    size_bytes: int = 0


@dataclass(slots=True)
class _Segment:
    """The changes in one interval, in key order. A value of None deletes a row."""

    keys: list[bytes]
    values: list[bytes | None]
    #: Whether the interval was deleted before these changes, which hides all older rows in it.
    is_cleared: bool
    #: The number of snapshots before this segment was created. After a later snapshot it must not change.
    generation: int


class Memtable:
    """A `Layer` whose key space is divided into segments, which it shares with its snapshots until they change."""

    def __init__(self, below: Layer) -> None:
        #: Another thread may replace this with a layer that has the same rows.
        self.below = below
        self.footprint = Footprint()
        #: Segment `i` covers the keys from `_bounds[i]` to `_bounds[i + 1]`.
        self._bounds = [b"", END]
        self._segments = [_Segment([], [], False, 0)]
        self._generation = 0
        #: The lower bounds of the stored blocks that a flush will rewrite, and their total size.
        self._touched: set[bytes] = set()
        self._touched_bytes = 0

    @property
    def weight_bytes(self) -> int:
        """Its memory plus half of the blocks that it changes. A flush stores at most about twice as much."""
        return self.footprint.size_bytes + self._touched_bytes // 2

    def touch(self, blocks: Iterable[tuple[bytes, int]]) -> None:
        """Count stored blocks as changed, given the lower bound and the size of each."""
        for low, size_bytes in blocks:
            if low not in self._touched:
                self._touched.add(low)
                self._touched_bytes += size_bytes

    def snapshot(self, below: Layer) -> Layer:
        """Return the present changes above `below`, as a layer that later writes do not affect."""
        copy = Memtable(below)
        copy.footprint, copy._bounds, copy._segments = self.footprint, self._bounds[:], self._segments[:]
        self._generation += 1
        return copy

    def get(self, key: bytes, is_reused: bool) -> bytes | None:
        segment = self._segments[bisect_right(self._bounds, key) - 1]
        keys = segment.keys
        place = bisect_left(keys, key)
        if place < len(keys) and keys[place] == key:
            return segment.values[place]
        return None if segment.is_cleared else self.below.get(key, is_reused)

    def page(self, low: bytes, high: bytes, is_reused: bool) -> tuple[Block, bytes]:
        number = bisect_right(self._bounds, low) - 1
        segment, end = self._segments[number], min(self._bounds[number + 1], high)
        older, end = (Block([], []), end) if segment.is_cleared else self.below.page(low, end, is_reused)
        start, stop = bisect_left(segment.keys, low), bisect_left(segment.keys, end)
        if start == stop:
            return older, end
        return _merge(older, segment.keys[start:stop], segment.values[start:stop]), end

    def changed_intervals(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield the intervals outside of which this layer has the same rows as the layer below."""
        for number, segment in enumerate(self._segments):
            if segment.is_cleared:
                yield self._bounds[number], self._bounds[number + 1]
            else:
                yield from ((key, key + b"\x00") for key in segment.keys)

    def update(self, changes: Iterable[Change]) -> None:
        """Put or delete rows."""
        bounds, segments, generation = self._bounds, self._segments, self._generation
        size_bytes = 0
        for key, value in changes:
            size_bytes += ROW_OVERHEAD_BYTES + len(key) + (len(value) if value else 0)
            number = bisect_right(bounds, key) - 1
            segment = segments[number]
            if segment.generation != generation:
                segment = segments[number] = self._copy(segment, slice(None))
            keys = segment.keys
            place = bisect_left(keys, key)
            if place < len(keys) and keys[place] == key:
                segment.values[place] = value
                continue
            keys.insert(place, key)
            segment.values.insert(place, value)
            if len(keys) > SEGMENT_ROWS:
                self._split(keys[len(keys) // 2])
        self.footprint.size_bytes += size_bytes

    def delete_range(self, low: bytes, high: bytes) -> None:
        """Delete all rows in [low, high)."""
        high = min(high, END)
        if low < high:
            start, stop = self._split(low), self._split(high)
            self._segments[start:stop] = [_Segment([], [], True, self._generation)]
            del self._bounds[start + 1 : stop]
            # It counts as a full segment, which bounds the number of segments that a read or a snapshot can meet.
            self.footprint.size_bytes += SEGMENT_ROWS * ROW_OVERHEAD_BYTES + len(low) + len(high)

    def _split(self, key: bytes) -> int:
        """Make `key` a bound between segments, and return its position in `_bounds`."""
        number = bisect_left(self._bounds, key)
        if self._bounds[number] != key:
            segment = self._segments[number - 1]
            place = bisect_left(segment.keys, key)
            halves = self._copy(segment, slice(place)), self._copy(segment, slice(place, None))
            self._segments[number - 1 : number] = halves
            self._bounds.insert(number, key)
        return number

    def _copy(self, segment: _Segment, part: slice) -> _Segment:
        return _Segment(segment.keys[part], segment.values[part], segment.is_cleared, self._generation)


def _merge(older: Block, changed_keys: list[bytes], changed_values: list[bytes | None]) -> Block:
    """Return the rows of `older` after the given changes."""
    if not older.keys or older.keys == changed_keys:
        deletions = changed_values.count(None)
        if not deletions:
            return Block(changed_keys, cast("list[bytes]", changed_values))
        if deletions == len(changed_keys):  # A queue leaves many such pages.
            return Block([], [])
    keys, values = older.keys[:], older.values[:]
    for key, value in zip(changed_keys, changed_values, strict=True):
        place = bisect_left(keys, key)
        if place < len(keys) and keys[place] == key:
            del keys[place], values[place]
        if value is not None:
            keys.insert(place, key)
            values.insert(place, value)
    return Block(keys, values)
