"""Decides: how items that lie behind each other are cut into leaves, and the bytes of those.

A page for each leaf would leave a fifth of the file empty for records of a kilobyte, and small records would cost more
to put into pages than to read. So a leaf takes as many pages as it needs to fill them well. bbolt reads such leaves as
it reads those that it makes itself for large items; it splits one when it changes it.

Much of a snapshot's time is spent here, so the loops are left to C.
"""

from __future__ import annotations

from bisect import bisect_right
from itertools import accumulate, chain, repeat
from operator import add
from struct import pack
from typing import Final

from dualmode.storage.bbolt import pages
from dualmode.storage.bbolt.pages import ELEMENT_BYTES, HEADER_BYTES

#: bbolt's bound.
MAX_VALUE_BYTES: Final = (1 << 31) - 2
#: The `count` of a page is 16 bits wide, and bbolt keeps the last value for itself.
_MAX_ELEMENTS: Final = 0xFFFE
#: A leaf ends where no more than this part of its pages stays empty, so it has so many pages at most, or one item more.
_EMPTY_PART: Final = 64

Item = tuple[bytes, bytes]


def max_leaf_pages(items_bytes: int, page_size: int) -> int:
    """Pages that are enough for the leaves of a tree, whose keys, values and elements have so many bytes."""
    # Where a leaf has ended, each of its pages has so many bytes of items at least; the last leaf has any number.
    filled = page_size - page_size // _EMPTY_PART - HEADER_BYTES
    return items_bytes // filled + 2


class Run:
    """Items behind each other, and the leaves that are cut from them."""

    def __init__(self, items: list[Item]) -> None:
        self._items = items
        self._key_bytes = [len(key) for key, _ in items]
        self._value_bytes = [len(value) for _, value in items]
        assert max(self._value_bytes, default=0) <= MAX_VALUE_BYTES, "a value exceeds bbolt's size limit"
        #: What the first 0, 1, 2 ... of them take, with their elements.
        sizes = map(add, map(add, self._key_bytes, self._value_bytes), repeat(ELEMENT_BYTES))
        self.ends = list(accumulate(sizes, initial=0))

    def end_of_leaf(self, begin: int, page_size: int) -> int:
        """Behind the last item of the leaf that begins there; 0 while more items may belong to it."""
        ends = self.ends
        first = ends[begin] - HEADER_BYTES
        size = page_size
        while first + size < ends[-1]:
            end = bisect_right(ends, first + size, begin) - 1
            if end - begin >= _MAX_ELEMENTS:
                return begin + _MAX_ELEMENTS
            if end > begin and first + size - ends[end] <= size // _EMPTY_PART:
                return end
            size += page_size
        return 0

    def parts(self, begin: int, end: int, buckets: set[bytes]) -> list[bytes]:
        """Elements, then their keys and values: all of a leaf behind its header. `buckets` are the keys whose values
        are buckets."""
        items = self._items[begin:end]
        count = end - begin
        flags = [pages.IS_BUCKET if key in buckets else 0 for key, _ in items] if buckets else repeat(0, count)
        # From its element to its key: the elements from there on, and the keys and values before it.
        first = ELEMENT_BYTES * count - self.ends[begin]
        offsets_from = range(first, first - 2 * ELEMENT_BYTES * count, -2 * ELEMENT_BYTES)
        offsets = map(add, self.ends[begin:end], offsets_from)
        elements = zip(flags, offsets, self._key_bytes[begin:end], self._value_bytes[begin:end], strict=True)
        return [pack(f"<{4 * count}I", *chain.from_iterable(elements)), *chain.from_iterable(items)]
