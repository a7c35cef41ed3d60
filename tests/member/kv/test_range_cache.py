"""The range cache agrees with a dictionary under any sequence of reads and writes."""

from __future__ import annotations

import tempfile
import tracemalloc
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.kv.pinned_views import PinnedViews
from dualmode.member.kv.range_cache import RangeCache
from dualmode.member.kv.segment import SEGMENT_CHANGES, SEGMENT_KEYS, SegmentBounds
from dualmode.member.kv.undo_log import UndoLog
from dualmode.member.state.kv import ranges
from dualmode.member.state.kv.counts import Counts
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc import keyvalue
from dualmode.storage.mvcc.changes import Change, Commit
from dualmode.storage.mvcc.interval import contains, interval
from dualmode.storage.mvcc.store import Store
from tests.member.kv.incremental_reads import HEADER, incremental_range, read_response

LARGE = 1 << 30
BOUNDS = {"response_bytes": LARGE, "response_read_bytes": LARGE, "response_read_keys": LARGE}


class FakeStore:
    """A store backed by a dictionary, which notifies all its caches of changes."""

    def __init__(self) -> None:
        self.kvs: dict[bytes, bytes] = {}
        self.listeners: list[RangeCache] = []
        self.revision = 1
        self.compacted = -1
        self.undo_log = UndoLog(1, 4000)
        #: The contents at each revision.
        self.history: dict[int, dict[bytes, bytes]] = {}
        #: The revision at which each key was last written or deleted.
        self.changed: dict[bytes, int] = {}
        #: The number of keys read, and the number of history reads.
        self.keys_read = self.history_reads = 0

    def new_cache(self, keys_only: bool = False, budget_bytes: int = LARGE, **bounds: int) -> RangeCache:
        self.listeners.append(
            RangeCache(
                self, self.undo_log, PinnedViews(self), keys_only, budget_bytes, SegmentBounds(**BOUNDS | bounds)
            )
        )
        return self.listeners[-1]

    def select_page(
        self, key: bytes, range_end: bytes, limit: int, limit_bytes: int, needs_values: bool
    ) -> tuple[list[bytes], bool]:
        assert range_end
        found = self.between(*interval(key, range_end))[:limit]
        self.keys_read += len(found)
        return found, len(found) == limit

    def changed_since(
        self, low: bytes, high: bytes | None, revision: int, most_rows: int, most_bytes: int
    ) -> tuple[dict[bytes, bytes], int] | None:
        self.history_reads += 1
        keys = sorted(key for key, last in self.changed.items() if last > revision and contains(low, high, key))
        found = {key: self.history[revision].get(key, b"") for key in keys}
        return (found, len(keys)) if len(keys) < most_rows and sum(map(len, found.values())) <= most_bytes else None

    def has_changed_since(self, low: bytes, high: bytes | None, revision: int, most_rows: int) -> bool:
        return any(last > revision and contains(low, high, key) for key, last in self.changed.items())

    def between(self, low: bytes, high: bytes | None, revision: int = 0) -> list[bytes]:
        kvs = self.history[revision] if revision else self.kvs
        return [kvs[key] for key in sorted(kvs) if contains(low, high, key)]

    def write(self, *changes: tuple[bytes, bytes | None]) -> None:
        """Write (key, value) pairs at one revision. A value of None deletes the key."""
        self.history[self.revision] = self.kvs.copy()
        self.revision += 1
        applied = []
        for key, value in changes:
            previous = self.kvs.pop(key, None)
            self.changed[key] = self.revision
            if value is not None:
                self.kvs[key] = keyvalue.encode(key, 2, self.revision, 1, value, 0)
                applied.append(Change(key, self.kvs[key], False, previous))
            elif previous is not None:
                applied.append(Change(key, keyvalue.encode_deleted(key, b"\x07"), True, previous))
        self.undo_log.on_change([Commit(self.revision, applied)])
        for listener in self.listeners:
            listener.on_change([Commit(self.revision, applied)])


