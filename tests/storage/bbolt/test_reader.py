"""Damaged and malicious bbolt files are refused with an error that names the page."""

from __future__ import annotations

import random
import struct
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dualmode.errors import StorageError
from dualmode.storage.bbolt import pages
from dualmode.storage.bbolt.reader import BboltFile
from tests.storage.bbolt.trees import Tree, checked, read, written

PAGE = 512
TREE: Tree = {
    b"auth": {b"authRevision": b"12345678"},
    b"key": {struct.pack(">Q", number): b"value %d" % number for number in range(80)},
    b"nested": {b"inner": {b"a": b"b"}, b"large": {b"c": b"d" * 800}, b"plain": b"e"},
}


def tree_or_error(data: bytes) -> Tree | str:
    try:
        return checked(data)
    except StorageError as error:
        return str(error)


@pytest.mark.slow
def test_every_flipped_byte_is_refused_or_harmless() -> None:
    """A flip is harmless if it changes a key or value, drops a page's last items, or invalidates one meta page.

    bbolt has no checksum over keys, values or item counts; the snapshot's hash covers those.
    """
    data = written(TREE, PAGE, with_freelist=True)
    rng = random.Random(1)
    refused = 0
    for offset in range(len(data)):
        damaged = bytearray(data)
        damaged[offset] ^= rng.choice((0x01, 0xFF, rng.randrange(1, 256)))
        found = tree_or_error(bytes(damaged))
        if isinstance(found, str):
            refused += 1
            assert "page " in found
        else:
            assert count(TREE) - 20 < count(found) <= count(TREE)
    assert refused > 250


def count(tree: Tree) -> int:
    return sum(count(value) + 1 if isinstance(value, dict) else 1 for value in tree.values())


@pytest.mark.slow
@given(st.data())
@settings(max_examples=200, deadline=None)
def test_overwritten_bytes_yield_a_tree_or_a_storage_error(data: st.DataObject) -> None:
    """The test passes if parsing raises nothing but StorageError, which `tree_or_error` catches."""
    file = bytearray(written(TREE, PAGE))
    for _ in range(data.draw(st.integers(1, 4))):
        start = data.draw(st.integers(2 * PAGE, len(file) - 1))
        chunk = data.draw(st.binary(min_size=1, max_size=24))
        file[start : start + len(chunk)] = chunk
    tree_or_error(bytes(file))


def test_a_file_truncated_anywhere_is_refused() -> None:
    data = written(TREE, PAGE)
    for size in range(0, len(data), 7):
        with pytest.raises(StorageError, match=r"invalid database|is truncated"):
            BboltFile(data[:size])


@pytest.mark.parametrize("page_size", pages.PAGE_SIZES)
def test_the_second_meta_page_is_used_when_the_first_is_damaged(page_size: int) -> None:
    data = bytearray(written(TREE, page_size))
    data[20] ^= 1
    assert checked(bytes(data)) == TREE
    data[page_size + 20] ^= 1
    with pytest.raises(StorageError, match="invalid database: page 0"):
        BboltFile(bytes(data))


def first_page_with(data: bytes, flags: int) -> int:
    file = BboltFile(data)
    for page in range(2, file.meta.high_water):
        number, found, *_ = pages.PAGE_HEADER.unpack_from(data, page * PAGE)
        if (number, found) == (page, flags):
            return page
    raise AssertionError("no such page")


def test_a_branch_cycle_is_detected() -> None:
    """The first child pointer of a branch page, after the 16-byte header, is set to that page itself."""
    data = bytearray(written(TREE, PAGE))
    branch = first_page_with(bytes(data), pages.BRANCH)
    struct.pack_into("<Q", data, branch * PAGE + 16 + 8, branch)
    with pytest.raises(StorageError, match=f"page {branch}: multiple references"):
        checked(bytes(data))


def test_a_page_shared_by_two_buckets_is_detected() -> None:
    """The buckets have the root pages 2 and 3. The second bucket's header is changed to point to page 2."""
    data = bytearray(written({b"a": {b"k": b"v" * 300}, b"b": {b"k": b"v" * 300}}, PAGE))
    assert sorted(checked(bytes(data))) == [b"a", b"b"]
    root = BboltFile(bytes(data)).meta.root
    first = data.find(struct.pack("<QQ", 2, 0), root * PAGE)
    second = data.find(struct.pack("<QQ", 3, 0), root * PAGE)
    assert min(first, second) > 0
    struct.pack_into("<Q", data, second, 2)
    with pytest.raises(StorageError, match="page 2: multiple references"):
        checked(bytes(data))


