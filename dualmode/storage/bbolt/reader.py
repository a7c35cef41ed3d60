"""Read the buckets of an untrusted bbolt file.

Everything is validated before use: page IDs are within the file and match the page headers, elements are contiguous and
within their page, keys ascend within the bounds set by the parent branch, no traversal visits a page twice, and depth
is limited. A violation raises `StorageError` with the page ID, and no traversal takes more than linear time.

The file is given as bytes or as a memory map. Pages are read in place; keys and values are copied.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from dualmode.errors import StorageError
from dualmode.storage.bbolt import pages
from dualmode.storage.bbolt.leaf_reader import Data, Element, LeafLocation, read_leaf
from dualmode.storage.bbolt.pages import ELEMENT_BYTES, HEADER_BYTES, Meta

#: The maximum depth of a tree. With two children per branch, it allows more leaves than a file can have pages.
BBOLT_TREE_DEPTH: Final = 64


class BboltFile:
    """A bbolt database. Creating one raises `StorageError` if it has no valid meta page or is truncated."""

    def __init__(self, data: Data, size: int | None = None) -> None:
        """Read the meta pages. `size` is the database's length in bytes if other data, such as a hash, follows it."""
        self.data = data
        self.size = len(data) if size is None else size
        self.meta = find_meta(data[: min(self.size, _META_SEARCH_BYTES)])
        page_size, high_water = self.meta.page_size, self.meta.high_water
        if high_water * page_size > self.size:
            raise StorageError(
                f"the file is truncated: it has {self.size} bytes, but its meta page declares {high_water} pages "
                f"of {page_size} bytes"
            )

    def buckets(self) -> list[bytes]:
        """Return the names of the top-level buckets in order."""
        return [key for flags, key, _, _ in self._elements(self.leaves(self.meta.root)) if flags & pages.IS_BUCKET]

    def items(self, *path: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Lazily yield the (key, value) pairs of the bucket at `path` in key order.

        Nested buckets are skipped. A missing bucket has no items.
        """
        for location in self.leaf_locations(*path):
            yield from read_leaf(self.data, location).items()

    def leaf_locations(self, *path: bytes) -> Iterator[LeafLocation]:
        """Return the locations of the leaves of the bucket at `path` in key order, for `read_leaf`."""
        location = self.find_bucket(path)
        return iter(()) if location is None else self.bucket_leaves(*location)

    def find_bucket(self, path: tuple[bytes, ...]) -> tuple[int, int] | None:
        """Return the (offset, size) of the value of the bucket at `path`, or None if it does not exist."""
        walk = self._elements(self.leaves(self.meta.root))
        location: tuple[int, int] | None = None
        for name in path:
            location = next(
                ((start, length) for flags, key, start, length in walk if key == name and flags & pages.IS_BUCKET), None
            )
            if location is None:
                return None
            walk = self.walk_bucket(*location)
        return location

    def walk_bucket(self, start: int, length: int) -> Iterator[Element]:
        """Return the elements of the bucket whose value is at offset `start`."""
        return self._elements(self.bucket_leaves(start, length))

    def bucket_leaves(self, start: int, length: int, seen: bytearray | None = None) -> Iterator[LeafLocation]:
        """Return the leaves of the bucket whose value is at offset `start`, in key order.

        `seen` has one byte per page and records the pages visited.
        """
        root, inline = self.bucket_root(start, length)
        return self.leaves(root, seen) if inline is None else self._inline_leaf(inline, start + length)

    def _elements(self, locations: Iterator[LeafLocation]) -> Iterator[Element]:
        for location in locations:
            yield from read_leaf(self.data, location).elements()

    def bucket_root(self, start: int, length: int) -> tuple[int, int | None]:
        """Return (root page, None) for a bucket value, or (0, offset of its page) if the bucket is inline."""
        page = start // self.meta.page_size
        if length < pages.BUCKET_HEADER.size:
            raise StorageError(f"page {page}: a bucket of only {length} bytes")
        root, _ = pages.BUCKET_HEADER.unpack(self.data[start : start + pages.BUCKET_HEADER.size])
        if root:
            return root, None
        if length < pages.BUCKET_HEADER.size + HEADER_BYTES:
            raise StorageError(f"page {page}: an inline bucket of only {length} bytes")
        return 0, start + pages.BUCKET_HEADER.size

    def leaves(self, root: int, seen: bytearray | None = None) -> Iterator[LeafLocation]:
        """Yield the leaves of the tree at page `root` in key order, recording visited pages in `seen`."""
        if seen is None:
            seen = bytearray(self.meta.high_water)
        # The pages still to visit: page ID, depth, and the lower and upper bounds of its keys.
        stack: list[tuple[int, int, bytes, bytes | None]] = [(root, 0, b"", None)]
        while stack:
            page, depth, low, high = stack.pop()
            flags, count, begin, end = self.open_page(page, seen)
            if flags == pages.LEAF:
                if count:
                    yield LeafLocation(page, count, begin, end, low, high)
                elif page != root:
                    raise StorageError(f"page {page}: an empty leaf below a branch")
            elif flags == pages.BRANCH:
                if depth == BBOLT_TREE_DEPTH:
                    raise StorageError(f"page {page}: the tree is deeper than {depth} branches")
                children = self._children(page, count, begin, end, low, high)
                bounds = [key for key, _ in children[1:]]
                highs = [*bounds, high]
                stack += [(child, depth + 1, key, upper) for (key, child), upper in zip(children, highs, strict=True)][
                    ::-1
                ]
            else:
                raise StorageError(f"page {page}: flags {flags:#x} where a branch or leaf was expected")

    def open_page(self, page: int, seen: bytearray) -> tuple[int, int, int, int]:
        """Validate a page and mark it and its overflow as seen. Return (flags, count, offset of elements, end)."""
        page_size, high_water = self.meta.page_size, self.meta.high_water
        if not 2 <= page < high_water:
            raise StorageError(f"page {page}: out of bounds, the file has {high_water} pages")
        begin = page * page_size
        number, flags, count, overflow = pages.PAGE_HEADER.unpack(self.data[begin : begin + HEADER_BYTES])
        if number != page:
            raise StorageError(f"page {page}: its header has page ID {number}")
        if overflow >= high_water - page:
            raise StorageError(f"page {page}: {overflow} overflow pages extend past the end of the file")
        for page_id in range(page, page + overflow + 1):
            if seen[page_id]:
                raise StorageError(f"page {page_id}: multiple references")
            seen[page_id] = 1
        end = begin + (overflow + 1) * page_size
        if flags in (pages.LEAF, pages.BRANCH) and begin + HEADER_BYTES + count * ELEMENT_BYTES > end:
            raise StorageError(f"page {page}: {count} elements exceed the page size")
        return flags, count, begin + HEADER_BYTES, end

    def _inline_leaf(self, begin: int, end: int) -> Iterator[LeafLocation]:
        number, flags, count, overflow = pages.PAGE_HEADER.unpack(self.data[begin : begin + HEADER_BYTES])
        page = begin // self.meta.page_size
        first = begin + HEADER_BYTES
        if number or flags != pages.LEAF or overflow or first + count * ELEMENT_BYTES > end:
            raise StorageError(f"page {page}: an inline bucket is not a leaf page")
        location = LeafLocation(page, count, first, end, b"", None)
        left_bytes = end - (read_leaf(self.data, location).end if count else first)
        if left_bytes:
            raise StorageError(f"page {page}: an inline bucket has {left_bytes} trailing bytes")
        if count:
            yield location

    def _children(
        self, page: int, count: int, begin: int, end: int, low: bytes, high: bytes | None
    ) -> list[tuple[bytes, int]]:
        data = self.data
        element = begin
        data_begin = expected = begin + count * ELEMENT_BYTES
        children: list[tuple[bytes, int]] = []
        for offset, key_bytes, child in pages.BRANCH_ELEMENT.iter_unpack(data[begin:data_begin]):
            start = element + offset
            if start != expected or start + key_bytes > end or not key_bytes:
                raise StorageError(f"page {page}: element {(element - begin) // 16} has an invalid offset or size")
            key = data[start : start + key_bytes]
            if (children and key <= children[-1][0]) or key < low or (high is not None and key >= high):
                raise StorageError(f"page {page}: key {(element - begin) // 16} is out of order")
            children.append((key, child))
            expected = start + key_bytes
            element += ELEMENT_BYTES
        if not children:
            raise StorageError(f"page {page}: an empty branch")
        return children


#: Enough to include meta page 1 at the largest page size.
_META_SEARCH_BYTES = pages.PAGE_SIZES[-1] + 128


def find_meta(head: bytes) -> Meta:
    """Return the valid meta page with the higher transaction ID, given the first bytes of a file.

    If page 0 is damaged the page size is unknown, so page 1 is searched for at every page size.
    """
    found: list[Meta] = []
    problem: StorageError | None = None
    try:
        found.append(pages.decode_meta(head[:128], 0))
    except StorageError as error:
        problem = error
    for page_size in [found[0].page_size] if found else pages.PAGE_SIZES:
        try:
            meta = pages.decode_meta(head[page_size : page_size + 128], 1)
        except StorageError:
            continue
        if meta.page_size == page_size:
            found.append(meta)
            break
    if not found:
        assert problem is not None, "page 0 was either decoded or rejected"
        raise StorageError(f"invalid database: {problem}")
    return max(found, key=lambda meta: meta.transaction)
