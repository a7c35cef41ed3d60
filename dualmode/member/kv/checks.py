"""Validation of KV requests before they are proposed, following etcd's `v3rpc/key.go`.

Each `check_*` function raises the error that etcd returns for an invalid request.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

from dualmode import errors
from dualmode.api import etcdserverpb
from dualmode.member.state.kv.transaction import (
    DELETE_RANGE,
    PUT,
    RANGE,
    TXN,
    Operation,
    Transaction,
    have_distinct_keys,
)

_SORT_ORDERS: Final = frozenset((0, 1, 2))
_SORT_TARGETS: Final = frozenset((0, 1, 2, 3, 4))

#: The half-open key intervals that a branch deletes, as (low, high).
Intervals = list[tuple[bytes, bytes]]


def check_range(request: etcdserverpb.RangeRequest) -> None:
    """Reject a RangeRequest with an empty key or an unknown sort option."""
    if not request.key:
        raise errors.EMPTY_KEY
    if request.sort_order not in _SORT_ORDERS or request.sort_target not in _SORT_TARGETS:
        raise errors.INVALID_SORT_OPTION


def check_put(request: etcdserverpb.PutRequest) -> None:
    """Reject a PutRequest with an empty key, or with a value or lease that it also asks to ignore."""
    if not request.key:
        raise errors.EMPTY_KEY
    if request.ignore_value and request.value:
        raise errors.VALUE_PROVIDED
    if request.ignore_lease and request.lease:
        raise errors.LEASE_PROVIDED


def check_delete_range(request: etcdserverpb.DeleteRangeRequest) -> None:
    """Reject a DeleteRangeRequest with an empty key."""
    if not request.key:
        raise errors.EMPTY_KEY


def check_txn(transaction: Transaction) -> None:
    """Validate a transaction's size, then each operation, then that no branch writes a key twice."""
    puts = transaction.puts
    if puts is not None and have_distinct_keys(puts):  # otherwise the general path reports the error
        _check_compares(transaction)
        for operation in transaction.failure:
            _check_operation(operation)
        branches = [transaction.failure]
    else:
        _check_operations(transaction)
        branches = [transaction.success, transaction.failure]
    for branch in branches:
        # A single operation cannot write a key twice, unless it is a nested transaction.
        if len(branch) > 1 or (branch and branch[0].kind == TXN):
            _written_by(branch)


def _check_operations(transaction: Transaction) -> None:
    if transaction.is_too_long:
        raise errors.TOO_MANY_OPERATIONS
    _check_compares(transaction)
    for operation in transaction.success:
        _check_operation(operation)
    for operation in transaction.failure:
        _check_operation(operation)


def _check_compares(transaction: Transaction) -> None:
    for compare in transaction.compares:
        if not compare.key:
            raise errors.EMPTY_KEY


def _check_operation(operation: Operation) -> None:
    kind = operation.kind
    if kind == PUT:
        check_put(operation.request)
    elif kind == RANGE:
        check_range(operation.request)
    elif kind == DELETE_RANGE:
        check_delete_range(operation.request)
    elif kind == TXN:
        _check_operations(operation.request)
    else:
        raise errors.KEY_NOT_FOUND


def _written_by(branch: list[Operation]) -> tuple[set[bytes], Intervals]:
    """Return the keys that a branch puts and the intervals that it deletes. Raises DUPLICATE_KEY on a conflict.

    The order of the checks is etcd's and is observable: deletions at this level conflict with every put, but those of a
    nested transaction only with later ones. The two branches of a nested transaction exclude each other, so both may
    put the same key.
    """
    deletes: Intervals = [
        _literal_interval(operation.request) for operation in branch if operation.kind == DELETE_RANGE
    ]
    puts: set[bytes] = set()
    for operation in branch:
        if operation.kind == TXN:
            then_puts, then_deletes = _written_by(operation.request.success)
            else_puts, else_deletes = _written_by(operation.request.failure)
            _refuse_overlap(then_puts, puts, deletes)
            _refuse_overlap(else_puts, puts, deletes)
            puts |= then_puts | else_puts
            deletes += then_deletes + else_deletes
    keys: list[bytes] = [operation.request.key for operation in branch if operation.kind == PUT]
    own_puts = set(keys)
    if len(own_puts) < len(keys):
        raise errors.DUPLICATE_KEY
    _refuse_overlap(own_puts, puts, deletes)
    return puts | own_puts, deletes


def _literal_interval(request: etcdserverpb.DeleteRangeRequest) -> tuple[bytes, bytes]:
    # etcd takes the open-ended range_end "\0" literally here, so such a deletion conflicts with nothing.
    return request.key, request.range_end or request.key + b"\0"


def _refuse_overlap(keys: set[bytes], puts: set[bytes], deletes: Intervals) -> None:
    if not keys.isdisjoint(puts):
        raise errors.DUPLICATE_KEY
    if keys and deletes:
        ordered = sorted(keys)
        for low, high in deletes:
            position = bisect_left(ordered, low)
            if position < len(ordered) and ordered[position] < high:
                raise errors.DUPLICATE_KEY


def is_read_only(transaction: Transaction) -> bool:
    """Return whether neither branch writes, in which case the transaction is read locally instead of being proposed."""
    return _reads_only(transaction.success) and _reads_only(transaction.failure)


def _reads_only(branch: list[Operation]) -> bool:
    for operation in branch:
        kind = operation.kind
        if kind != RANGE and (kind != TXN or not is_read_only(operation.request)):
            return False
    return True


def is_serializable(transaction: Transaction) -> bool:
    """Return whether all operations are serializable ranges, so that the leader need not be consulted."""
    for branch in (transaction.success, transaction.failure):
        for operation in branch:
            if operation.kind != RANGE or not operation.request.serializable:
                return False
    return True
