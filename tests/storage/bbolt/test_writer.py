"""The reader reads back trees of any shape from the writer, and bbolt's invariants hold."""

from __future__ import annotations

import io
import struct

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dualmode.storage.bbolt import pages
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.bbolt.tree import MAX_KEY_BYTES
from dualmode.storage.bbolt.writer import MiscountError, Writer, max_pages
from tests.storage.bbolt.trees import Tree, checked, written

KEYS = st.binary(min_size=1, max_size=40) | st.integers(1, 700).map(lambda size: b"k" * size)
VALUES = st.binary(max_size=60) | st.integers(0, 5000).map(lambda size: b"v" * size)
BUCKETS = st.recursive(
    st.dictionaries(KEYS, VALUES, max_size=60),
    lambda inner: st.dictionaries(KEYS, VALUES | inner, max_size=8),
    max_leaves=6,
)


@pytest.mark.slow
@given(st.dictionaries(KEYS, BUCKETS, max_size=8), st.sampled_from(pages.PAGE_SIZES[:5]), st.booleans())
@settings(max_examples=60, deadline=None)
def test_any_tree_round_trips(tree: Tree, page_size: int, with_freelist: bool) -> None:
    assert checked(written(tree, page_size, with_freelist)) == tree


@pytest.mark.slow
@given(st.dictionaries(KEYS, BUCKETS, max_size=8), st.integers(20, 50))
@settings(max_examples=60, deadline=None)
def test_a_file_with_a_preset_page_count_has_that_size_and_round_trips(tree: Tree, spare_pages: int) -> None:
    needed = len(written(tree)) // 4096
    data = written(tree, page_count=needed + spare_pages)
    assert len(data) == (needed + spare_pages) * 4096
    assert checked(data) == tree


SIZES = st.integers(0, 200) | st.integers(900, 1200) | st.integers(0, 20_000) | st.sampled_from([4047, 4048, 1 << 20])


@pytest.mark.slow
@given(st.lists(st.tuples(SIZES, st.integers(1, 400)), max_size=6))
@settings(max_examples=100, deadline=None)
def test_the_page_estimate_is_a_tight_upper_bound(sizes: list[tuple[int, int]]) -> None:
    """The estimate is never too low, and not much higher than the items need."""
    file = NullFile()
    writer = Writer(file)
    items_bytes = number = 0
    with writer.bucket(b"key") as bucket:
        for size, count in sizes:
            count = min(count, 1 + (4 << 20) // (size + 1))
            value = bytes(size)
            bucket.put_all([(b"%018d" % one, value) for one in range(number, number + count)])
            number += count
            items_bytes += count * (size + 18 + 16)
    writer.finish()
    estimate = max_pages(items_bytes, 18)
    assert writer.page_count <= estimate - 8  # the top-level root has its own page
    assert estimate <= items_bytes / 4096 * 1.03 + 25


class NullFile:
    def write(self, data: bytes) -> None: ...

    def seek(self, offset: int) -> None: ...


def test_an_undersized_file_reports_how_many_pages_are_missing() -> None:
    """`missing_pages` writes the tree into a file with a fixed page count, and returns the reported shortfall."""
    tree: Tree = {b"key": {b"%03d" % number: bytes(5000) for number in range(30)}}
    needed = next(count for count in range(40, 100) if not missing_pages(tree, count))
    assert missing_pages(tree, 30) == needed - 30
    assert checked(written(tree, page_count=needed)) == tree


def missing_pages(tree: Tree, page_count: int) -> int:
    try:
        written(tree, page_count=page_count)
    except MiscountError as error:
        return error.pages
    return 0


def branch_counts(data: bytes) -> list[int]:
    """Return the number of children of each branch page."""
    file = BboltFile(data)
    found = []
    page = 2
    while page < file.meta.high_water:
        _, flags, count, overflow = pages.PAGE_HEADER.unpack_from(data, page * file.meta.page_size)
        if flags == pages.BRANCH:
            found.append(count)
        page += overflow + 1
    return found


@pytest.mark.parametrize("count", [0, 1, 2, 3, 17, 29, 30, 31, 32, 33, 100, 700, 5000])
def test_every_branch_has_at_least_two_children(count: int) -> None:
    """bbolt panics when the only child of a branch loses its last key."""
    tree: Tree = {b"key": {struct.pack(">Q", number): b"x" * 13 for number in range(count)}}
    data = written(tree, 512)
    assert checked(data) == tree
    assert all(children >= 2 for children in branch_counts(data))


def test_long_keys_still_leave_two_children_in_each_branch() -> None:
    tree: Tree = {b"key": {struct.pack(">Q", number) + b"k" * 2000: b"" for number in range(40)}}
    data = written(tree, 512)
    assert checked(data) == tree
    assert all(children >= 2 for children in branch_counts(data))
    assert len(branch_counts(data)) > 10


def test_a_small_bucket_is_inlined_and_an_empty_top_level_is_one_leaf() -> None:
    """`high_water` is the page count: two meta pages, the root, and one more for a bucket that is not inlined."""
    assert BboltFile(written({b"a": {}, b"b": {b"k": b"v" * 900}})).meta.high_water == 3
    assert BboltFile(written({b"a": {}, b"b": {b"k": b"v" * 1000}})).meta.high_water == 4
    assert checked(written({})) == {}


def test_a_freelist_takes_a_page() -> None:
    """After the two meta pages come the freelist and the root. `high_water` is the page count."""
    meta = BboltFile(written({}, with_freelist=True)).meta
    assert (meta.freelist, meta.root, meta.high_water) == (2, 3, 4)


def test_both_meta_pages_describe_the_same_tree() -> None:
    data = written({b"a": {b"k": b"v"}})
    first, second = pages.decode_meta(data[:128], 0), pages.decode_meta(data[4096:4224], 1)
    assert (first.root, first.high_water) == (second.root, second.high_water)
    assert first.transaction == second.transaction + 1
    assert first.transaction % 2 == 0


@pytest.mark.parametrize(
    "items", [[(b"b", b""), (b"a", b"")], [(b"a", b""), (b"a", b"")], [(b"", b"")], [(b"k" * (MAX_KEY_BYTES + 1), b"")]]
)
def test_unordered_or_out_of_bounds_keys_fail_an_assertion(items: list[tuple[bytes, bytes]]) -> None:
    bucket = Writer(io.BytesIO()).bucket(b"b")
    for item in items[:-1]:
        bucket.put(*item)
    with pytest.raises(AssertionError):
        bucket.put(*items[-1])
