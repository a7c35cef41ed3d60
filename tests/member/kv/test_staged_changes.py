"""Counts, caches and quotas are exact during and after a staged revision, and keep what it does not change."""

import tracemalloc
from random import Random

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.config.settings import PrefixLimit
from dualmode.member.kv.read_caches import ReadCaches
from dualmode.member.quotas.guard import PrefixQuotas
from dualmode.member.quotas.usage import size_of
from dualmode.member.state.kv.counts import CountBounds, CountIncompleteError, Counts
from dualmode.storage.mvcc import history
from dualmode.storage.mvcc.budget import ApplyBudget
from dualmode.storage.mvcc.changes import Change, Commit

KEYS = [b"k%02d" % number for number in range(60)]
BUDGET = ApplyBudget(keys=4)
LEASE = 7


def put_all(store, keys, lease=0):
    store.begin_batch()
    for key in keys:
        store.put(key, b"v" * (store.revision % 7) * (1 if store.revision % 11 else 500), lease)
    store.end_batch(store.applied_index + 1, 1)


def count(store, counts, low, high, revision):
    while True:
        try:
            return counts.total(store, low, high, revision)
        except CountIncompleteError as incomplete:
            while not counts.advance(incomplete):
                pass


def check_random_reads(store, caches, usage, rng):
    """Compare with the history rows, which no cache stands in front of."""
    low, high = sorted(rng.sample(KEYS, 2))
    revision = rng.choice([store.revision, rng.randint(max(1, store.revision - 30), store.revision)])
    expected = history.records_at(store.backend, low, high, revision)
    response = pb.RangeResponse.FromString(b"".join(caches.records.read(low, high, 0, revision)[0]))
    assert [kv.SerializeToString() for kv in response.kvs] == expected
    assert count(store, caches.counts, low, high, revision) == len(expected)
    assert store.select(low) == history.records_at(store.backend, low, low + b"\0", store.revision)
    if usage.counted_to is not None:
        usage.count_page(store)
    else:
        current = history.records_at(store.backend, b"k", b"l", store.revision)
        assert (usage.keys, usage.size_bytes) == (len(current), sum(map(size_of, current)))


def random_steps(staged, rng):
    if rng.random() < 0.3:
        yield from staged.revoke(LEASE)
        return
    for _ in range(3):
        yield staged.put(rng.choice(KEYS), bytes(rng.choice([1, 3000])), 0)
        yield from staged.delete_range(*sorted(rng.sample(KEYS, 2)))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_reads_are_exact_while_revisions_are_staged_published_and_abandoned(store, seed):
    rng, caches = Random(seed), ReadCaches(store)
    caches.counts = Counts(store, CountBounds(step_keys=4, deltas=64, revision_deltas=20))
    [usage] = PrefixQuotas((PrefixLimit(prefix=b"k", max_keys=1000, max_bytes=0),), store).usages
    for _ in range(30):
        if rng.random() < 0.8:
            put_all(store, rng.sample(KEYS, 25), rng.choice([0, LEASE]))
        steps_seed = rng.random()
        for _ in range(rng.choice([1, 1, 2])):  # After a full disk, the same entry is staged again.
            staged = store.stage(BUDGET)
            for _ in random_steps(staged, Random(steps_seed)):
                staged.flush()
                if rng.random() < 0.5:
                    check_random_reads(store, caches, usage, rng)
        store.publish(staged, store.applied_index + 1, 1)
        for _ in range(3):
            check_random_reads(store, caches, usage, rng)


def test_a_staged_deletion_discards_no_count_and_no_other_range(store):
    caches = ReadCaches(store)
    caches.counts = Counts(store, CountBounds(step_keys=2))
    [usage] = PrefixQuotas((PrefixLimit(prefix=b"k", max_keys=1000, max_bytes=0),), store).usages
    usage.count_page(store)
    put_all(store, KEYS)
    assert count(store, caches.counts, b"k", b"l", 0) == 60
    caches.records.read(b"k30", b"l")
    cached_bytes, staged = caches.records.size_bytes, store.stage(BUDGET)
    for _ in staged.delete_range(b"k", b"k20"):
        staged.flush()
    store.publish(staged, 2, 1)
    assert caches.counts.total(store, b"k", b"l", 0) == usage.keys == 40
    assert caches.records.size_bytes == cached_bytes
    assert caches.past.start == 1


@pytest.mark.slow
def test_the_counts_do_not_keep_the_keys_of_a_very_large_revision(store):
    counts = Counts(store)
    tracemalloc.start()
    try:
        for page in range(100):
            counts.on_staged(Commit(2, [Change(b"%d/%d" % (page, number), b"", True, b"") for number in range(256)]))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 1_000_000
