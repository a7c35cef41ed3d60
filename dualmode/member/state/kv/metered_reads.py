"""The reads that establish whether an entry fits into the open batch, before it changes anything."""

from __future__ import annotations

from dualmode.member.state.kv import transaction_run
from dualmode.member.state.kv.transaction import DELETE_RANGE, PUT, Operation, Transaction
from dualmode.member.state.kv.transaction_run import holds_for_missing_key, record_holds
from dualmode.storage.mvcc.budget import OverBudgetError
from dualmode.storage.mvcc.store import Store


class MeteredReads:
    """Reads of the current keys that raise `OverBudgetError` as soon as they exceed the batch's budget.

    The `check_*` methods read what a write will touch. They leave the budget as it was, because the store records the
    write itself.
    """

    __slots__ = ("_store",)

    def __init__(self, store: Store) -> None:
        self._store = store

    def get(self, key: bytes) -> bytes | None:
        """Return the KeyValue of `key`, or None if it does not exist."""
        store = self._store
        kv = store.get(key)
        store.meter.charge(1, 0 if kv is None else len(kv))
        return kv

    def holds(self, transaction: Transaction) -> bool:
        """Return whether all of a transaction's own comparisons hold. Several single keys are read together."""
        compares, meter = transaction.compares, self._store.meter
        keys = [compare.key for compare in compares if not compare.range_end] if len(compares) > 1 else None
        if keys is None or len(keys) < len(compares):
            return transaction_run.holds(self, transaction)
        meter.charge(len(keys), 0)
        found = self._store.get_all(keys, meter=meter)
        meter.charge(0, sum(map(len, filter(None, found))))
        for compare, kv in zip(compares, found):  # noqa: B905  # `strict` is slow when compiled
            if not (holds_for_missing_key(compare) if kv is None else record_holds(kv, compare)):
                return False
        return True

    def select(self, key: bytes, range_end: bytes, revision: int, limit: int) -> list[bytes]:
        """Return all KeyValues of the interval. `revision` and `limit` must be 0."""
        meter = self._store.meter
        found: list[bytes] = []
        for kv in self._store.scan(key, range_end):
            meter.charge(1, len(kv))
            found.append(kv)
        if not found:
            meter.charge(1, 0)
        return found

    def check_writes(self, operations: list[Operation]) -> None:
        """Check the puts and deletions among `operations`. Ranges have their own bound (`member.kv.txn_reads`)."""
        meter = self._store.meter
        keys_left, bytes_left = meter.keys_left, meter.bytes_left
        for operation in operations:
            kind, request = operation.kind, operation.request
            if kind == DELETE_RANGE and request.range_end:
                self.select(request.key, request.range_end, 0, 0)
            elif kind in (PUT, DELETE_RANGE):
                self.get(request.key)
        meter.keys_left, meter.bytes_left = keys_left, bytes_left

    def check_revocation(self, lease_id: int) -> None:
        """Check the deletion of a lease's keys."""
        store = self._store
        keys_left = max(store.meter.keys_left, 0)
        keys = store.leases.keys_from(lease_id, b"", keys_left + 1)
        if len(keys) > keys_left:
            raise OverBudgetError
        store.get_all(keys, meter=store.meter)
