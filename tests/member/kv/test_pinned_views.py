"""Later pages of a list are read from the view that its first page pinned."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
import trio
import trio.testing

from dualmode.api import etcdserverpb as pb
from dualmode.member.kv.pinned_views import MAX_PINNED_VIEWS, PAGE_KEYS, PINNED_VIEW_SECONDS, PinnedViews
from dualmode.storage.backend import Backend
from dualmode.storage.layout import LARGE_RECORD_BYTES
from dualmode.storage.mvcc.store import Store
from tests.member.harness import running_member, submit


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    """300 keys, of which one has a large value."""
    backend = Backend.open(tmp_path / "store")
    store = Store(backend)
    write(store, *[(b"%03d" % number, b"first") for number in range(300)], (b"150", b"large" * 10_000))
    yield store
    backend.close()


def write(store: Store, *puts: tuple[bytes, bytes]) -> None:
    store.begin_batch()
    store.begin_transaction()
    for put in puts:
        store.put(*put)
    store.commit_transaction()
    store.end_batch(store.applied_index + 1, 1)


def test_later_pages_use_the_revision_of_the_first_page(store: Store) -> None:
    """`begin` pins a view: a snapshot of the current revision, from which the later pages of a list are read.

    `read(low, high, limit, revision)` returns None if that revision is not pinned.
    """
    views = PinnedViews(store)
    revision, original = store.revision, store.select(b"0", b"9")
    views.begin(PAGE_KEYS)
    write(store, *[(b"%03d" % number, b"second") for number in range(0, 400, 3)])
    assert views.read(b"100", None, 150, revision) == original[100:250]
    assert views.read(b"2", b"222", 101, revision) == original[200:222]
    assert views.read(b"2", None, 101, revision - 1) is None
    views.close()


def test_a_range_with_a_small_limit_pins_no_view(store: Store) -> None:
    """A view is a store snapshot kept for the later pages of a list.

    A limit below PAGE_KEYS is not taken for a list.
    """
    views = PinnedViews(store)
    views.begin(PAGE_KEYS - 1)
    assert views.read(b"2", None, 101, store.revision) is None  # low, high, limit, revision; None: no view


def test_an_oversized_read_is_not_served_from_a_pinned_view(store: Store) -> None:
    """A pinned view is a store snapshot kept for paging. Key "150" has a 50 kB value, so a page with it is declined."""
    views = PinnedViews(store, most_bytes=40_000)
    views.begin(PAGE_KEYS)
    assert views.read(b"149", None, 5, store.revision) is None  # low, high, limit, revision
    assert len(views.read(b"151", None, 5, store.revision) or []) == 5
    views.close()


def test_a_page_is_not_cut_short_by_references_that_are_longer_than_their_records(store: Store) -> None:
    """A large record is stored through a reference. The byte limit must count the records, not the references."""
    write(store, *[(b"long%d" % number + bytes(LARGE_RECORD_BYTES), b"") for number in range(10)])
    records = store.select(b"long", b"m")
    views = PinnedViews(store, most_bytes=sum(map(len, records[:5])) + 1)
    views.begin(PAGE_KEYS)  # pin a snapshot of the current revision
    assert views.read(b"long", None, 4, store.revision) == records[:4]  # low, high, limit, revision
    assert views.read(b"long", None, 10, store.revision) is None
    views.close()


async def test_pinned_views_are_bounded_and_expire_when_idle(
    store: Store, autojump_clock: trio.testing.MockClock
) -> None:
    """`begin` pins a snapshot of the current revision for paging. At the limit, the least recently read is dropped."""
    views = PinnedViews(store, trio.current_time)

    def pinned(revisions: range) -> list[int]:
        return [revision for revision in revisions if revision in views._views]

    first = store.revision
    for number in range(MAX_PINNED_VIEWS + 2):
        views.begin(PAGE_KEYS)
        assert views.read(b"0", None, 1, first) is not None  # keeps the first view in use
        write(store, (b"another", b"%d" % number))
    revisions = range(first, store.revision)
    assert pinned(revisions) == [first, *revisions[3:]]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(views.run)  # closes idle views
        await trio.sleep(PINNED_VIEW_SECONDS - 1)
        assert len(pinned(revisions)) == MAX_PINNED_VIEWS
        assert views.read(b"0", None, 1, revisions[4]) is not None
        await trio.sleep(PINNED_VIEW_SECONDS - 1)
        assert pinned(revisions) == [revisions[4]]
        nursery.cancel_scope.cancel()
    assert not pinned(revisions)


async def test_a_member_releases_its_store_after_paginated_reads(tmp_path: Path) -> None:
    """An unclosed pinned view (a store snapshot kept for paging) would lock the directory against the restart."""
    for number in range(2):
        async with running_member(tmp_path) as member:
            await submit(member, pb.PutRequest(key=b"%d" % number))
            views = member.services.kv._caches.views
            views.begin(PAGE_KEYS)
            assert len(views.read(b"0", None, 5, member.store.revision) or []) == number + 1
