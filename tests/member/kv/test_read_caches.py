"""The undo log only holds previous values while a range is cached, and older revisions are exact either way."""

from random import Random

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.member.kv.read_caches import ReadCaches
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.store import Store

KEYS = [b"%02d" % number for number in range(20)]


@pytest.fixture
def store(tmp_path):
    backend = Backend.open(tmp_path / "store")
    yield Store(backend)
    backend.close()


@pytest.fixture
def caches(store):
    caches = ReadCaches(store)
    store.on_change = caches.on_change
    return caches


def put(store, key, value):
    store.begin_pass()
    store.begin_transaction()
    store.put(key, value)
    store.commit_transaction()
    store.end_pass(store.applied_index + 1, 1)


def listed(cache, revision):
    chunks, _, _ = cache.read(b"0", b"9", 0, revision)
    return {kv.key: kv.mod_revision for kv in pb.RangeResponse.FromString(b"".join(chunks)).kvs}


@pytest.mark.parametrize("cache", ["records", "keys"])
def test_changes_are_recorded_from_the_first_cached_range(store, caches, cache):
    put(store, KEYS[0], b"first")
    put(store, KEYS[0], b"second")
    revision = store.revision
    assert caches.past.start == revision
    listed(getattr(caches, cache), 0)
    put(store, KEYS[0], b"third")
    assert caches.past.start == revision


@pytest.mark.parametrize("seed", range(5))
def test_older_revisions_are_exact_while_recording_starts_and_stops(store, caches, seed):
    dice, states, state = Random(seed), {}, {}
    for _ in range(300):
        key = dice.choice(KEYS)
        put(store, key, dice.randbytes(8))
        state = states[store.revision] = state | {key: store.revision}
        if dice.random() < 0.1:
            caches.records.on_change(None)  # as if its segments were evicted
        if dice.random() < 0.2:
            revision = dice.choice(list(states)[-15:])
            assert listed(caches.records, revision) == states[revision]
