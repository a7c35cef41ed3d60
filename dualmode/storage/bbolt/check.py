"""Verify the structure of a bbolt file: the checks of bbolt's own `Check`, plus the bounds of every element.

Every page below the high-water mark must be a meta page, the freelist, a free page, or reachable from exactly one
bucket. etcd writes no freelist; in such a file, unreachable pages are free.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from typing import Final

from dualmode.errors import StorageError
from dualmode.storage.bbolt import pages
from dualmode.storage.bbolt.leaf_reader import LeafLocation, read_leaf
from dualmode.storage.bbolt.reader import BboltFile

#: The maximum nesting of buckets. etcd does not nest them.
BBOLT_BUCKET_DEPTH: Final = 64

_IN_USE, _FREE = 1, 2
#: Elements between two progress reports.
_PROGRESS_ELEMENTS: Final = 4096


def check(file: BboltFile, progress: Callable[[int], None] = lambda elements: None) -> int:
    """Verify the whole file, and return the bytes in use. Raises `StorageError` for the first invalid page.

    `progress` is called periodically with the number of elements checked so far.
    """
    seen = bytearray(file.meta.high_water)
    seen[0] = seen[1] = _IN_USE
    if file.meta.freelist != pages.NO_FREELIST:
        _take_freelist(file, seen)
    _check_buckets(file, seen, progress)
    if file.meta.freelist != pages.NO_FREELIST:
        unreached = seen.find(0)
        if unreached >= 0:
            raise StorageError(f"page {unreached}: unreachable unfreed")
    return seen.count(_IN_USE) * file.meta.page_size


def _check_buckets(file: BboltFile, seen: bytearray, progress: Callable[[int], None]) -> None:
    count = 0

    def buckets_in(leaves: Iterator[LeafLocation], is_top: bool = False) -> Iterator[tuple[int, int]]:
        """Check `leaves` and yield the (offset, size) of each bucket value in them."""
        nonlocal count
        for location in leaves:
            leaf = read_leaf(file.data, location)
            if count // _PROGRESS_ELEMENTS != (count := count + location.element_count) // _PROGRESS_ELEMENTS:
                progress(count)
            if is_top and not all(leaf.flags):
                raise StorageError(f"page {location.page}: a top-level item is not a bucket")
            if pages.IS_BUCKET in leaf.flags:
                yield from [(start, length) for flags, _, start, length in leaf.elements() if flags]

    # A stack of bucket traversals, innermost last. It replaces recursion, and its depth is limited.
    walks = [buckets_in(file.leaves(file.meta.root, seen), is_top=True)]
    while walks:
        bucket = next(walks[-1], None)
        if bucket is None:
            walks.pop()
            continue
        if len(walks) > BBOLT_BUCKET_DEPTH:
            raise StorageError(f"page {bucket[0] // file.meta.page_size}: buckets are nested too deeply")
        walks.append(buckets_in(file.bucket_leaves(*bucket, seen)))


def _take_freelist(file: BboltFile, seen: bytearray) -> None:
    """Mark the freelist page and all free pages, so that a tree that references one of them is detected."""
    page = file.meta.freelist
    flags, count, begin, end = file.open_page(page, seen)
    if flags != pages.FREELIST:
        raise StorageError(f"page {page}: flags {flags:#x} where the freelist was expected")
    if count == 0xFFFF:  # The count does not fit the header, so it precedes the list.
        (count,) = struct.unpack("<Q", file.data[begin : begin + 8])
        begin += 8
    if count > (end - begin) // 8:
        raise StorageError(f"page {page}: {count} free pages exceed the page size")
    for (free,) in struct.iter_unpack("<Q", file.data[begin : begin + 8 * count]):
        if not 2 <= free < file.meta.high_water:
            raise StorageError(f"page {free}: out of bounds, the file has {file.meta.high_water} pages")
        if seen[free]:
            raise StorageError(
                f"page {free}: already freed" if seen[free] == _FREE else f"page {free}: reachable freed"
            )
        seen[free] = _FREE
