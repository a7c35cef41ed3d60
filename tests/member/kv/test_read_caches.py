"""The undo log is smaller while no range is cached, and older revisions are exact either way."""

from contextlib import closing
from random import Random

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.member.kv.pinned_views import PAGE_KEYS
from dualmode.member.kv.read_caches import UNDO_LOG_BYTES, ReadCaches

KEYS = [b"%02d" % number for number in range(20)]
VALUE_BYTES = 100_000
FULL_CHANGES = UNDO_LOG_BYTES // VALUE_BYTES


@pytest.fixture
def caches(store):
    return ReadCaches(store)


def put(store, key, value):
    store.begin_batch()
    store.begin_transaction()
    store.put(key, value)
    store.commit_transaction()
    store.end_batch(store.applied_index + 1, 1)


def read_mod_revisions(cache, revision):
    chunks, _, _ = cache.read(b"0", b"9", 0, revision)
    return {kv.key: kv.mod_revision for kv in pb.RangeResponse.FromString(b"".join(chunks)).kvs}


def changes_kept_after_many_puts(store, caches):
    for _ in range(2 * FULL_CHANGES):
        put(store, b"unlisted", bytes(VALUE_BYTES))
    return store.revision - caches.past.start


@pytest.mark.slow
@pytest.mark.parametrize("name", ["records", "keys"])
def test_the_undo_log_has_its_full_size_only_while_a_range_is_cached(store, caches, name):
    """The undo log keeps the previous values of recent changes, so that cached ranges can serve older revisions.

    While the range cache is empty, it shrinks to a quarter of its full size of FULL_CHANGES changes.
    """
    cache = getattr(caches, name)
    assert FULL_CHANGES / 8 < changes_kept_after_many_puts(store, caches) <= FULL_CHANGES / 4
    read_mod_revisions(cache, 0)  # reading the current revision fills the cache
    assert FULL_CHANGES / 2 < changes_kept_after_many_puts(store, caches) <= FULL_CHANGES
    cache.on_change(None)  # empties the cache, as eviction would
    assert FULL_CHANGES / 8 < changes_kept_after_many_puts(store, caches) <= FULL_CHANGES / 4


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_older_revisions_are_exact_while_the_undo_log_grows_and_shrinks(store, caches, seed):
    """The undo log keeps recent changes for reads of older revisions. It shrinks while the range cache is empty."""
    rng, states, state = Random(seed), {}, {}
    for _ in range(400):
        key = rng.choice(KEYS)
        put(store, key, b"small")
        state = states[store.revision] = state | {key: store.revision}
        put(store, b"unlisted", bytes(VALUE_BYTES))
        if rng.random() < 0.05:
            caches.records.on_change(None)  # empties the cache; the next read fills it again
        if rng.random() < 0.05:
            revision = rng.choice(list(states)[-FULL_CHANGES:])
            assert read_mod_revisions(caches.records, revision) == states[revision]


def test_caches_that_are_scaled_down_give_their_memory_back_and_grow_again(store, caches):
    for fraction in (1, 1e-6, 1, 1e-6):
        caches.scale(fraction)
        for _ in range(3):
            put(store, KEYS[0], b"value")
        assert (caches.past.start <= store.revision - 3) == (fraction == 1)
        for cache in (caches.records, caches.keys):
            assert read_mod_revisions(cache, 0) == {KEYS[0]: store.revision}
            assert (cache.size_bytes > 0) == (fraction == 1)


def test_only_the_cache_of_records_returns_values(store, caches):
    put(store, KEYS[0], b"value")
    for cache, value in ((caches.records, b"value"), (caches.keys, b"")):
        chunks, _, _ = cache.read(b"0", b"9")
        assert [kv.value for kv in pb.RangeResponse.FromString(b"".join(chunks)).kvs] == [value]


@pytest.mark.plain
def test_a_later_page_that_the_undo_log_cannot_serve_needs_no_history(store, caches, monkeypatch):
    """Its first page has pinned a view, which is much cheaper to read."""
    keys = [b"%04d" % number for number in range(2 * PAGE_KEYS)]
    for key in keys:
        put(store, key, b"old")
    revision = store.revision
    with closing(caches.views):
        _, _, rest = caches.records.read(b"0", b"9", PAGE_KEYS)
        put(store, keys[PAGE_KEYS], b"new")
        caches.past.forget(store.revision)
        monkeypatch.setattr(type(store), "changed_since", lambda *_: pytest.fail("the history was read"))
        chunks, _, _ = caches.records.read(rest, b"9", PAGE_KEYS, revision)
    assert [kv.value for kv in pb.RangeResponse.FromString(b"".join(chunks)).kvs] == [b"old"] * PAGE_KEYS
