"""Split a sorted sequence of items into leaves, and encode them.

With one page per leaf, 1 KiB records would leave a fifth of the file empty, and small records would cost more to lay
out than to read. A leaf therefore takes as many overflow pages as it needs to fill them well. bbolt reads such a leaf
like the ones it creates for large items, and splits it on the first change.

This code dominates the time of a snapshot, so its loops are built-in functions that run in C.
"""

from __future__ import annotations

from bisect import bisect_right
from itertools import accumulate, chain, repeat
from operator import add
from struct import pack
from typing import Final

from dualmode.storage.bbolt import pages
from dualmode.storage.bbolt.pages import ELEMENT_BYTES, HEADER_BYTES

#: bbolt's limit.
MAX_VALUE_BYTES: Final = (1 << 31) - 2
#: A page's `count` has 16 bits, and bbolt reserves the highest value.
_MAX_ELEMENTS: Final = 0xFFFE
#: A leaf ends as soon as at most 1/64 of its pages is unused. That limits it to about 64 pages plus one item.
_EMPTY_PART: Final = 64

Item = tuple[bytes, bytes]


def max_leaf_pages(items_bytes: int, page_size: int) -> int:
    """Return an upper bound on the leaf pages of a tree whose keys, values and elements total `items_bytes`."""
    # Every page of a completed leaf holds at least this many item bytes. The last leaf can be arbitrarily empty.
    filled = page_size - page_size // _EMPTY_PART - HEADER_BYTES
    return items_bytes // filled + 2


class Run:
    """Consecutive items from which leaves are cut."""

    def __init__(self, items: list[Item]) -> None:
        self._items = items
        self._key_bytes = [len(key) for key, _ in items]
        self._value_bytes = [len(value) for _, value in items]
        assert max(self._value_bytes, default=0) <= MAX_VALUE_BYTES, "a value exceeds bbolt's size limit"
        #: `ends[n]` is the size of the first n items, including their elements.
        sizes = map(add, map(add, self._key_bytes, self._value_bytes), repeat(ELEMENT_BYTES))
        self.ends = list(accumulate(sizes, initial=0))

    def end_of_leaf(self, begin: int, page_size: int) -> int:
        """Return the end index of the leaf that starts at `begin`, or 0 if more items could still join that leaf."""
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
        """Encode a leaf without its header: the elements, then the keys and values.

        `buckets` are the keys whose values are buckets.
        """
        items = self._items[begin:end]
        count = end - begin
        flags = [pages.IS_BUCKET if key in buckets else 0 for key, _ in items] if buckets else repeat(0, count)
        # The offset from an element to its key spans the remaining elements and the preceding keys and values.
        first = ELEMENT_BYTES * count - self.ends[begin]
        offsets_from = range(first, first - 2 * ELEMENT_BYTES * count, -2 * ELEMENT_BYTES)
        offsets = map(add, self.ends[begin:end], offsets_from)
        elements = zip(flags, offsets, self._key_bytes[begin:end], self._value_bytes[begin:end], strict=True)
        return [pack(f"<{4 * count}I", *chain.from_iterable(elements)), *chain.from_iterable(items)]
