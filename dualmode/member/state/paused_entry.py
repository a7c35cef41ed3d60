"""An entry that exceeds the budget of a whole apply batch, and is therefore executed in steps.

It has the same effect and response as in a batch (`kv/transaction_run.py`). Its writes go to a `StagedRevision`, so
readers see the previous revision until `Applier.finish` publishes it. No later entry is applied meanwhile.

Ranges and the previous values of deletions are not read here. The member that responds reads them afterwards from a
view of the previous revision, as it sends them, and the other members never do.

Serializable reads and keep-alives continue between the steps. Other writes and linearizable reads wait, and may time
out. A member that stops in between applies the entry again at its next start.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator

from dualmode.api import etcdserverpb
from dualmode.errors import RpcError, copy_of
from dualmode.member.state.kv import ranges, transaction_run, writes
from dualmode.member.state.kv.deferred_ranges import DeferredRange, DeferredRanges
from dualmode.member.state.kv.transaction import (
    DELETE_RANGE,
    PUT,
    RANGE,
    SKIP_RANGES,
    TXN,
    Compare,
    Deletion,
    DeletionWithPrevious,
    Operation,
    RangeReader,
    Transaction,
)
from dualmode.member.state.requests import Request
from dualmode.storage.mvcc import keyvalue, rows
from dualmode.storage.mvcc.budget import ApplyBudget, Meter
from dualmode.storage.mvcc.staged_revision import StagedRevision
from dualmode.storage.mvcc.store import Store


class _StoredKeys:
    """A `writes.KeyLookup` that does not load large values, for checks that only ask whether a key exists."""

    def __init__(self, store: Store) -> None:
        self._backend = store.backend
        self.revision = store.revision

    def get(self, key: bytes) -> bytes | None:
        return self._backend.get(rows.HEAD + key)


class _StagedReads:
    """A `ranges.ReadView` of a staged revision, for a request that has no `RangeReader`."""

    def __init__(self, staged: StagedRevision) -> None:
        self.revision = staged.revision
        self._staged = staged

    def get(self, key: bytes) -> bytes | None:
        return self._staged.get(key)

    def select(self, key: bytes, range_end: bytes, revision: int, limit: int) -> list[bytes]:
        return self._staged.select(key, range_end, revision, limit)

    def count(self, key: bytes, range_end: bytes, revision: int) -> int:
        return len(self.select(key, range_end, revision, 0))


class PausedEntry:
    """A deletion, transaction or revocation in progress. Call `step` between apply batches until it returns True.

    `reader` is `SKIP_RANGES` unless this member responds. `reports_first` is that of `transaction_run.check`.
    """

    def __init__(
        self,
        store: Store,
        leases: writes.ExistingLeases,
        request: Request,
        reader: RangeReader | None,
        budget: ApplyBudget,
        reports_first: Callable[[], bool],
    ) -> None:
        self.request = request
        self.reader = reader
        self.staged = store.stage(budget)
        #: The serialized response without its header, or the error of an entry that has changed nothing.
        self.outcome: bytes | RpcError = b""
        #: The operations of a transaction that were executed.
        self.executed: list[Operation] = []
        self._store = store
        self._leases = leases
        self._step_budget = budget.for_step()
        self._reports_first = reports_first
        #: The deferred reads, in the order of execution. A deletion without previous values has None.
        self._ranges: list[DeferredRange] = []
        self._previous: list[DeferredRange | None] = []
        self._steps = self._run()

    def step(self) -> bool:
        """Continue until the budget is spent, and return whether the entry is ready to be published.

        Raises `NoSpaceError`, after which the entry must be started again.
        """
        meter = self.staged.meter = Meter(self._step_budget, self._store.backend.cold_reads)
        is_complete = not any(meter.is_spent for _ in self._steps)
        self.staged.flush()
        return is_complete

    def deferred_ranges(self) -> DeferredRanges | None:
        """Return the reads that the response still needs, if any. Call this before the revision is published."""
        if not self._ranges and not any(self._previous):
            return None
        deferred = DeferredRanges(self._store.backend.view(has_twin=True))
        deferred.by_position = dict(enumerate(self._ranges))
        deferred.previous_by_position = {place: one for place, one in enumerate(self._previous) if one is not None}
        return deferred

    def _run(self) -> Iterator[None]:
        request = self.request
        if isinstance(request, Transaction):
            yield from self._transaction(request)
        elif isinstance(request, etcdserverpb.LeaseRevokeRequest):
            yield from self.staged.revoke(request.ID)
        else:
            assert isinstance(request, etcdserverpb.DeleteRangeRequest | DeletionWithPrevious), "it cannot pause"
            self.outcome = yield from self._delete_range(request)

    def _transaction(self, transaction: Transaction) -> Iterator[None]:
        path: transaction_run.Path = []
        yield from self._evaluate(transaction, path)
        store = self._store
        try:
            transaction_run.check(
                _StoredKeys(store), self._leases, transaction, path, store.compacted, self._reports_first
            )
        except RpcError as error:
            self.outcome = copy_of(error)
            return
        self.executed = transaction_run.on_path(transaction, path)
        self.outcome = yield from self._execute(transaction, iter(path))

    def _evaluate(self, transaction: Transaction, path: transaction_run.Path) -> Iterator[None]:
        """Append to `path` what `transaction_run.evaluate` returns."""
        taken = True
        for compare in transaction.compares:
            taken = taken and (yield from self._holds(compare))
        path.append(taken)
        for operation in transaction.success if taken else transaction.failure:
            if operation.kind == TXN:
                yield from self._evaluate(operation.request, path)

    def _holds(self, compare: Compare) -> Generator[None, None, bool]:
        if not compare.range_end:
            kv = self.staged.get(compare.key)  # Nothing has been written yet.
            yield
            return (
                transaction_run.holds_for_missing_key(compare)
                if kv is None
                else transaction_run.record_holds(kv, compare)
            )
        key, range_end, has_keys, has_more = compare.key, compare.range_end, False, True
        needs_values = isinstance(compare.wanted, bytes)
        while has_more:
            meter = self.staged.meter
            kvs, has_more = self._store.select_page(key, range_end, meter.keys_left, meter.bytes_left, needs_values)
            if has_more and not kvs:  # The next record has not been prefetched.
                kvs = self._store.select(key, range_end, 0, 1)
            meter.note(len(kvs) or 1, sum(map(len, kvs)))
            holds = all(transaction_run.record_holds(kv, compare) for kv in kvs)
            if kvs:
                key, has_keys = keyvalue.key_of(kvs[-1]) + b"\0", True
            yield
            if not holds:
                return False
        return has_keys or transaction_run.holds_for_missing_key(compare)

    def _execute(self, transaction: Transaction, path: Iterator[bool]) -> Generator[None, None, bytes]:
        """Execute the branch that `path` selects, and return the serialized TxnResponse without its header."""
        taken = next(path)
        parts = [transaction_run.SUCCEEDED] if taken else []
        for operation in transaction.success if taken else transaction.failure:
            kind, request = operation.kind, operation.request
            if kind == PUT:
                previous = writes.put(self.staged, request)
                result = self._inner_header() + (b"" if previous is None else ranges.field(previous))
                tag = transaction_run.PUT_RESPONSE
            elif kind == RANGE:
                result, tag = self._range(request), transaction_run.RANGE_RESPONSE
            elif kind == DELETE_RANGE:
                fields = yield from self._delete_range(request)
                result, tag = self._inner_header() + fields, transaction_run.DELETE_RESPONSE
            else:
                fields = yield from self._execute(request, path)
                result, tag = transaction_run.NO_HEADER + fields, transaction_run.TXN_RESPONSE
            parts += transaction_run.response(tag, result)
            yield
        return b"".join(parts)

    def _inner_header(self) -> bytes:
        return transaction_run.inner_header(self.staged.current_revision)

    def _range(self, request: etcdserverpb.RangeRequest) -> bytes:
        header_field = self._inner_header()
        if self.reader is None:
            return ranges.execute(_StagedReads(self.staged), request, header_field)
        if self.reader is not SKIP_RANGES:
            self._ranges.append(self._defer(request, header_field))
        return header_field

    def _delete_range(self, request: Deletion) -> Generator[None, None, bytes]:
        """Delete a range, and return the serialized DeleteRangeResponse without its header."""
        staged, key, range_end = self.staged, request.key, request.range_end
        previous = staged.select(key, range_end, 0, 0) if request.prev_kv and self.reader is None else []
        is_deferred = request.prev_kv and self.reader is not None and self.reader is not SKIP_RANGES
        wanted = etcdserverpb.RangeRequest(key=key, range_end=range_end)
        self._previous.append(self._defer(wanted, b"") if is_deferred else None)
        count_before = staged.count
        yield from staged.delete_range(key, range_end)
        return writes.delete_range_response(b"", staged.count - count_before, previous)

    def _defer(self, request: etcdserverpb.RangeRequest, header_field: bytes) -> DeferredRange:
        staged, key, range_end = self.staged, request.key, request.range_end
        if request.revision > 0:
            return DeferredRange(
                request, header_field, request.revision if request.revision < staged.revision else 0, []
            )
        overlay, parts = staged.puts_in(key, range_end), staged.stored_parts(key, range_end)
        return DeferredRange(request, header_field, 0, overlay, parts)