@pytest.mark.parametrize(
    ("offset", "replacement", "message"),
    [
        (0, struct.pack("<Q", 99), "its header has page ID 99"),
        (8, struct.pack("<H", 7), "flags 0x7"),
        (8, struct.pack("<H", pages.META), "flags 0x4"),
        (10, struct.pack("<H", 0xFFFF), "65535 elements exceed"),
        (12, struct.pack("<I", 0xFFFFFFFF), "extend past the end"),
        (16, struct.pack("<I", 2), "element 0 has flags 0x2"),
        (20, struct.pack("<I", 0xFFFFFFFF), "element 0 has an invalid offset"),
        (20, struct.pack("<I", 0), "element 0 has an invalid offset"),
        (24, struct.pack("<I", 0), "element 0 has an invalid offset"),
        (24, struct.pack("<I", 0xFFFFFFFF), "element 0 has an invalid offset"),
        (28, struct.pack("<I", 0xFFFFFFFF), "element 0 has an invalid offset"),
        (36, struct.pack("<II", 16 * 5, 1), "out of order|invalid offset"),
    ],
)
def test_each_leaf_field_is_bounds_checked(offset: int, replacement: bytes, message: str) -> None:
    """Page 2 is a leaf. Its header has the ID (offset 0), flags (8), element count (10) and overflow (12).

    Element 0 has flags (16), position (20), key size (24) and value size (28); element 1 starts at 32.
    """
    data = bytearray(written({b"key": {b"%03d" % n: b"v" * 40 for n in range(5)}}, PAGE))
    data[2 * PAGE + offset : 2 * PAGE + offset + len(replacement)] = replacement
    with pytest.raises(StorageError, match=f"page 2: .*({message})"):
        checked(bytes(data))


def test_child_keys_must_be_within_the_range_of_their_branch() -> None:
    data = bytearray(written({b"key": {b"%03d" % n: b"v" * 40 for n in range(30)}}, PAGE))
    after_another_value = data.find(b"v%03d" % 0, 0)
    assert after_another_value < 0  # key 000 is the first of its leaf
    offset = data.find(b"000" + b"v" * 40)
    data[offset : offset + 3] = b"\xff\xff\xff"
    with pytest.raises(StorageError, match=r"page 2: key [01] is out of order"):
        checked(bytes(data))


def test_unreachable_pages_count_as_free_only_without_a_freelist() -> None:
    """The file is extended by one page that nothing refers to. `high_water` is the page count."""
    for with_freelist in (False, True):
        data = bytearray(written(TREE, PAGE, with_freelist))
        meta = BboltFile(bytes(data)).meta
        wider = pages.Meta(PAGE, meta.root, meta.freelist, meta.high_water + 1, meta.transaction)
        data[:PAGE] = wider.encode(0)
        data += bytes(PAGE)
        if with_freelist:
            with pytest.raises(StorageError, match=f"page {meta.high_water}: unreachable unfreed"):
                checked(bytes(data))
        else:
            assert checked(bytes(data)) == TREE


def freelist(data: bytes, ids: list[int], count: int | None = None) -> bytes:
    changed = bytearray(data)
    body = struct.pack(f"<{len(ids)}Q", *ids)
    header = pages.PAGE_HEADER.pack(2, pages.FREELIST, len(ids) if count is None else count, 0)
    changed[2 * PAGE : 2 * PAGE + len(header) + len(body)] = header + body
    return bytes(changed)


