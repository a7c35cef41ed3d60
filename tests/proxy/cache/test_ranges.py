"""The range cache: expiry, eviction, invalidation and separation by identity."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.api import etcdserverpb as pb
from dualmode.proxy.cache.ranges import PROXY_CACHED_RESPONSE_BYTES, CacheEntry, ResponseCache, is_cacheable, watch_of


def make_cache(size: int = 10_000) -> tuple[ResponseCache, list[int]]:
    """Return a cache, and the list to which it appends the watch ID of each dropped entry."""
    dropped: list[int] = []
    return ResponseCache(size, lambda entry: dropped.append(entry.watch_id)), dropped


def put(
    cache: ResponseCache, request: bytes, response: bytes = b"answer", identity: str = "a", now: float = 0.0
) -> CacheEntry:
    entry = cache.put(identity, request, response, now, 10.0)
    assert entry is not None
    return entry


def test_a_response_is_cached_per_identity_until_it_is_invalidated() -> None:
    """The `put` helper caches b"answer" for the caller identity "a".

    The last argument of `get` is the time. Each entry has a watch on its keys. `end(identity, watch_id)` invalidates
    it, and `dropped` records the ID.
    """
    cache, dropped = make_cache()
    entry = put(cache, b"r")
    assert (cache.get("a", b"r", 1.0), cache.get("b", b"r", 1.0), cache.get("a", b"s", 1.0)) == (b"answer", None, None)
    cache.end("b", entry.watch_id)
    assert cache.get("a", b"r", 1.0) == b"answer"
    cache.end("a", entry.watch_id)
    assert (cache.get("a", b"r", 1.0), dropped) == (None, [entry.watch_id])
    cache.end("a", entry.watch_id)  # a duplicate invalidation
    assert (cache.hits, cache.misses, len(cache), cache.size_bytes) == (2, 3, 0, 0)


def test_a_cached_response_expires_after_its_lifetime() -> None:
    """The `put` helper caches for 10 s. `dropped` lists the watch IDs of dropped entries, which count from 1."""
    cache, dropped = make_cache()
    put(cache, b"r")
    assert cache.get("a", b"r", 9.9) == b"answer"
    assert cache.get("a", b"r", 10.0) is None
    assert dropped == [1]


def test_a_newer_response_replaces_the_older_one() -> None:
    """Each entry has an invalidation watch, with IDs from 1. `dropped` lists the IDs of the removed entries."""
    cache, dropped = make_cache()
    put(cache, b"r", b"old")
    newer = put(cache, b"r", b"new")
    assert dropped == [1]
    cache.end("a", 1)  # a late event from the old entry's watch
    assert cache.get("a", b"r", 0.0) == b"new"
    assert newer.watch_id == 2


def test_the_least_recently_used_entry_is_evicted_first() -> None:
    """Each entry takes 10 of the 30 bytes: 2 for the request and 8 for the response. Reading r1 makes r2 the oldest."""
    cache, dropped = make_cache(size=30)
    for request in (b"r1", b"r2", b"r3"):
        put(cache, request, b"12345678")
    cache.get("a", b"r1", 0.0)
    put(cache, b"r4", b"12345678")
    # Entries are numbered in the order of insertion, so 2 is the entry of r2.
    assert dropped == [2]
    assert cache.size_bytes == 30


def test_an_oversized_response_is_not_cached() -> None:
    """Request and response together must fit both the cache and the limit per entry. A refused `put` returns None."""
    cache, _ = make_cache(size=5)
    assert cache.put("a", b"r", b"12345", 0.0, 1.0) is None
    large, _ = make_cache(size=1 << 30)
    assert large.put("a", b"r", bytes(PROXY_CACHED_RESPONSE_BYTES), 0.0, 1.0) is None


def test_all_entries_of_an_identity_are_dropped_together() -> None:
    """An identity is a caller. `dropped` lists the removed entries, which are numbered from 1 in insertion order."""
    cache, dropped = make_cache()
    for identity in ("a", "b", "a"):
        put(cache, b"r%d" % len(cache), identity=identity)
    cache.end_all("a")
    assert (sorted(dropped), len(cache)) == ([1, 3], 1)


@pytest.mark.slow
@given(
    st.lists(
        st.tuples(st.sampled_from("pgx"), st.integers(0, 3), st.sampled_from("ab"), st.integers(1, 12)), max_size=40
    )
)
def test_the_cache_stays_within_its_size_and_reports_each_drop_once(steps: list[tuple[str, int, str, int]]) -> None:
    """The invariants hold for any sequence of operations."""
    dropped: list[int] = []
    added: list[int] = []
    cache = ResponseCache(40, lambda entry: dropped.append(entry.watch_id))
    # "p" is a put, "g" a get and "x" an invalidation, which uses `size` as the watch ID.
    for kind, number, identity, size in steps:
        if kind == "p":
            entry = cache.put(identity, b"%d" % number, bytes(size), 0.0, 1.0)
            added += [entry.watch_id] if entry else []
        elif kind == "g":
            cache.get(identity, b"%d" % number, 0.5)
        else:
            cache.end(identity, size)
        assert cache.size_bytes <= 40
        assert len(set(dropped)) == len(dropped)
        assert len(cache) == len(added) - len(dropped)


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        (pb.RangeRequest(key=b"a", serializable=True), True),
        (pb.RangeRequest(key=b"a"), False),
        (pb.RangeRequest(key=b"a", serializable=True, revision=4), False),
    ],
)
def test_only_serializable_reads_of_the_latest_revision_are_cacheable(
    request_: pb.RangeRequest, expected: bool
) -> None:
    assert is_cacheable(request_) is expected


def test_the_invalidation_watch_starts_after_the_cached_revision() -> None:
    request = pb.RangeRequest(key=b"a", range_end=b"c", serializable=True, limit=4)
    response = pb.RangeResponse(header=pb.ResponseHeader(revision=7))
    expected = pb.WatchCreateRequest(key=b"a", range_end=b"c", watch_id=3, start_revision=8)
    assert watch_of(request, response, 3) == expected