def key(number: int) -> bytes:
    return b"%05d" % number


@pytest.fixture
def store() -> FakeStore:
    """A thousand keys with values of a hundred bytes."""
    store = FakeStore()
    store.write(*((key(number), b"v" * 100) for number in range(1000)))
    return store


def check_read(
    store: FakeStore,
    cache: RangeCache,
    low: bytes,
    high: bytes | None,
    keys_only: bool = False,
    limit: int = 0,
    revision: int = 0,
) -> None:
    """Assert that the cache returns the store's contents and that its size accounting is correct."""
    chunks, count, rest = cache.read(low, high, limit, revision)
    expected = store.between(low, high, revision)
    if 0 < limit < len(expected):
        assert rest is not None
        assert store.between(rest, high, revision) == expected[limit:]
        expected = expected[:limit]
    else:
        assert rest is None
    if keys_only:
        expected = [keyvalue.without_value(kv) for kv in expected]
    assert b"".join(chunks) == b"".join(map(ranges.field, expected))
    assert count == len(expected)
    segments = cache._segments
    assert cache._lows == [segment.low for segment in segments]
    assert cache.size_bytes == sum(segment.size_bytes for segment in segments) <= cache.budget_bytes
    for former, segment in pairwise(segments):
        assert former.high is not None
        assert former.low < former.high <= segment.low


def test_cached_keys_are_not_read_again(store: FakeStore) -> None:
    """`check_read` reads [low, high) through the cache.

    `keys_read` counts the keys fetched from the 1,000-key store.
    """
    cache = store.new_cache()
    check_read(store, cache, key(100), key(900))
    assert store.keys_read == 800
    check_read(store, cache, key(101), key(899))
    check_read(store, cache, key(500), key(501))
    assert store.keys_read == 800
    check_read(store, cache, b"\0", None)
    assert store.keys_read == 1000
    check_read(store, cache, b"\0", None)
    check_read(store, cache, key(999), None)
    assert store.keys_read == 1000


def test_a_write_updates_the_cache(store: FakeStore) -> None:
    """Writes are merged into the cache without fetching any key from the store again. A value of None deletes."""
    cache = store.new_cache()
    cache.read(b"\0", None)  # caches all 1,000 keys
    store.write((key(5), b"longer" * 100), (key(6), None), (b"00006new", b""), (b"a", b"last"))
    store.write((b"00006new", None), (key(7), b""), (key(6), b"again"), (b"\0", b"first"), (key(999), None))
    check_read(store, cache, b"\0", None)
    check_read(store, cache, key(6), key(7))
    assert store.keys_read == 1000


def test_a_cached_segment_that_is_written_often_but_not_read_is_evicted(store: FakeStore) -> None:
    """A segment is a cached run of SEGMENT_KEYS adjacent keys. It is dropped after SEGMENT_CHANGES unread changes."""
    cache = store.new_cache()
    cache.read(b"\0", None)  # caches all 1,000 keys
    size, number = cache.size_bytes, len(cache._segments)
    for _ in range(3):
        store.write(*((key(number), b"") for number in range(SEGMENT_CHANGES + 1)))
    assert len(cache._segments) == number - 1
    assert cache.size_bytes < size
    check_read(store, cache, b"\0", None)
    assert store.keys_read == 1000 + SEGMENT_KEYS


def test_historical_reads_use_the_undo_log_and_read_history_only_for_older_revisions(store: FakeStore) -> None:
    """The undo log holds the previous values of recent changes in memory, back to revision `undo_log.start`.

    The cache rolls its current keys back with it, and reads the store's history only for revisions before that.
    """
    cache = store.new_cache()
    cache.read(b"\0", None)
    first = store.revision
    for number in range(12):
        store.write((key(number * 80), b"changed"), (key(number * 80 + 1), None), (b"new%d" % number, b""))
    for revision in range(first, store.revision):
        before = store.history_reads
        check_read(store, cache, b"\0", None, revision=revision)
        check_read(store, cache, key(70), key(900), limit=500, revision=revision)
        assert (store.history_reads > before) == (revision < store.undo_log.start)
    assert first < store.undo_log.start < store.revision - 3
    assert not cache.has(store.revision + 1)
    assert store.keys_read == 1000


