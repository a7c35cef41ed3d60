"""Build the B+ tree of a bucket bottom-up from sorted items.

Items accumulate until they fill a leaf, which is then written. Its first key and page ID are added to the branch above,
which is written in the same way. Memory use is one page per level.

With one page per leaf, 1 KiB records would leave a fifth of the file empty, and small records would cost more to lay
out than to read. A leaf therefore takes as many overflow pages as it needs to fill them well. bbolt reads such a leaf
like the ones it creates for large items, and splits it on the first change.

Encoding leaves dominates the time of a snapshot, so those loops are built-in functions that run in C.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate, chain, islice, repeat
from operator import add, lt
from struct import pack
from typing import Final, Protocol

from dualmode.storage.bbolt import pages
from dualmode.storage.bbolt.pages import ELEMENT_BYTES, HEADER_BYTES

#: bbolt's limits.
MAX_KEY_BYTES: Final = 32_768
MAX_VALUE_BYTES: Final = (1 << 31) - 2
#: A page's `count` has 16 bits, and bbolt reserves the highest value.
_MAX_ELEMENTS: Final = 0xFFFE
#: A leaf ends as soon as at most 1/64 of its pages is unused. That limits it to about 64 pages plus one item.
_MAX_UNUSED_DIVISOR: Final = 64

Item = tuple[bytes, bytes]

#: bbolt panics when the only child of a branch becomes empty, so a full branch leaves extra children for the next.
_RESERVED_CHILDREN: Final = 1
_MIN_CHILDREN: Final = 2
#: The most branch levels that a file below 2**64 bytes can have.
_MAX_LEVELS: Final = 10


def max_leaf_pages(items_bytes: int, page_size: int) -> int:
    """Return an upper bound on the leaf pages of a tree whose keys, values and elements total `items_bytes`."""
    # Every page of a completed leaf holds at least this many item bytes. The last leaf can be arbitrarily empty.
    filled = page_size - page_size // _MAX_UNUSED_DIVISOR - HEADER_BYTES
    return items_bytes // filled + 2


class ItemRun:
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
            if end > begin and first + size - ends[end] <= size // _MAX_UNUSED_DIVISOR:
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


def max_tree_pages(items_bytes: int, key_bytes: int, page_size: int) -> int:
    """Return an upper bound on the pages of a tree.

    `items_bytes` is the total size of its keys, values and elements. `key_bytes` is the longest key, which must be much
    shorter than a page.
    """
    leaves = max_leaf_pages(items_bytes, page_size)
    # Allow for the children that a full branch leaves for the next one, and for the higher levels.
    children = (page_size - HEADER_BYTES) // (ELEMENT_BYTES + key_bytes) - _RESERVED_CHILDREN - _MIN_CHILDREN - 1
    return leaves + leaves // (children - 1) + _MAX_LEVELS


class PageWriter(Protocol):
    """The destination of a tree's pages."""

    page_size: int

    def write_page(self, flags: int, count: int, parts: Sequence[bytes], parts_bytes: int) -> int:
        """Write the next page, with overflow pages as needed, and return its ID."""

    def skip_to(self, page: int) -> None:
        """Leave all unwritten pages before `page` free."""


