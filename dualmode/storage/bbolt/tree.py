"""Build the B+ tree of a bucket bottom-up from sorted items.

Items accumulate until they fill a leaf, which is then written. Its first key and page ID are added to the branch above,
which is written in the same way. Memory use is one page per level.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from operator import lt
from typing import Final, Protocol

from dualmode.storage.bbolt import pages
from dualmode.storage.bbolt.leaf_builder import Item, Run, max_leaf_pages
from dualmode.storage.bbolt.pages import ELEMENT_BYTES, HEADER_BYTES

#: bbolt's limit.
MAX_KEY_BYTES: Final = 32_768
#: bbolt panics when the only child of a branch becomes empty, so a full branch leaves extra children for the next.
_KEPT_BACK: Final = 1
_MIN_CHILDREN: Final = 2
#: The most branch levels that a file below 2**64 bytes can have.
_MAX_LEVELS: Final = 10


def max_tree_pages(items_bytes: int, key_bytes: int, page_size: int) -> int:
    """Return an upper bound on the pages of a tree.

    `items_bytes` is the total size of its keys, values and elements. `key_bytes` is the longest key, which must be much
    shorter than a page.
    """
    leaves = max_leaf_pages(items_bytes, page_size)
    # Allow for the children that a full branch leaves for the next one, and for the higher levels.
    children = (page_size - HEADER_BYTES) // (ELEMENT_BYTES + key_bytes) - _KEPT_BACK - _MIN_CHILDREN - 1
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
        run = Run(self._items)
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
        run = Run(self._items)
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
        run = Run(self._items)
        is_small = HEADER_BYTES + run.ends[-1] <= self._writer.page_size // 4
        if is_small and not self._branches and not self._buckets:
            header = pages.PAGE_HEADER.pack(0, pages.LEAF, len(self._items), 0)
            return b"".join((pages.BUCKET_HEADER.pack(0, 0), header, *run.parts(0, len(self._items), self._buckets)))
        return pages.BUCKET_HEADER.pack(self.root_page(), 0)

    def _write_leaf(self, run: Run, begin: int, end: int) -> int:
        size = run.ends[end] - run.ends[begin]
        return self._writer.write_page(pages.LEAF, end - begin, run.parts(begin, end, self._buckets), size)

    def _push(self, level: int, key: bytes, page: int) -> None:
        """Add a written page of `level` (0 for leaves) to the branch above, and write that branch if it is full."""
        if level == len(self._branches):
            self._branches.append(_Branch(key))
        branch = self._branches[level]
        branch.add(key, page)
        ready = len(branch.children) - _KEPT_BACK - 1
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
