"""The hub on a real store: live delivery and catch-up produce the same bytes."""

from __future__ import annotations

import random
import tracemalloc
from typing import Any

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.member.state.headers import ResponseHeaders
from dualmode.member.watch.hub import WatchHub
from dualmode.member.watch.watcher import WatchBounds
from dualmode.storage.mvcc.store import Store
from tests.member.watch.fakes import FakeStream


def apply_random_batch(store: Store, hub: WatchHub, rng: random.Random) -> None:
    store.begin_batch()
    for _ in range(rng.randrange(1, 4)):
        store.begin_transaction()
        put = set()
        # A transaction may delete a key that it puts later (in another branch of a nested one), never the other way.
        for key in rng.choices([b"a", b"a\0", b"b", b"c"], k=rng.randrange(1, 5)):
            if key in put:
                continue
            if rng.random() < 0.3:
                store.delete_range(key)
            else:
                put.add(key)
                store.put(key, b"v%d" % rng.randrange(100))
        store.commit_transaction()
    hub.publish(store.end_batch(store.applied_index + 1, 1))


def encoded_events(client: FakeStream) -> list[bytes]:
    return [event.SerializeToString() for response in client.take_responses() for event in response.events]


@pytest.mark.parametrize("seed", range(5))
def test_live_and_catch_up_events_are_identical(store: Store, seed: int) -> None:
    rng = random.Random(seed)
    hub = WatchHub(store, ResponseHeaders(1, 2).field, interval_seconds=lambda: 600.0)
    watch_requests: list[dict[str, Any]] = [
        {"key": b"a"},
        {"key": b"a", "range_end": b"b", "prev_kv": True},
        {"key": b"\0", "range_end": b"\0", "prev_kv": True},
        {"key": b"a", "range_end": b"c", "filters": [1]},
    ]
    live = []
    for request in watch_requests:
        client = FakeStream()
        hub.create(hub.open_stream(client), pb.WatchCreateRequest(**request), 0.0)
        live.append(client)
    for _ in range(50):
        apply_random_batch(store, hub, rng)
    for request, live_client in zip(watch_requests, live, strict=True):
        client = FakeStream()
        hub.create(hub.open_stream(client), pb.WatchCreateRequest(start_revision=1, **request), 0.0)
        while hub.has_catching_up:
            hub.catch_up()
        assert encoded_events(client) == encoded_events(live_client)


def test_a_compaction_cancels_watchers_that_are_too_far_behind(store: Store) -> None:
    """After a compaction at revision 4, a watch from 3 is canceled.

    One from 4 works, but its first event has no prev_kv.
    """
    hub = WatchHub(store, ResponseHeaders(1, 2).field, interval_seconds=lambda: 600.0)
    for _ in range(5):
        store.begin_batch()
        store.put(b"a", b"v")
        hub.publish(store.end_batch(store.applied_index + 1, 1))
    store.begin_batch()
    store.compact(4)
    store.end_batch(store.applied_index + 1, 1)
    client = FakeStream()
    stream = hub.open_stream(client)
    for start in (3, 4):
        hub.create(stream, pb.WatchCreateRequest(key=b"a", start_revision=start, prev_kv=True), 0.0)
    while hub.has_catching_up:
        hub.catch_up()
    _, compacted, _, caught_up = client.take_responses()
    assert (compacted.watch_id, compacted.compact_revision) == (0, 4)
    assert [event.kv.mod_revision for event in caught_up.events] == [4, 5, 6]
    assert [event.HasField("prev_kv") for event in caught_up.events] == [False, True, True]


@pytest.mark.parametrize("steps_before_compaction", range(5))
@pytest.mark.parametrize("rewritten", [1, 4, 9])
def test_a_large_revision_that_a_compaction_has_thinned_repeats_no_event(
    store: Store, rewritten: int, steps_before_compaction: int
) -> None:
    """The revision puts some keys and then deletes all, so a compaction at that revision removes its first rows."""
    keys = [b"k%02d" % number for number in range(30)]
    store.begin_batch()
    for key in keys:
        store.put(key, b"v")
    store.begin_transaction()
    for key in keys[:rewritten]:
        store.put(key, b"w")
    store.delete_range(b"k", b"l")
    store.commit_transaction()
    store.end_batch(store.applied_index + 1, 1)
    bounds = WatchBounds(large_revision_changes=10, large_slice_changes=4)
    hub = WatchHub(store, ResponseHeaders(1, 2).field, interval_seconds=lambda: 600.0, bounds=bounds)
    client = FakeStream()
    request = pb.WatchCreateRequest(key=b"k", range_end=b"l", start_revision=store.revision, filters=["NOPUT"])
    hub.create(hub.open_stream(client), request, 0.0)
    for _ in range(steps_before_compaction):
        hub.catch_up()
    store.begin_batch()
    store.compact(store.revision)
    store.end_batch(store.applied_index + 1, 1)
    while not store.compaction_step(100):
        pass
    while hub.has_catching_up:
        hub.catch_up()
    assert [event.kv.key for response in client.take_responses() for event in response.events] == keys


def test_a_revision_of_few_but_large_values_is_not_loaded_whole(store: Store) -> None:
    store.begin_batch()
    store.put_all([(b"k%02d" % number, bytes(100_000)) for number in range(80)])
    store.end_batch(1, 1)
    bounds = WatchBounds(large_revision_bytes=300_000, large_cache_bytes=300_000)
    hub = WatchHub(store, ResponseHeaders(1, 2).field, interval_seconds=lambda: 600.0, bounds=bounds)
    hub.create(hub.open_stream(FakeStream()), pb.WatchCreateRequest(key=b"k00", start_revision=2), 0.0)
    assert hub.has_catching_up
    tracemalloc.start()
    try:
        hub.catch_up()
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 4_000_000