def test_the_freelist_is_checked_against_the_tree() -> None:
    """`freelist` replaces the IDs, and optionally the count, in the freelist at page 2. Page 3 is in use."""
    data = written(TREE, PAGE, with_freelist=True)
    for ids, message in (
        ([3], "page 3: multiple references"),
        ([2], "page 2: reachable freed"),
        ([99], "page 99: out of bounds"),
        ([1], "page 1: out of bounds"),
    ):
        with pytest.raises(StorageError, match=message):
            checked(freelist(data, ids))
    with pytest.raises(StorageError, match="page 2: 65534 free pages exceed"):
        checked(freelist(data, [], 0xFFFE))
    # A count of 0xFFFF means that the real count precedes the list.
    assert checked(freelist(data, [0], 0xFFFF)) == TREE
    meta = BboltFile(data).meta
    longer = pages.Meta(PAGE, meta.root, 2, meta.high_water + 1, meta.transaction).encode(0) + data[PAGE:] + bytes(PAGE)
    assert checked(freelist(longer, [meta.high_water])) == TREE
    with pytest.raises(StorageError, match=f"page {meta.high_water}: already freed"):
        checked(freelist(longer, [meta.high_water, meta.high_water]))


def test_excessively_nested_buckets_are_refused() -> None:
    tree: Tree = {}
    for _ in range(70):
        tree = {b"b": tree}
    with pytest.raises(StorageError, match="buckets are nested too deeply"):
        checked(written(tree))


def test_a_non_bbolt_file_is_reported_as_such(tmp_path: Path) -> None:
    with pytest.raises(StorageError, match="invalid database: page 0: not a bbolt file"):
        BboltFile(b"no database at all" * 1000)
    with pytest.raises(StorageError, match="invalid database: page 0: the file ends"):
        BboltFile(b"")


def test_a_missing_bucket_has_no_items() -> None:
    data = written(TREE, PAGE)
    assert list(BboltFile(data).items(b"nothing")) == []
    assert list(BboltFile(data).items(b"nested", b"inner")) == [(b"a", b"b")]
    assert read(data) == TREE


def branch_page(page: int, children: list[tuple[bytes, int]]) -> bytes:
    body = b""
    for number, (key, child) in enumerate(children):
        offset = 16 * (len(children) - number) + sum(len(one) for one, _ in children[:number])
        body += pages.BRANCH_ELEMENT.pack(offset, len(key), child)
    body += b"".join(key for key, _ in children)
    return (pages.PAGE_HEADER.pack(page, pages.BRANCH, len(children), 0) + body).ljust(PAGE, b"\0")


def leaf_page(page: int, items: list[tuple[bytes, bytes]], flags: int = 0) -> bytes:
    body = b""
    for number, (key, value) in enumerate(items):
        offset = 16 * (len(items) - number) + sum(len(one) + len(other) for one, other in items[:number])
        body += pages.LEAF_ELEMENT.pack(flags, offset, len(key), len(value))
    body += b"".join(key + value for key, value in items)
    return (pages.PAGE_HEADER.pack(page, pages.LEAF, len(items), 0) + body).ljust(PAGE, b"\0")


def file_with_pages(*bodies: bytes) -> bytes:
    """Build a file with these pages from page 2 onwards; the first is the root of bucket `b`."""
    root = 2 + len(bodies)
    top = leaf_page(root, [(b"b", struct.pack("<QQ", 2, 0))], pages.IS_BUCKET)
    metas = [
        pages.Meta(PAGE, root, pages.NO_FREELIST, root + 1, transaction).encode(number)
        for number, transaction in ((0, 2), (1, 1))
    ]
    return b"".join((*metas, *bodies, top))


def test_a_branch_page_with_two_leaves_is_read_as_one_bucket() -> None:
    """The helpers take a page ID and its items. `file_with_pages` makes page 2 the root of bucket "b"."""
    leaves = [leaf_page(3, [(b"a", b"1"), (b"b", b"2")]), leaf_page(4, [(b"c", b"3")])]
    assert checked(file_with_pages(branch_page(2, [(b"a", 3), (b"c", 4)]), *leaves)) == {
        b"b": {b"a": b"1", b"b": b"2", b"c": b"3"}
    }


