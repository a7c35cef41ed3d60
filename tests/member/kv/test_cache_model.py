"""With all caches on one store, and so small that they keep evicting, every read agrees with the model.

The writes take each way into the store: batches, staged revisions that are published or abandoned, compactions, and
the replacement of the backend by a snapshot.
"""

from contextlib import closing
from operator import attrgetter
from random import Random

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.member.kv.pinned_views import PinnedViews
from dualmode.member.kv.range_cache import RangeCache
from dualmode.member.kv.range_limit import NO_LIMIT
from dualmode.member.kv.read_caches import ReadCaches
from dualmode.member.kv.segment import SegmentBounds
from dualmode.member.kv.txn_reads import BoundedReads
from dualmode.member.state.kv import ranges
from dualmode.member.state.kv.counts import CountBounds, CountIncompleteError, Counts
from dualmode.storage.backend import Backend
from dualmode.storage.mvcc.budget import ApplyBudget
from dualmode.storage.mvcc.keyvalue import fields
from dualmode.storage.mvcc.store import Store
from tests.storage.mvcc.model import Model
from tests.tiers import full_except

#: Some keys follow each other directly, so that they fall on the bounds of segments.
KEYS = [b"%x%b" % (number, suffix) for number in range(12) for suffix in (b"", b"\0")]
SORT_FIELDS = ("key", "version", "create_revision", "mod_revision")
FILTERS = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")


def small_caches(store, rng):
    caches = ReadCaches(store)
    caches.counts = Counts(store, CountBounds(step_keys=4, deltas=64, revision_deltas=10))
    caches.past.budget_bytes = rng.choice((2000, 20_000))
    caches.views = PinnedViews(store, least_keys=2)
    bounds = SegmentBounds(keys=rng.choice((2, 3, 6)), changes=3, read_keys=7, counted_bytes=rng.choice((5000, 10**6)))
    caches.records, caches.keys = (
        RangeCache(store, caches.past, caches.views, keys_only, rng.choice((10_000, 1 << 20)), bounds)
        for keys_only in (False, True)
    )
    return caches


def expected_response(model, request):
    found = model.select(request.key, request.range_end, request.revision)
    kvs = [
        kv
        for kv in found
        if not request.count_only
        and request.min_mod_revision <= kv.mod_revision <= (request.max_mod_revision or kv.mod_revision)
        and request.min_create_revision <= kv.create_revision <= (request.max_create_revision or kv.create_revision)
    ]
    kvs.sort(key=attrgetter(SORT_FIELDS[request.sort_target]), reverse=request.sort_order == request.DESCEND)
    names = SORT_FIELDS if request.keys_only else (*SORT_FIELDS, "value")
    page = [{name: getattr(kv, name) for name in names} for kv in kvs[: request.limit or None]]
    return pb.RangeResponse(kvs=page, more=len(page) < len(kvs), count=len(found))


