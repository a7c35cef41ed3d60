"""Decode and validate a leaf page, whose items must be contiguous, as bbolt writes them.

A snapshot has millions of items, so the loops are built-in functions that run in C. Items are examined one by one only
to describe an error.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import accumulate, chain, islice, repeat
from operator import add, lt
from struct import unpack
from typing import NamedTuple

from dualmode.errors import StorageError
from dualmode.storage.bbolt import pages
from dualmode.storage.bbolt.compressed import CompressedData
from dualmode.storage.bbolt.mapping import BoundedMapping
from dualmode.storage.bbolt.pages import ELEMENT_BYTES

Data = bytes | BoundedMapping | CompressedData
Element = tuple[int, bytes, int, int]  # Flags, key, file offset of the value, size of the value.


class LeafLocation(NamedTuple):
    """The position of a non-empty leaf that has not been decoded yet."""

    page: int
    element_count: int
    begin: int  # File offset of the first element.
    end: int  # File offset of the end of the page.
    low: bytes  # Inclusive lower bound of the keys.
    high: bytes | None  # Exclusive upper bound of the keys, if any.


class Leaf:
    """The items of a leaf, in key order."""

    __slots__ = ("_begin", "_bounds", "content", "flags", "keys")

    def __init__(self, begin: int, chunk: bytes, flags: tuple[int, ...], bounds: list[int]) -> None:
        """Wrap `chunk`, the keys and values stored at file offset `begin`.

        `bounds` are the offsets in `chunk` at which keys and values alternately start, followed by the end.
        """
        self._begin = begin
        #: All keys and values, concatenated.
        self.content = chunk
        self._bounds = bounds
        self.flags = flags
        self.keys = [chunk[start:end] for start, end in zip(bounds[::2], bounds[1::2], strict=False)]

    @property
    def end(self) -> int:
        """The file offset at which the last value ends."""
        return self._begin + self._bounds[-1]

    def values(self) -> list[bytes]:
        """Return the values in key order."""
        chunk = self.content
        return [chunk[start:end] for start, end in zip(self._bounds[1::2], self._bounds[2::2], strict=True)]

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """Return the (key, value) pairs, without nested buckets."""
        found = zip(self.keys, self.values(), strict=True)
        if not any(self.flags):
            return found
        return (item for item, flags in zip(found, self.flags, strict=True) if not flags)

    def value_offsets(self) -> tuple[Iterator[int], Iterator[int]]:
        """Return the start offsets and the end offsets of the values in the file."""
        begin = repeat(self._begin)
        return map(add, self._bounds[1::2], begin), map(add, self._bounds[2::2], begin)

    def elements(self) -> Iterator[Element]:
        """Yield the flags, key, value offset and value size of each item."""
        begin, bounds = self._begin, self._bounds
        for flags, key, start, end in zip(self.flags, self.keys, bounds[1::2], bounds[2::2], strict=True):
            yield flags, key, begin + start, end - start


def read_leaf(data: Data, location: LeafLocation) -> Leaf:
    """Decode a leaf. Raises `StorageError` if an element is invalid or the keys are out of order."""
    _, count, begin, end, low, high = location
    items = begin + count * ELEMENT_BYTES
    numbers = unpack(f"<{4 * count}I", data[begin:items])
    flags, offsets, key_sizes = numbers[::4], numbers[1::4], numbers[2::4]
    bounds = list(accumulate(chain.from_iterable(zip(key_sizes, numbers[3::4], strict=True)), initial=0))
    # The item offsets that the elements declare.
    starts = list(map(add, offsets, range(begin - items, 0, ELEMENT_BYTES)))
    if starts != bounds[:-1:2] or items + bounds[-1] > end or not all(key_sizes) or max(flags) > pages.IS_BUCKET:
        raise _misplaced(data, location)
    leaf = Leaf(items, data[items : items + bounds[-1]], flags, bounds)
    keys = leaf.keys
    if keys[0] < low or (high is not None and keys[-1] >= high) or not all(map(lt, keys, islice(keys, 1, None))):
        raise _out_of_order(keys, location)
    return leaf


def _misplaced(data: Data, location: LeafLocation) -> StorageError:
    """Return an error that describes the first invalid element."""
    page, count, begin, end, _, _ = location
    expected = begin + count * ELEMENT_BYTES
    number = 0
    for flags, offset, key_size, value_size in pages.LEAF_ELEMENT.iter_unpack(data[begin:expected]):
        item = begin + number * ELEMENT_BYTES + offset
        if item != expected or item + key_size + value_size > end or not key_size:
            break
        if flags > pages.IS_BUCKET:
            return StorageError(f"page {page}: element {number} has flags {flags:#x}")
        expected += key_size + value_size
        number += 1
    return StorageError(f"page {page}: element {number} has an invalid offset or size")


def _out_of_order(keys: list[bytes], location: LeafLocation) -> StorageError:
    """Return an error that names the first key that is out of order."""
    _, _, _, _, low, high = location
    number, last = 0, b""  # Keys are never empty.
    for key in keys:
        if key <= last or key < low or (high is not None and key >= high):
            break
        last = key
        number += 1
    return StorageError(f"page {location.page}: key {number} is out of order")
