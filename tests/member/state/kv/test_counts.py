"""Cached key counts equal those of a full scan, under any sequence of changes."""

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.state.kv import ranges
from dualmode.member.state.kv.counts import CountIncompleteError, Counts
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.budget import ApplyBudget
from dualmode.storage.mvcc.store import Store
from tests.member.state.kv.counting_store import CountingStore, write

ALL = (b"\0", b"\0")


@pytest.fixture
def store(tmp_path: Path) -> Iterator[CountingStore]:
    """100 keys at revisions 2 to 101."""
    backend = Backend.open(tmp_path / "store")
    store = CountingStore(Store(backend))
    for number in range(100):
        write(store, b"%03d" % number)
    yield store
    backend.close()


def test_subranges_of_a_counted_range_are_counted_with_little_scanning(store: CountingStore) -> None:
    """The store has the keys 000 to 099.

    Counting them caches the sizes of blocks of 10, so only partial blocks are scanned.
    """
    counts = store.counts(step_keys=10)
    count(counts, store, *ALL)
    store.scanned_keys = 0
    assert counts.total(store, *ALL, 0) == 100  # revision 0 is the current one
    assert counts.total(store, b"01", b"\0", 0) == 90
    assert counts.total(store, b"015", b"0851", 0) == 71
    assert store.scanned_keys < 4 * 10


@pytest.mark.parametrize(
    ("keys", "delete", "total"),
    [
        ((b"new",), b"", 101),
        ((b"001",), b"", 100),
        ((), b"001", 99),
        ((b"001",), b"001", 100),
        ((b"a", b"b"), b"001", 101),
        ((), b"nothing", 100),
    ],
)
def test_changes_update_cached_counts(store: CountingStore, keys: tuple[bytes, ...], delete: bytes, total: int) -> None:
    """The store starts with 100 keys.

    After a write, the current (0) and the previous revision are counted without a scan.
    """
    counts = store.counts()
    counts.total(store, *ALL, 0)
    before = store.revision
    write(store, *keys, delete=delete)
    store.scanned_keys = 0
    assert counts.total(store, *ALL, 0) == total == store.wrapped.count(*ALL)
    assert counts.total(store, *ALL, before) == 100
    assert store.scanned_keys == 0


def test_revisions_older_than_the_retained_deltas_are_scanned(store: CountingStore) -> None:
    """Only the last 10 or so key creations are remembered. Revisions 101 and 140 are older, so each opens a store view.

    The store starts with 100 keys at revision 101.
    """
    counts = store.counts(deltas=10)
    for number in range(50):
        write(store, b"new%d" % number)
    assert [counts.total(store, *ALL, revision) for revision in (101, 140, 149, 151)] == [100, 139, 148, 150]
    assert store.views == 2


def test_a_large_historical_count_is_incremental_and_then_cached(store: CountingStore) -> None:
    """Counting revision 90 scans the 100 keys 30 per step, in one store view.

    `advance` returns True after the last step.
    """
    counts = store.counts(deltas=0, past_rows=30)
    with pytest.raises(CountIncompleteError) as caught:
        counts.total(store, *ALL, 90)
    steps = 1
    while not counts.advance(caught.value):
        write(store, b"new", delete=b"%03d" % steps)
        steps += 1
    assert steps == 100 // 30
    assert counts.total(store, *ALL, 90) == 89
    assert store.views == 1


@pytest.mark.parametrize(("revision", "error"), [(4, errors.COMPACTED), (200, errors.FUTURE_REVISION)])
def test_counting_an_unreadable_revision_fails(store: CountingStore, revision: int, error: RpcError) -> None:
    counts = store.counts(deltas=0)
    store.begin_batch()
    store.compact(5)
    store.end_batch(store.applied_index + 1, 1)
    with pytest.raises(RpcError) as caught:
        counts.total(store, *ALL, revision)
    assert caught.value == error


@pytest.mark.parametrize(
    "reset", [lambda store: write(store, b"k" * 2000), lambda store: store.replace_backend(store.backend)]
)
def test_counts_stay_exact_after_a_very_long_key_or_a_store_replacement_resets_the_deltas(
    store: CountingStore, reset: Any
) -> None:
    """Both events discard the log of key creations and deletions (deltas) from which older counts are derived."""
    counts = store.counts()
    counts.total(store, *ALL, 0)
    reset(store)
    assert counts.total(store, *ALL, 0) == store.wrapped.count(*ALL)
    assert counts.total(store, *ALL, 100) == 99  # revision 100 had 99 keys


def test_an_incremental_count_tolerates_concurrent_writes(store: CountingStore) -> None:
    """The 100 keys are counted 10 per step, while 12 are created and 8 deleted on both sides of the scan position."""
    counts = store.counts(step_keys=10)
    with pytest.raises(CountIncompleteError) as caught:
        counts.total(store, *ALL, 0)
    for step in range(4):
        write(store, b"0000%d" % step, b"050%d" % step, delete=b"%03d" % step)
        assert not counts.advance(caught.value)
        write(store, b"z%d" % step, delete=b"%03d" % (90 + step))
    assert count(counts, store, *ALL) == store.wrapped.count(*ALL) == 104