def test_a_historical_read_with_too_many_changes_is_abandoned(store: FakeStore) -> None:
    """Revision 3 is older than the in-memory log of recent changes, so those must be read from the store's history.

    For all keys that exceeds the limit of 1,200 per read, but for 100 keys it does not.
    """
    cache = store.new_cache(response_read_keys=1200)
    for number in range(1000):
        store.write((key(number), b"changed"))
    assert store.undo_log.start > 3
    with pytest.raises(ranges.ReadTooLargeError):
        cache.read(b"\0", None, revision=3)
    check_read(store, cache, key(100), key(200), revision=3)


def test_after_an_oversized_page_equally_long_pages_are_declined_without_reading_the_store(store: FakeStore) -> None:
    """500 records exceed `response_bytes`, and 10 do not. The arguments of `read` are low, high, limit and revision."""
    cache = store.new_cache(response_bytes=10_000, keys=20)
    revision = store.revision
    with pytest.raises(ranges.ReadTooLargeError):
        cache.read(b"\0", None, 500, revision)
    read = store.keys_read
    with pytest.raises(ranges.ReadTooLargeError):
        cache.read(key(500), None, 500, revision)
    assert store.keys_read == read
    assert cache.read(key(500), None, 10, revision).total == 10


def test_replacing_the_store_clears_the_cache(store: FakeStore) -> None:
    cache = store.new_cache()
    cache.read(b"\0", None)
    store.kvs.clear()
    cache.on_change(None)  # None means that the store's contents were replaced
    assert cache.size_bytes == 0
    check_read(store, cache, b"\0", None)