class CachedStore:
    """A store with its caches, and a model that receives the same writes."""

    def __init__(self, backend, rng):
        self.store = Store(backend, head_cache_bytes=4000)
        self.caches = small_caches(self.store, rng)
        self._model, self._rng = Model(), rng
        #: For each store, the keys that the key count metric adds to the growth.
        self._initial_keys = {}

    def _draw_writes(self, most):
        """Return calls that change each key at most once, as pairs of a method's name and its arguments."""
        rng, first = self._rng, self._rng.randrange(len(KEYS) - 5)
        deleted = KEYS[first : first + rng.choice((0, 0, 2, 6))]
        keys = rng.sample([key for key in KEYS if key not in deleted], rng.randint(1, most))
        puts = [("put", (key, rng.randbytes(rng.choice((0, 3, 200))), 0)) for key in keys]
        return [("delete_range", (deleted[0], deleted[-1])), *puts] if deleted else puts

    def _record(self, writes):
        self._model.begin()
        for name, arguments in writes:
            getattr(self._model, name)(*arguments)
        self._model.commit()

    def apply_batch(self, store=None):
        store = store or self.store
        store.begin_batch()
        for _ in range(self._rng.randint(1, 2)):
            writes = self._draw_writes(3)
            store.begin_transaction()
            for name, arguments in writes:
                getattr(store, name)(*arguments)
            store.commit_transaction()
            self._record(writes)
        store.end_batch(store.applied_index + 1, 1)

    def apply_in_steps(self):
        writes = self._draw_writes(6)
        for _ in range(self._rng.choice((1, 1, 1, 2))):  # After a full disk, the same entry is staged again.
            staged = self.store.stage(ApplyBudget(keys=2))
            for name, arguments in writes:
                for _ in [staged.put(*arguments)] if name == "put" else staged.delete_range(*arguments):
                    staged.flush()
                    self.check_reads(self._rng.randrange(2))
            staged.flush()
        self.store.publish(staged, self.store.applied_index + 1, 1)
        self._record(writes)

    def compact(self):
        store, revision = self.store, self.store.revision - self._rng.randrange(10)
        if revision > max(store.compacted, 0):
            store.begin_batch()
            store.compact(revision)
            store.end_batch(store.applied_index + 1, 1)
            store.compaction_step(20)
            for cache in (self.caches.records, self.caches.keys):
                assert list(filter(cache.has, range(store.revision + 3))) == [0, *range(revision, store.revision + 1)]

    def install_snapshot(self):
        """Write past the caches, and then hand the store its backend as a later state."""
        self.apply_batch(Store(self.store.backend))
        self.store.replace_backend(self.store.backend)

    def _draw_request(self):
        """Return a RangeRequest of a kind that the caches serve."""
        rng, store = self._rng, self.store
        low, high = sorted(rng.sample(KEYS, 2))
        request = pb.RangeRequest(key=low, range_end=rng.choice((high, high, b"\0")), limit=rng.choice((0, 1, 2, 5)))
        request.keys_only, request.count_only = rng.random() < 0.3, rng.random() < 0.1
        recent = range(max(1, store.compacted, store.revision - 10), store.revision + 1)
        request.revision = rng.choice((0, rng.choice(recent)))
        if request.limit and rng.random() < 0.4:
            request.sort_target = rng.randrange(len(SORT_FIELDS))
            request.sort_order = rng.choice((request.ASCEND, request.DESCEND))
            for name in rng.sample(FILTERS, rng.randrange(3)):
                setattr(request, name, rng.choice(recent))
        return request

    def _read(self, request):
        counts, cache = self.caches.counts, self.caches.keys if request.keys_only else self.caches.records
        while True:
            try:
                response = pb.RangeResponse.FromString(ranges.execute(self.store, request, b"", counts, cache))
            except CountIncompleteError as incomplete:
                while not counts.advance(incomplete):
                    pass
            else:
                assert 0 <= cache.size_bytes <= cache.budget_bytes
                return response

    def check_read_after_writes(self):
        """Read in the middle of a transaction, as locks and queues do, before the caches have its writes."""
        store, writes, request = self.store, self._draw_writes(3), self._draw_request()
        if self._rng.random() < 0.3:
            request.MergeFrom(pb.RangeRequest(limit=2, sort_target="CREATE", sort_order="DESCEND"))
        request.revision = 0
        store.begin_batch()
        store.begin_transaction()
        for name, arguments in writes:
            getattr(store, name)(*arguments)
        response = BoundedReads(store, self.caches, NO_LIMIT).read(request, b"")
        store.commit_transaction()
        store.end_batch(store.applied_index + 1, 1)
        self._record(writes)
        assert pb.RangeResponse.FromString(response) == expected_response(self._model, request)

    def check_reads(self, count):
        counts, total = self.caches.counts, len(self._model.select(b"\0", b"\0"))
        assert self._initial_keys.setdefault(counts.stores, total - counts.growth) + counts.growth == total
        for _ in range(count):
            keys = self._rng.sample(KEYS, 3)
            for key, kv in zip(keys, [self.store.get(keys[0]), *self.store.get_all(keys[1:])], strict=True):
                assert ([fields(kv)] if kv else []) == self._model.select(key, b"")
            request = self._draw_request()
            response = self._read(request)
            assert response == expected_response(self._model, request), request
            if response.more:
                request.key = response.kvs[-1].key + b"\0"
                assert self._read(request) == expected_response(self._model, request), request


@pytest.mark.slow
@pytest.mark.parametrize("seed", full_except(range(24), *range(6)))
def test_every_read_agrees_with_the_model(tmp_path, seed):
    rng = Random(seed)
    with closing(Backend.open(tmp_path)) as backend:
        cached = CachedStore(backend, rng)
        steps = (
            cached.apply_batch,
            cached.apply_in_steps,
            cached.compact,
            cached.install_snapshot,
            cached.check_read_after_writes,
        )
        with closing(cached.caches.views):
            for step in rng.choices(steps, weights=(16, 8, 2, 1, 4), k=100):
                step()
                cached.check_reads(rng.randrange(10))