def test_counts_stay_exact_after_a_compaction(store: CountingStore) -> None:
    counts = store.counts()
    counts.total(store, *ALL, 0)  # caches the count of 100 keys; 0 is the current revision
    write(store, b"new")
    write(store, delete=b"new")
    write(store, b"other")
    store.begin_batch()
    store.compact(store.revision)
    store.end_batch(store.applied_index + 1, 1)
    while not store.compaction_step(1000):
        pass
    assert counts.total(store, *ALL, 0) == 101


def test_page_counts_are_cached_only_for_their_revision(store: CountingStore) -> None:
    """`note_page` caches the count that a paginated read found: 50 keys from "050" on, at revision 101."""
    counts = store.counts()
    counts.note_page(b"050", b"\0", 101, 50)
    assert counts.total(store, b"050", b"\0", 101) == 50
    assert store.scans == 0
    write(store, b"new")
    assert counts.total(store, b"050", b"\0", 101) == 50
    assert counts.total(store, b"050", b"\0", 0) == 51  # 0 is the current revision
    assert counts.total(store, b"050", b"\0", 100) == 49


def test_a_cached_page_count_is_refused_after_its_revision_is_compacted(store: CountingStore) -> None:
    """`note_page` caches the count that a paginated read found: 50 keys from "050" on, at revision 101."""
    counts = store.counts()
    counts.note_page(b"050", b"\0", 101, 50)
    write(store, b"new")
    store.begin_batch()
    store.compact(store.revision)
    store.end_batch(store.applied_index + 1, 1)
    with pytest.raises(RpcError) as caught:
        counts.total(store, b"050", b"\0", 101)
    assert caught.value == errors.COMPACTED


def count(counts: Counts, store: CountingStore, key: bytes, range_end: bytes) -> int:
    """Count the keys, advancing an incremental count until it completes."""
    while True:
        try:
            return counts.total(store, key, range_end, 0)
        except CountIncompleteError as incomplete:
            while not counts.advance(incomplete):
                pass


@pytest.mark.parametrize("seed", range(4))
def test_counts_stay_exact_under_random_operations(store: CountingStore, seed: int) -> None:
    rng = random.Random(seed)
    counts = store.counts(step_keys=rng.choice((4, 7, 16)), deltas=rng.choice((5, 100)))
    counts._blocks._most_kept = rng.choice((20, 10_000))
    for _ in range(100):
        key = b"%03d" % rng.randrange(150)
        write(store, *([key] if rng.random() < 0.5 else []), delete=key if rng.random() < 0.5 else b"")
        if rng.random() < 0.1:
            write(store, *{b"%03d%02d" % (rng.randrange(150), number) for number in range(20)})
        if rng.random() < 0.05:
            write(store, delete=b"%03d" % rng.randrange(150), delete_end=b"%03d" % rng.randrange(150))
        if rng.random() < 0.05 and store.revision > store.compacted:
            store.begin_batch()
            store.compact(rng.randint(max(store.compacted, 0) + 1, store.revision))
            store.end_batch(store.applied_index + 1, 1)
            store.compaction_step(rng.randrange(1, 300))
        interval = rng.choice([ALL, (b"05", b"\0"), (b"%03d" % rng.randrange(150), b"%03d" % rng.randrange(150))])
        assert count(counts, store, *interval) == store.wrapped.count(*interval)
        past = rng.randint(max(store.compacted, store.revision - 30, 1), store.revision)
        assert counts.total(store, *interval, past) == store.wrapped.count(*interval, past)


def test_paging_the_current_revision_needs_no_full_count_despite_writes(store: CountingStore) -> None:
    """Each page reports how many of the 100 keys remain. `scans` counts the full counts that the store performs."""
    counts, key, view = store.counts(), b"0", cast(Any, store)
    for remaining in range(100, 0, -10):
        request = pb.RangeRequest(key=key, range_end=b"\0", limit=10)
        page = pb.RangeResponse.FromString(ranges.execute(view, request, b"", counts))
        assert page.count == remaining == store.wrapped.count(key, b"\0")
        key = page.kvs[-1].key + b"\0"
        write(store, delete=b"000")
        write(store, b"099")
    assert store.scans == 0


def test_historical_counts_still_finish_when_the_cache_of_pages_is_full(store: CountingStore) -> None:
    counts = store.counts(deltas=0, past_rows=30, pages=2)
    for revision in range(90, 95):
        with pytest.raises(CountIncompleteError) as caught:
            counts.total(store, *ALL, revision)
        while not counts.advance(caught.value):
            pass
        assert counts.total(store, *ALL, revision) == revision - 1


def test_an_incremental_count_stops_at_the_end_of_its_range(store: CountingStore) -> None:
    assert count(store.counts(step_keys=4), store, b"000", b"040") == 40
    assert store.scanned_keys < 50


def test_a_count_in_progress_is_told_each_time_that_its_blocks_are_lost(store: CountingStore) -> None:
    """It could otherwise start again for ever. A large revision drops the blocks that were counted while it ran."""
    counts = store.counts(step_keys=4)
    for is_counted_meanwhile in (True, False, True, True):
        before = counts.setbacks
        store.replace_backend(store.backend)
        assert counts.setbacks != before
        before, staged = counts.setbacks, store.stage(ApplyBudget(keys=2))
        staged.put(b"new", b"", 0)
        staged.flush()
        if is_counted_meanwhile:
            count(counts, store, *ALL)
        store.publish(staged, store.applied_index + 1, 1)
        assert (counts.setbacks != before) == is_counted_meanwhile