def test_a_full_scan_does_not_evict_hot_segments(store: FakeStore) -> None:
    """The cache holds 3/4 of the store. Keys 300 to 500 are read twice first, and stay cached through three scans."""
    unlimited = store.new_cache()
    unlimited.read(b"\0", None)
    cache = store.new_cache(budget_bytes=unlimited.size_bytes * 3 // 4)
    for _ in range(2):
        check_read(store, cache, key(300), key(500))
    for _ in range(3):
        for first in range(0, 1000, 10):
            check_read(store, cache, key(first), key(first + 10))
    read = store.keys_read
    check_read(store, cache, key(300), key(500))
    assert store.keys_read == read


def test_writes_to_cached_keys_count_toward_the_memory_limit(store: FakeStore) -> None:
    cache = store.new_cache(budget_bytes=500_000)
    cache.read(b"\0", None)
    for number in range(20):
        store.write((key(50 * number), b"v" * 100_000))
        assert cache.size_bytes <= 500_000
    check_read(store, cache, b"\0", None)


def test_an_oversized_read_is_abandoned_and_resumes_on_retry(store: FakeStore) -> None:
    """One attempt may fetch about 200 of the 1,000 records.

    They stay cached, so the fifth or sixth attempt succeeds.
    """
    cache = store.new_cache(response_read_keys=200, keys=20, read_keys=50)
    for read_all in (
        lambda: cache.read(b"", None),
        lambda: cache.ranked(ranges.Ranking(pb.RangeRequest(range_end=b"\0", limit=1, sort_target="MOD"))),
    ):
        attempts = 1
        while True:
            before = store.keys_read
            try:
                read_all()
                break
            except ranges.ReadTooLargeError:
                attempts += 1
            assert store.keys_read - before <= 250
        assert attempts in (5, 6)
    limited = store.new_cache(response_bytes=10_000, keys=20)
    with pytest.raises(ranges.ReadTooLargeError):
        limited.read(b"", None)
    assert limited.read(key(0), key(50)).total == 50


def test_a_queue_workload_keeps_segments_few_and_small() -> None:
    """Appending keys and deleting the oldest must leave neither many empty segments nor one that keeps growing.

    A segment is a cached run of adjacent keys.
    """
    store = FakeStore()
    cache = store.new_cache()
    for number in range(3000):
        store.write((key(number), b"job"), (key(number - 20), None))
        if number % 7 == 0:
            check_read(store, cache, b"0", b"1")
    assert len(cache._segments) < 5
    assert store.keys_read < 200


# --- Random reads and writes ----------------------------------------------------------------------------------------

KEYS = st.lists(st.sampled_from([0, 1, 255]), min_size=1, max_size=4).map(bytes)
VALUES = st.binary(max_size=3) | st.just(b"v" * 300)
READS = st.tuples(KEYS, st.none() | KEYS, st.sampled_from([0, 0, 1, 2, 5, 6, 7]))
WRITES = st.lists(st.tuples(KEYS, st.none() | VALUES), min_size=1, max_size=6, unique_by=lambda change: change[0])


@pytest.mark.slow
@given(st.lists(READS | WRITES, max_size=60), st.booleans(), st.sampled_from([1500, 4000, LARGE]), st.integers(1, 9))
def test_random_reads_and_writes_match_the_model(
    steps: list[Any], keys_only: bool, budget_bytes: int, length: int
) -> None:
    """The cache stores runs of at most `length` adjacent keys, so a few keys fill many. A list step is a write."""
    store = FakeStore()
    cache = store.new_cache(keys_only, budget_bytes, keys=length, size_bytes=800, changes=3, read_keys=7)
    for step in steps:
        if isinstance(step, list):
            store.write(*step)
        else:
            low, high, limit = step
            check_read(store, cache, low, high, keys_only, limit)
            for revision in range(1, store.revision):
                check_read(store, cache, low, high, keys_only, limit, revision)
    check_read(store, cache, b"\0", None, keys_only)


ENDS = st.just(b"") | st.just(b"\0") | KEYS
REQUESTS = st.builds(
    pb.RangeRequest,
    key=KEYS,
    range_end=ENDS,
    limit=st.sampled_from([0, 0, 0, 1, 1, 2, -1]),
    count_only=st.sampled_from([False, False, True]),
    keys_only=st.booleans(),
    sort_order=st.sampled_from([0, 0, 1, 2]),
    sort_target=st.sampled_from([0, 0, 0, 1, 2, 3, 4]),
    min_mod_revision=st.sampled_from([0, 0, 0, 4]),
    max_create_revision=st.sampled_from([0, 0, 0, 6]),
    revision=st.sampled_from([0, 0, 0, 0, -1, 3, 10]),
)
STORE_WRITES = st.one_of(
    st.tuples(st.just("put"), KEYS),
    st.tuples(st.just("delete"), KEYS, ENDS),
    st.tuples(st.just("compact"), st.integers(1, 3)),
)
BATCHES = st.tuples(st.booleans(), st.lists(STORE_WRITES, min_size=1, max_size=3))


def write(store: Store, is_transaction: bool, writes: list[tuple[Any, ...]]) -> None:
    """Apply the writes in one batch, at one revision if `is_transaction` is set."""
    store.begin_batch()
    if is_transaction:
        store.begin_transaction()
    for kind, *args in writes:
        if kind == "put":
            store.put(args[0], b"v%d" % store.revision, lease=store.revision % 2)
        elif kind == "delete":
            store.delete_range(*args)
        elif not is_transaction and store.compacted < store.revision - args[0]:
            store.compact(store.revision - args[0])
    if is_transaction:
        store.commit_transaction()
    store.end_batch(store.applied_index + 1, 1)
    store.compaction_step(10)


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(st.lists(st.tuples(REQUESTS, st.none() | BATCHES), max_size=30))
def test_cached_responses_equal_uncached_responses(steps: list[Any]) -> None:
    """Responses and errors are identical byte for byte, including those of incremental reads."""
    with tempfile.TemporaryDirectory() as directory:
        backend = Backend.open(Path(directory) / "store")
        store = Store(backend)
        counts, undo_log = Counts(store), UndoLog(store.revision, 1500)
        views = PinnedViews(store, least_keys=1)
        with_values, keys_only = (
            RangeCache(store, undo_log, views, omits_values, LARGE) for omits_values in (False, True)
        )
        store.listeners += [counts, undo_log, with_values, keys_only]
        for request, writes in steps:
            if writes is not None:
                write(store, *writes)
            cache = keys_only if request.keys_only else with_values
            assert outcome(store, request, counts, cache) == outcome(store, request)
        views.close()
        backend.close()


def outcome(store: Store, request: Any, *caches: Any) -> Any:
    try:
        try:
            return ranges.execute(store, request, HEADER, *caches)
        except ranges.ReadTooLargeError:
            return read_response(incremental_range(store, request))
    except RpcError as error:
        return error.code, error.message


def test_a_lock_queue_is_read_from_the_store_once_and_leaves_no_empty_segments(store: FakeStore) -> None:
    cache = store.new_cache(keys_only=True, keys=16)
    request = pb.RangeRequest(key=b"0", range_end=b"1", limit=1, sort_target="CREATE", sort_order="ASCEND")
    request.max_create_revision = 2
    for first in range(0, 1000, 10):
        response = pb.RangeResponse.FromString(ranges.execute(store, request, b"", cache=cache))
        assert (response.kvs[0].key, response.count, response.more) == (key(first), 1000 - first, True)
        store.write(*[(key(number), None) for number in range(first, first + 10)])
    assert store.keys_read == 1000
    assert len(cache._segments) <= 2
    assert cache.size_bytes == sum(segment.size_bytes for segment in cache._segments)


@pytest.mark.parametrize("key_bytes", [127, 128, 129, 20_000])
def test_a_cached_range_of_long_keys_is_sliced_and_updated(key_bytes: int) -> None:
    """The length of a key takes a second byte from 128 on."""
    store, keys = FakeStore(), [b"%0*d" % (key_bytes, number) for number in range(6)]
    store.write(*((one, b"old") for one in keys))
    cache = store.new_cache()
    cache.read(b"", None)
    store.write((keys[2], b"new"), (keys[3], None))
    chunks, _, _ = cache.read(keys[1], keys[5])
    kvs = pb.RangeResponse.FromString(b"".join(chunks)).kvs
    assert [(kv.key, kv.value) for kv in kvs] == [(keys[1], b"old"), (keys[2], b"new"), (keys[4], b"old")]


@pytest.mark.parametrize("is_historical", [False, True])
def test_a_read_of_few_but_large_records_is_abandoned(store: FakeStore, is_historical: bool) -> None:
    cache, revision = store.new_cache(keys_only=True, read_keys=100, response_read_bytes=50_000), store.revision
    if is_historical:
        store.write(*((key(number), b"") for number in range(1000)))
        store.undo_log.forget(store.revision)
        cache.read(b"", None)
    with pytest.raises(ranges.ReadTooLargeError):
        cache.read(b"", None, 0, revision)


@pytest.mark.plain
def test_the_size_of_a_cache_covers_the_memory_of_its_parsed_keys_and_numbers(store: FakeStore) -> None:
    cache = store.new_cache(keys_only=True)
    tracemalloc.start()
    try:
        for target in ("KEY", "VERSION", "CREATE", "MOD"):
            cache.ranked(ranges.Ranking(pb.RangeRequest(key=b"0", range_end=b"9", limit=1, sort_target=target)))
            held = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*/kv/segment.py")])
            assert sum(trace.size for trace in held.traces) <= cache.size_bytes
    finally:
        tracemalloc.stop()
