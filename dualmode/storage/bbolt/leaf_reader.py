"""Decides: the items of a leaf page, which have to lie behind each other as bbolt writes them.

A snapshot has millions of them, so the loops are left to C. Only where something is wrong are they looked at one by
one, to name what it is.
"""

from __future__ import annotations

import mmap
from collections.abc import Iterator
from itertools import accumulate, chain, islice, repeat
from operator import add, lt
from struct import unpack
from typing import NamedTuple

from dualmode.errors import StorageError
from dualmode.storage.bbolt import pages
from dualmode.storage.bbolt.pages import ELEMENT_BYTES

Data = bytes | mmap.mmap
Element = tuple[int, bytes, int, int]  #: flags, key, where the value begins in the file, its size


class LeafLocation(NamedTuple):
    """A leaf that nobody has looked into yet. It has one element at least."""

    page: int
    element_count: int
    begin: int  #: of its elements, in the file
    end: int  #: of the page
    low: bytes  #: the least key that may be here
    high: bytes | None  #: the least key that lies behind it; None: there is no bound


class Leaf:
    """What one holds, in the order of keys."""

    __slots__ = ("_begin", "_bounds", "content", "flags", "keys")

    def __init__(self, begin: int, chunk: bytes, flags: tuple[int, ...], bounds: list[int]) -> None:
        """`piece` are keys and values, which stand at `begin` in the file. A key reaches from one of the `bounds` to
        the next, and its value from there to the one behind."""
        self._begin = begin
        #: Each key and its value, one behind the other.
        self.content = chunk
        self._bounds = bounds
        self.flags = flags
        self.keys = [chunk[start:end] for start, end in zip(bounds[::2], bounds[1::2], strict=False)]

    @property
    def end(self) -> int:
        """Where the last value ends in the file."""
        return self._begin + self._bounds[-1]

    def values(self) -> list[bytes]:
        """What the keys hold."""
        chunk = self.content
        return [chunk[start:end] for start, end in zip(self._bounds[1::2], self._bounds[2::2], strict=True)]

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """Keys with their values, but for those of buckets."""
        found = zip(self.keys, self.values(), strict=True)
        if not any(self.flags):
            return found
        return (item for item, flags in zip(found, self.flags, strict=True) if not flags)

    def value_offsets(self) -> tuple[Iterator[int], Iterator[int]]:
        """Where in the file they begin, and where they end."""
        begin = repeat(self._begin)
        return map(add, self._bounds[1::2], begin), map(add, self._bounds[2::2], begin)

    def elements(self) -> Iterator[Element]:
        """All there is to say of each."""
        begin, bounds = self._begin, self._bounds
        for flags, key, start, end in zip(self.flags, self.keys, bounds[1::2], bounds[2::2], strict=True):
            yield flags, key, begin + start, end - start


def read_leaf(data: Data, location: LeafLocation) -> Leaf:
    """Raises `StorageError` for an element that has an invalid offset or size, and for keys out of order."""
    _, count, begin, end, low, high = location
    items = begin + count * ELEMENT_BYTES
    numbers = unpack(f"<{4 * count}I", data[begin:items])
    flags, offsets, key_sizes = numbers[::4], numbers[1::4], numbers[2::4]
    bounds = list(accumulate(chain.from_iterable(zip(key_sizes, numbers[3::4], strict=True)), initial=0))
    starts = list(map(add, offsets, range(begin - items, 0, ELEMENT_BYTES)))  # as the elements say
    if starts != bounds[:-1:2] or items + bounds[-1] > end or not all(key_sizes) or max(flags) > pages.IS_BUCKET:
        raise _misplaced(data, location)
    leaf = Leaf(items, data[items : items + bounds[-1]], flags, bounds)
    keys = leaf.keys
    if keys[0] < low or (high is not None and keys[-1] >= high) or not all(map(lt, keys, islice(keys, 1, None))):
        raise _out_of_order(keys, location)
    return leaf


def _misplaced(data: Data, location: LeafLocation) -> StorageError:
    """What is wrong with the first element that is not as it should be."""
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
    """Which key is the first that does not belong where it stands."""
    _, _, _, _, low, high = location
    number, last = 0, b""  # no key is empty
    for key in keys:
        if key <= last or key < low or (high is not None and key >= high):
            break
        last = key
        number += 1
    return StorageError(f"page {location.page}: key {number} is out of order")