class BucketWriter:
    """A writer for one bucket, and a context manager that ends it. Keys and nested buckets must come in key order."""

    def __init__(self, writer: PageWriter, parent: BucketWriter | None, name: bytes) -> None:
        self._writer = writer
        self._parent = parent
        self._name = name
        #: The items that are not in a leaf yet. Never empty once an item has been added.
        self._items: list[Item] = []
        self._branches: list[_Branch] = []
        self._last_key = b""
        self._buckets: set[bytes] = set()
        self._is_ended = False

    def put(self, key: bytes, value: bytes) -> None:
        """Add an item."""
        self.put_all([(key, value)])

    def put_all(self, items: Sequence[Item]) -> None:
        """Add sorted items. This is a hot path, so the loops are built-in functions that run in C."""
        if not items:
            return
        keys = [key for key, _ in items]
        assert self._last_key < keys[0], "keys must be non-empty and ascending"
        assert all(map(lt, keys, islice(keys, 1, None))), "keys must be ascending"
        assert max(map(len, keys)) <= MAX_KEY_BYTES, "a key exceeds bbolt's size limit"
        self._last_key = keys[-1]
        self._items += items
        run = ItemRun(self._items)
        begin = 0
        while end := run.end_of_leaf(begin, self._writer.page_size):
            self._push(0, self._items[begin][0], self._write_leaf(run, begin, end))
            begin = end
        del self._items[:begin]

    def bucket(self, name: bytes) -> BucketWriter:
        """Start a nested bucket, which must be ended before anything else is added to this one."""
        return BucketWriter(self._writer, self, name)

    def end(self) -> None:
        """Write the rest of the bucket and add it to its parent."""
        assert not self._is_ended, "the bucket was already ended"
        self._is_ended = True
        parent = self._parent
        assert parent is not None, "the top-level bucket is ended by Writer.finish"
        parent._buckets.add(self._name)
        parent.put(self._name, self._value())

    def root_page(self, location: int | None = None) -> int:
        """Write the remaining pages and return the root's ID, which is `location` if that is given."""
        run = ItemRun(self._items)
        if self._branches:
            self._push(0, self._items[0][0], self._write_leaf(run, 0, len(self._items)))
        level = 0
        while level < len(self._branches) - 1:
            branch = self._branches[level]
            level += 1
            self._push(level, branch.first_key, branch.write(self._writer, len(branch.children)))
        if location is not None:
            self._writer.skip_to(location)
        if self._branches:
            return self._branches[level].write(self._writer, len(self._branches[level].children))
        return self._write_leaf(run, 0, len(self._items))

    def __enter__(self) -> BucketWriter:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is None:
            self.end()

    def _value(self) -> bytes:
        """Return the bucket's value in its parent.

        As in bbolt, a bucket is stored inline if it is one leaf of at most a quarter page and has no nested buckets.
        """
        run = ItemRun(self._items)
        is_small = HEADER_BYTES + run.ends[-1] <= self._writer.page_size // 4
        if is_small and not self._branches and not self._buckets:
            header = pages.PAGE_HEADER.pack(0, pages.LEAF, len(self._items), 0)
            return b"".join((pages.BUCKET_HEADER.pack(0, 0), header, *run.parts(0, len(self._items), self._buckets)))
        return pages.BUCKET_HEADER.pack(self.root_page(), 0)

    def _write_leaf(self, run: ItemRun, begin: int, end: int) -> int:
        size = run.ends[end] - run.ends[begin]
        return self._writer.write_page(pages.LEAF, end - begin, run.parts(begin, end, self._buckets), size)

    def _push(self, level: int, key: bytes, page: int) -> None:
        """Add a written page of `level` (0 for leaves) to the branch above, and write that branch if it is full."""
        if level == len(self._branches):
            self._branches.append(_Branch(key))
        branch = self._branches[level]
        branch.add(key, page)
        ready = len(branch.children) - _RESERVED_CHILDREN - 1
        if branch.bytes > self._writer.page_size and ready >= _MIN_CHILDREN:
            first_key = branch.first_key
            written = branch.write(self._writer, ready)
            self._push(level + 1, first_key, written)


class _Branch:
    """The branch page that is being filled at one level."""

    def __init__(self, first_key: bytes) -> None:
        self.first_key = first_key
        self.children: list[tuple[bytes, int]] = []
        self.bytes = HEADER_BYTES

    def add(self, key: bytes, page: int) -> None:
        if not self.children:
            self.first_key = key
        self.children.append((key, page))
        self.bytes += ELEMENT_BYTES + len(key)

    def write(self, writer: PageWriter, count: int) -> int:
        """Write the first `count` children as a page, keep the rest, and return the page's ID."""
        written, self.children = self.children[:count], self.children[count:]
        if self.children:
            self.first_key = self.children[0][0]
        left_bytes = sum(ELEMENT_BYTES + len(key) for key, _ in self.children)
        written_bytes = self.bytes - HEADER_BYTES - left_bytes
        self.bytes = HEADER_BYTES + left_bytes
        return writer.write_page(pages.BRANCH, count, _branch_parts(written), written_bytes)


def _branch_parts(children: list[tuple[bytes, int]]) -> list[bytes]:
    pack = pages.BRANCH_ELEMENT.pack
    heads: list[bytes] = []
    offset = ELEMENT_BYTES * len(children)
    for key, page in children:
        heads.append(pack(offset, len(key), page))
        offset += len(key) - ELEMENT_BYTES
    return heads + [key for key, _ in children]
