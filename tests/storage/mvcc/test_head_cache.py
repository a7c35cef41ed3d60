"""The cache of newest versions stays within its budget and never returns a stale value."""

from copy import deepcopy
from random import Random

import pytest

from dualmode.storage.backend import Backend
from dualmode.storage.layout import LARGE_RECORD_BYTES
from dualmode.storage.mvcc import keyvalue, rows
from dualmode.storage.mvcc.head_cache import ENTRY_OVERHEAD_BYTES, HeadCache, head_row_of
from dualmode.storage.mvcc.store import Store

KEYS = [b"%d" % number for number in range(8)]


@pytest.mark.parametrize("budget_bytes", [0, 1200, 3000])
def test_get_returns_the_latest_value_or_none(budget_bytes: int) -> None:
    rng, cache, latest = Random(0), HeadCache(budget_bytes), {}
    for number in range(5000):
        step, row = rng.choice(["remember", "get"] * 3 + ["forget", "forget_keys"]), rows.HEAD + rng.choice(KEYS)
        if step == "remember":
            latest[row] = b"%d " % number + bytes(rng.choice([0, 0, 50, 300, 900]))
            cache.remember(row, latest[row])
        elif step == "forget":
            latest[row] = None
            cache.forget(row)
        elif step == "forget_keys":
            keys = rng.sample(KEYS, 2)
            latest.update(dict.fromkeys(rows.HEAD + key for key in keys))
            cache.forget_keys(keys)
        else:
            assert cache.get(row) in (None, latest.get(row))


def test_unused_entries_are_evicted_and_used_ones_kept() -> None:
    """The byte budget holds about 20 entries, in two generations (`_recent` and `_old`)."""
    cache = HeadCache(20 * (ENTRY_OVERHEAD_BYTES + 100))
    cache.remember(b"hot", b"1")
    for number in range(1000):
        cache.remember(b"%d" % number, bytes(80))
        assert cache.get(b"hot") == b"1"
    assert cache.get(b"1") is None
    assert len(cache._recent) + len(cache._old) <= 30


def test_a_repeatedly_written_entry_is_charged_once() -> None:
    """The 20 keys fit into half of the byte budget. Counting each rewrite would move them to the `_old` generation."""
    cache = HeadCache(40 * (ENTRY_OVERHEAD_BYTES + 100))
    for number in range(1000):
        cache.remember(b"%02d" % (number % 20), bytes(80 + number % 7))
    assert all(cache.get(b"%02d" % number) for number in range(20))
    assert not cache._old


def test_an_oversized_value_is_not_cached_and_evicts_its_predecessor() -> None:
    cache = HeadCache(1000)
    cache.remember(b"a", b"old")
    cache.remember(b"a", bytes(5000))
    assert cache.get(b"a") is None


def test_a_long_range_of_small_and_large_records_ends_at_its_range_end(backend: Backend) -> None:
    """A long read checks its end by the key in its last value, but a large record's value is only a reference."""
    store, keys = Store(backend), [b"%03d" % number for number in range(300)]
    store.begin_batch()
    for number, key in enumerate(keys):
        store.put(key, b"small" if number % 3 else bytes(LARGE_RECORD_BYTES))
    store.end_batch(1, 1)
    for first, end in ((0, 100), (1, 200), (2, 299)):
        assert list(map(keyvalue.key_of, store.select(keys[first], keys[end]))) == keys[first:end]


@pytest.mark.plain
def test_values_that_grow_and_shrink_stay_within_the_budget() -> None:
    rng, cache = Random(0), HeadCache(10_000)
    for _ in range(500):
        cache.remember(rng.choice(KEYS), bytes(rng.choice([0, 0, 1000, 4000])))
        # Each read gets a copy, because it may evict other entries.
        assert sum(len(deepcopy(cache).get(key) or b"") for key in KEYS) <= 10_000


@pytest.mark.parametrize("value_bytes", [1, LARGE_RECORD_BYTES])
def test_a_stored_head_names_its_own_row(backend: Backend, value_bytes: int) -> None:
    """A range would otherwise be read a second time, because its end could not be confirmed."""
    store = Store(backend)
    store.begin_batch()
    store.put(b"key", bytes(value_bytes))
    store.end_batch(1, 1)
    assert head_row_of(backend.get(rows.HEAD + b"key")) == rows.HEAD + b"key"
