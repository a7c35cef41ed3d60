"""The targets that a request will probably read. Its comparisons are not evaluated, so both branches count."""

from __future__ import annotations

import time
from typing import Any, Final

from dualmode.member.state import requests
from dualmode.member.state.kv.transaction import DELETE_RANGE, NOTHING, PUT, TXN, Transaction
from dualmode.storage.mvcc.store import Store

#: The most keys of one request. An apply batch finds out by reading that many that an entry exceeds its budget.
REQUEST_KEYS: Final = 257


def targets_of(store: Store, request: Any) -> list[bytes]:
    """Return the targets of a log entry's request or of a read-only transaction. Ranges prefetch for themselves."""
    intervals: dict[tuple[bytes, bytes], None] = {}
    kind = None if request is None else requests.kind_of(request)
    if kind == requests.PUT:
        return store.targets_of_keys([request.key])
    if kind == requests.LEASE_REVOKE:
        return store.targets_of_keys(store.leases.keys_from(request.ID, b"", REQUEST_KEYS))
    if kind == requests.DELETE_RANGE:
        intervals[request.key, request.range_end] = None
    elif kind == requests.TXN:
        _add_intervals(request, intervals)
    targets = store.targets_of_keys([key for key, range_end in intervals if not range_end][:REQUEST_KEYS])
    keys_left, began_at = REQUEST_KEYS - len(targets), time.perf_counter()
    for key, range_end in intervals:
        if range_end and keys_left > 0 and not store.backend.cold_reads.is_overdue(began_at):
            found, scanned = store.targets_of_interval(key, range_end, keys_left)
            targets += found
            keys_left -= scanned or 1
    return targets


def _add_intervals(transaction: Transaction, intervals: dict[tuple[bytes, bytes], None]) -> None:
    for compare in transaction.compares:
        intervals[compare.key, compare.range_end] = None
    for key, _ in transaction.puts or []:
        intervals[key, b""] = None
    for operation in transaction.failure if transaction.puts else transaction.success + transaction.failure:
        kind, request = operation.kind, operation.request
        if kind == TXN:
            _add_intervals(request, intervals)
        elif kind == PUT:
            intervals[request.key, b""] = None
        elif kind == DELETE_RANGE or (kind != NOTHING and not request.range_end):
            intervals[request.key, request.range_end] = None