@pytest.mark.parametrize(
    ("bodies", "message"),
    [
        ([branch_page(2, [])], "page 2: an empty branch"),
        ([branch_page(2, [(b"a", 3)]), leaf_page(3, [])], "page 3: an empty leaf below a branch"),
        ([branch_page(2, [(b"a", 3), (b"a", 4)])], "page 2: key 1 is out of order"),
        ([branch_page(2, [(b"b", 3), (b"a", 4)])], "page 2: key 1 is out of order"),
        ([branch_page(2, [(b"", 3)])], "page 2: element 0 has an invalid offset or size"),
        ([branch_page(2, [(b"b", 3)]), leaf_page(3, [(b"a", b"")])], "page 3: key 0 is out of order"),
        (
            [branch_page(2, [(b"a", 3), (b"c", 4)]), leaf_page(3, [(b"d", b"")]), leaf_page(4, [(b"c", b"")])],
            "page 3: key 0 is out of order",
        ),
        ([branch_page(2, [(b"a", 3)]), branch_page(3, [(b"A", 4)])], "page 3: key 0 is out of order"),
        ([branch_page(2, [(b"a", 0)])], "page 0: out of bounds"),
        ([branch_page(2, [(b"a", 1 << 40)])], "page 1099511627776: out of bounds"),
        ([leaf_page(2, [(b"", b"")])], "page 2: element 0 has an invalid offset or size"),
        (
            [branch_page(page, [(b"a", page + 1)]) for page in range(2, 70)] + [leaf_page(70, [(b"a", b"")])],
            "page 66: the tree is deeper than 64 branches",
        ),
    ],
)
def test_malformed_trees_are_refused(bodies: list[bytes], message: str) -> None:
    """The helpers take a page ID and its items: (key, child page) in a branch, and (key, value) in a leaf."""
    with pytest.raises(StorageError, match=message):
        checked(file_with_pages(*bodies))


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (b"", "a bucket of only 0 bytes"),
        (bytes(15), "a bucket of only 15 bytes"),
        (bytes(16), "an inline bucket of only 16 bytes"),
        (bytes(32), "an inline bucket is not a leaf page"),
        (bytes(16) + pages.PAGE_HEADER.pack(0, pages.LEAF, 1, 0), "an inline bucket is not a leaf page"),
        (bytes(16) + pages.PAGE_HEADER.pack(1, pages.LEAF, 0, 0), "an inline bucket is not a leaf page"),
        (bytes(16) + pages.PAGE_HEADER.pack(0, pages.LEAF, 0, 1), "an inline bucket is not a leaf page"),
        (bytes(16) + pages.PAGE_HEADER.pack(0, pages.LEAF, 0, 0) + b"x", "an inline bucket has 1 trailing bytes"),
    ],
)
def test_malformed_bucket_values_are_refused(value: bytes, message: str) -> None:
    """A bucket's value is a 16-byte header. If its root page is 0, an inline leaf page follows.

    PAGE_HEADER packs (page ID, flags, element count, overflow).
    """
    top = leaf_page(2, [(b"b", value)], pages.IS_BUCKET)
    metas = [pages.Meta(PAGE, 2, pages.NO_FREELIST, 3, 2 - number).encode(number) for number in (0, 1)]
    with pytest.raises(StorageError, match=f"page 2: {message}"):
        checked(b"".join((*metas, top)))


def test_the_top_level_holds_buckets_only() -> None:
    metas = [pages.Meta(PAGE, 2, pages.NO_FREELIST, 3, 2 - number).encode(number) for number in (0, 1)]
    with pytest.raises(StorageError, match="page 2: a top-level item is not a bucket"):
        checked(b"".join((*metas, leaf_page(2, [(b"k", b"v")]))))


def test_a_meta_page_with_an_unsupported_format_or_page_size_is_refused() -> None:
    """One field after the 16-byte page header is changed, and the checksum at offset 56 is recomputed."""
    data = bytearray(written({}))
    for offset, number, message in ((4, 3, "bbolt format 3, this program reads 2"), (8, 1000, "page size of 1000")):
        changed = bytearray(data)
        struct.pack_into("<I", changed, 16 + offset, number)
        struct.pack_into("<Q", changed, 16 + 56, pages.fnv1a(bytes(changed[16 : 16 + 56])))
        with pytest.raises(StorageError, match=f"page 0: .*{message}"):
            pages.decode_meta(bytes(changed[:128]), 0)


def test_the_hash_of_a_meta_page_is_fnv1a() -> None:
    assert [pages.fnv1a(text) for text in (b"", b"a", b"foobar")] == [
        0xCBF29CE484222325,
        0xAF63DC4C8601EC8C,
        0x85944171F73967E8,
    ]
