"""The reads of a transaction: inline while they are small, and deferred to an incremental read otherwise.

A transaction that writes is applied by every member, but its ranges are read only by the member that responds. Their
revisions are validated on all members first (`transaction_run.check`), so nothing that happens here can change the
transaction's effect.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import Final

from dualmode.api import etcdserverpb
from dualmode.errors import RpcError
from dualmode.member.kv.incremental import STEP_BYTES, STEP_KEYS
from dualmode.member.kv.range_limit import RangeLimit
from dualmode.member.kv.read_caches import ReadCaches
from dualmode.member.state.kv import ranges
from dualmode.member.state.kv.deferred_ranges import DeferredRange, DeferredRanges
from dualmode.member.state.kv.ranges import ReadTooLargeError
from dualmode.rpc.calls import ClientCall, UnaryCall
from dualmode.storage.mvcc.store import Store

#: What a read-only transaction may read inline, over all its ranges: 1 to 2 ms of work.
READ_KEYS: Final = 4096
READ_BYTES: Final = 1024 * 1024
#: Upper bound for the tag and length that a response adds to each record.
_FRAMING_BYTES: Final = 6
#: Ranking this many cached keys costs as much as reading one from the store.
_CACHED_KEYS_PER_READ: Final = 64


class BoundedReads:
    """A `ranges.ReadView` for one transaction that raises `ReadTooLargeError` when its budget is used up.

    It also raises as soon as the response might exceed `range_limit`. The incremental read then decides exactly.
    """

    __slots__ = (
        "_began_at",
        "_caches",
        "_limit",
        "_max_bytes",
        "_max_keys",
        "_read_bytes",
        "_records",
        "_scanned",
        "_store",
        "revision",
    )

    def __init__(
        self,
        store: Store,
        caches: ReadCaches,
        range_limit: RangeLimit,
        max_keys: int = READ_KEYS,
        max_bytes: int = READ_BYTES,
    ) -> None:
        self._store = store
        self._caches = caches
        self._limit = range_limit
        self._max_keys = max_keys
        self._max_bytes = max_bytes
        self._scanned = self._records = self._read_bytes = 0
        self._began_at = time.perf_counter()
        self.revision = store.revision

    @property
    def current_revision(self) -> int:
        """The revision that reads see."""
        return self._store.current_revision

    @property
    def scanned_keys(self) -> int:
        """The number of keys that have been read or counted."""
        return self._scanned

    @property
    def read_bytes(self) -> int:
        """The size of the records that have been read."""
        return self._read_bytes

    def get(self, key: bytes) -> bytes | None:
        self._check_budget()
        kv = self._store.get(key)
        if kv is not None:
            self._charge(1, len(kv))
        return kv

    def select(self, key: bytes, range_end: bytes, revision: int, limit: int) -> list[bytes]:
        self._check_budget()
        store = self._store
        if not range_end:
            if store.backend.prefetches:
                self._check_revision(revision)
            found = store.select(key, range_end, revision, limit)
        else:
            self._check_revision(revision)
            # `select_page` is bounded but ignores the writes of the open batch, which can delete what it finds.
            pending = len(store.pending_changes(key, range_end))
            wanted = limit + pending if limit else 0
            left_keys = self._max_keys - self._scanned
            left_bytes = self._max_bytes - self._read_bytes
            found, has_more = store.select_page(key, range_end, min(wanted or left_keys, left_keys), left_bytes)
            if (has_more and not 0 < wanted == len(found)) or pending > left_keys:
                raise ReadTooLargeError
            if pending:
                found = store.select(key, range_end, 0, limit)
        self._charge(len(found), sum(map(len, found)))
        return found

    def count(self, key: bytes, range_end: bytes, revision: int) -> int:
        store = self._store
        if not range_end:
            return len(store.select(key, range_end, revision, 0))
        self._check_budget()
        self._check_revision(revision)
        number, rest = store.count_page(key, range_end, self._max_keys - self._scanned)
        if rest is not None:
            raise ReadTooLargeError
        self._scanned += number
        return store.count(key, range_end) if store.pending_changes(key, range_end) else number

    def read(self, request: etcdserverpb.RangeRequest, header_field: bytes) -> bytes:
        """Return the serialized RangeResponse, which starts with `header_field`."""
        if ranges.suits_ranking(request):
            ranking = ranges.Ranking(request)
            try:
                return header_field + ranges.ranked_fields(self._ranked(request, ranking))
            except ReadTooLargeError:
                if not ranking.is_page:
                    raise
        return ranges.execute(self, request, header_field)

    def _ranked(self, request: etcdserverpb.RangeRequest, ranking: ranges.Ranking) -> ranges.Ranked:
        """Read an interval's current keys in the range cache, which spares each waiter of a lock a scan of the others.

        Filling the cache can exceed the budget once, by as much as one Range may read.
        """
        self._check_budget()
        cache = self._caches.keys if request.keys_only else self._caches.records
        overlay = self._store.pending_changes(request.key, request.range_end)
        try:
            found = cache.ranked_with(ranking, overlay)
        finally:
            keys, size_bytes = cache.last_cost
            self._scanned += keys + len(overlay)
            self._read_bytes += size_bytes
        self._scanned += found.total // _CACHED_KEYS_PER_READ
        size_bytes = sum(map(len, found.elements))
        if found.records > 1 and size_bytes > self._max_bytes:
            raise ReadTooLargeError
        self._charge(found.records, size_bytes)
        return found

    def _check_revision(self, revision: int) -> None:
        if 0 < revision != self._store.current_revision:
            raise ReadTooLargeError  # the amount of history to scan is unknown

    def _check_budget(self) -> None:
        if self._scanned >= self._max_keys or self._read_bytes >= self._max_bytes:
            raise ReadTooLargeError
        if self._store.backend.cold_reads.is_overdue(self._began_at):
            raise ReadTooLargeError

    def _charge(self, records: int, size_bytes: int) -> None:
        self._scanned += records
        self._records += records
        self._read_bytes += size_bytes + records * _FRAMING_BYTES
        if self._limit.is_on and not self._limit.allows(self._records, self._read_bytes):
            raise ReadTooLargeError


class WriteTxnReply:
    """The `RangeReader` and the `Reply` of a writing transaction, or a deletion, on the member that responds.

    A range that is too large to read while the entry is applied is left empty in the response, and the state that it
    must see is pinned. `complete` then fills in those ranges and sends the response.
    """

    __slots__ = ("_caches", "_call", "_complete", "_deferred", "_position", "_range_limit", "_reads", "_store")

    def __init__(
        self,
        call: UnaryCall,
        store: Store,
        caches: ReadCaches,
        range_limit: RangeLimit,
        complete: Callable[[UnaryCall, bytes, DeferredRanges], Awaitable[None]],
    ) -> None:
        self._call = call
        self._caches = caches
        self._store = store
        self._range_limit = range_limit
        self._complete = complete
        self._reads: BoundedReads | None = None
        self._position = -1
        self._deferred: DeferredRanges | None = None

    def read(self, request: etcdserverpb.RangeRequest, header_field: bytes) -> bytes:
        store = self._store
        self._position += 1
        reads = self._reads
        if reads is None:
            # The batch's budget is only checked between entries, so each transaction gets a small one of its own.
            reads = self._reads = BoundedReads(store, self._caches, self._range_limit, STEP_KEYS, STEP_BYTES)
        keys_before, bytes_before = reads.scanned_keys, reads.read_bytes
        try:
            response = reads.read(request, header_field)
        except ReadTooLargeError:
            store.meter.note(STEP_KEYS, STEP_BYTES)
        else:
            return response
        finally:
            store.meter.note(reads.scanned_keys - keys_before, reads.read_bytes - bytes_before)
        if self._deferred is None:
            self._deferred = DeferredRanges(store.backend.view(has_twin=True))
        # The view has everything up to the previous batch. Changes since then are read from the overlay.
        revision = max(request.revision, 0)
        overlay = store.pending_changes(request.key, request.range_end, revision)
        stored_revision = revision if revision < store.state.revision else 0
        self._deferred.by_position[self._position] = DeferredRange(request, header_field, stored_revision, overlay)
        return header_field

    def defer(self, deferred: DeferredRanges) -> None:
        self._deferred = deferred

    @property
    def is_awaited(self) -> bool:
        return self._call.is_awaited

    @property
    def client(self) -> ClientCall | None:
        return self._call

    def reply(self, message: bytes) -> None:
        if self._deferred is None:
            self._call.reply(message)
        else:
            self._call.spawn(self._complete, self._call, message, self._deferred)

    def fail(self, error: RpcError) -> None:
        if self._deferred is not None:
            self._deferred.view.close()
        self._call.fail(error)
