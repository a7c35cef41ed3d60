"""Execution of a transaction in three passes, as in etcd, so that it is applied completely or not at all.

1. Evaluate the comparisons, including nested ones, against the state before the transaction.
2. Check the selected operations: leases exist, keys whose value or lease is kept exist, and revisions are readable.
3. Execute them in order. Each sees the earlier writes, and all writes share one revision.

Responses are built as bytes. An operation's response is one of fields 1 to 4 of a ResponseOp, inside field 3 of the
TxnResponse.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Protocol

from dualmode import errors
from dualmode.member.state.headers import HEADER_TAG, REVISION_TAG
from dualmode.member.state.kv import ranges, writes
from dualmode.member.state.kv.transaction import (
    DELETE_RANGE,
    PUT,
    RANGE,
    TXN,
    Compare,
    Operation,
    RangeSource,
    Transaction,
)
from dualmode.runtime.varints import varint
from dualmode.storage.mvcc import keyvalue

_EQUAL: Final = 0
_GREATER: Final = 1
_LESS: Final = 2
_NOT_EQUAL: Final = 3
#: The KeyValue tag of the compared field, by comparison target.
_TAGS: Final = (
    keyvalue.VERSION_TAG,
    keyvalue.CREATE_REVISION_TAG,
    keyvalue.MOD_REVISION_TAG,
    keyvalue.VALUE_TAG,
    keyvalue.LEASE_TAG,
)
_VALUE: Final = 3

#: Serialized fragments: `succeeded = true`, an empty header, and the ResponseOp tag of each kind of operation.
SUCCEEDED: Final = b"\x10\x01"
NO_HEADER: Final = b"\x0a\x00"
RANGE_RESPONSE: Final = b"\x0a"
PUT_RESPONSE: Final = b"\x12"
DELETE_RESPONSE: Final = b"\x1a"
TXN_RESPONSE: Final = b"\x22"
#: The tag of `TxnResponse.responses`.
_RESPONSES: Final = b"\x1a"
#: One such element for a Put without `prev_kv`, with places for three lengths and the revision.
_EMPTY_PUT_RESPONSE: Final = _RESPONSES + b"%c" + PUT_RESPONSE + b"%c" + HEADER_TAG + b"%c" + REVISION_TAG + b"%b"

#: Whether the comparisons held, for each transaction that is executed, in depth-first order.
Path = list[bool]


class ComparedView(Protocol):
    """The part of the store that comparisons read."""

    def get(self, key: bytes) -> bytes | None: ...

    def select(self, key: bytes, range_end: bytes, revision: int, limit: int) -> list[bytes]: ...


def holds(view: ComparedView, transaction: Transaction) -> bool:
    """Return whether all of a transaction's own comparisons hold."""
    for compare in transaction.compares:  # noqa: SIM110  # a generator is slow for the usual single comparison
        if not _holds(view, compare):
            return False
    return True


def evaluate(view: ComparedView, transaction: Transaction, taken: bool) -> Path:
    """Pass 1: return the branch that each executed transaction takes. `taken` is the result of `holds` for this one."""
    path = [taken]
    for operation in transaction.success if taken else transaction.failure:
        if operation.kind == TXN:
            path += evaluate(view, operation.request, holds(view, operation.request))
    return path


def _holds(view: ComparedView, compare: Compare) -> bool:
    if compare.range_end:
        found = view.select(compare.key, compare.range_end, 0, 0)
        if found:
            return all(record_holds(kv, compare) for kv in found)
    else:
        kv = view.get(compare.key)
        if kv is not None:
            return record_holds(kv, compare)
    return holds_for_missing_key(compare)


def holds_for_missing_key(compare: Compare) -> bool:
    """Evaluate a comparison for a missing key. Its numeric fields count as 0, and a value comparison always fails."""
    return compare.target != _VALUE and _compares(0, compare)


def record_holds(kv: bytes, compare: Compare) -> bool:
    """Return whether the comparison holds for one record."""
    target = compare.target
    if target == _VALUE:
        return _compares(keyvalue.value_of(kv), compare)
    return _compares(keyvalue.number_of(kv, _TAGS[target]) if 0 <= target < len(_TAGS) else 0, compare)


def _compares(have: Any, compare: Compare) -> bool:
    """Compare `have` with the comparison's operand. An unknown operator always holds, as in etcd."""
    result, wanted = compare.result, compare.wanted
    if result == _EQUAL:
        return bool(have == wanted)
    if result == _GREATER:
        return bool(have > wanted)
    if result == _LESS:
        return bool(have < wanted)
    return result != _NOT_EQUAL or bool(have != wanted)


def check(
    store: writes.KeyLookup,
    leases: writes.ExistingLeases,
    transaction: Transaction,
    path: Path,
    compacted: int,
    reports_first: Callable[[], bool],
) -> None:
    """Pass 2: raise etcd's error if a selected operation cannot be executed. Nothing is changed.

    If several operations are invalid, an error of a put takes precedence over an error of a range. If `reports_first`
    returns True (etcd 3.6 and later), the first invalid operation is reported instead.
    """
    operations = on_path(transaction, path)
    try:
        for operation in operations:
            if operation.kind == PUT:
                writes.check_put(store, leases, operation.request)
        for operation in operations:
            if operation.kind == RANGE:
                _check_revision(store, operation.request.revision, compacted)
    except errors.RpcError:
        if reports_first():
            _raise_first(store, leases, operations, compacted)
        raise


def on_path(transaction: Transaction, path: Path) -> list[Operation]:
    """Return the selected operations in execution order, with nested transactions flattened."""
    if len(path) == 1:
        return transaction.success if path[0] else transaction.failure
    taken: list[Operation] = []
    _take_operations(transaction, path, 0, taken)
    return taken


def _raise_first(
    store: writes.KeyLookup, leases: writes.ExistingLeases, operations: list[Operation], compacted: int
) -> None:
    for operation in operations:
        if operation.kind == PUT:
            writes.check_put(store, leases, operation.request)
        elif operation.kind == RANGE:
            _check_revision(store, operation.request.revision, compacted)


def _take_operations(transaction: Transaction, path: Path, position: int, taken: list[Operation]) -> int:
    """Append a transaction's selected operations to `taken`, and return the next position in `path`."""
    branch = transaction.success if path[position] else transaction.failure
    position += 1
    for operation in branch:
        if operation.kind == TXN:
            position = _take_operations(operation.request, path, position, taken)
        else:
            taken.append(operation)
    return position


def _check_revision(store: writes.KeyLookup, revision: int, compacted: int) -> None:
    if revision > store.revision:
        raise errors.FUTURE_REVISION
    if revision != 0 and revision < compacted:
        raise errors.COMPACTED


def execute(store: writes.WriteView, transaction: Transaction, path: Path, reader: RangeSource | None = None) -> bytes:
    """Pass 3: execute the operations and return the serialized TxnResponse without its header.

    The caller prepends the header, which needs the revision after the commit. `reader` replaces the
    transaction's own.
    """
    parts: list[bytes] = []
    _execute(store, transaction.range_reader if reader is None else reader, transaction, path, 0, parts)
    return b"".join(parts)


def _execute(
    store: writes.WriteView,
    reader: RangeSource | None,
    transaction: Transaction,
    path: Path,
    position: int,
    parts: list[bytes],
) -> int:
    """Execute a transaction, append its response fields to `parts`, and return the next position in `path`."""
    if path[position]:
        parts.append(SUCCEEDED)
        branch = transaction.success
    else:
        branch = transaction.failure
    position += 1
    for operation in branch:
        kind = operation.kind
        if kind == PUT:
            previous = writes.put(store, operation.request)
            result = _inner_header(store) if previous is None else _inner_header(store) + ranges.field(previous)
            tag = PUT_RESPONSE
        elif kind == RANGE and reader is not None:
            result, tag = reader.read(operation.request, _inner_header(store)), RANGE_RESPONSE
        elif kind == RANGE:
            result, tag = ranges.execute(store, operation.request, _inner_header(store)), RANGE_RESPONSE
        elif kind == DELETE_RANGE:
            result, tag = writes.delete_range(store, operation.request, lambda: _inner_header(store)), DELETE_RESPONSE
        else:
            inner = [NO_HEADER]
            position = _execute(store, reader, operation.request, path, position, inner)
            result, tag = b"".join(inner), TXN_RESPONSE
        parts += response(tag, result)
    return position


def response_start(tag: bytes, size_bytes: int) -> bytes:
    """Return the tags and lengths that precede an operation's response of `size_bytes` in a TxnResponse."""
    size = varint(size_bytes)
    return _RESPONSES + varint(1 + len(size) + size_bytes) + tag + size


def response(tag: bytes, response: bytes) -> tuple[bytes, ...]:
    """Return the chunks of a TxnResponse's `responses` element for one operation's serialized response."""
    size = varint(len(response))
    return _RESPONSES, varint(1 + len(size) + len(response)), tag, size, response


def inner_header(revision: int) -> bytes:
    """Return the header field of a response inside a transaction, which has only the revision."""
    header = REVISION_TAG + varint(revision)
    return HEADER_TAG + varint(len(header)) + header


def _inner_header(store: writes.WriteView) -> bytes:
    """Return the inner header with the revision being written, or the current one if nothing has been written yet."""
    return inner_header(store.current_revision)


def puts_response(revision: int, count: int) -> bytes:
    """Return what `execute` would return for `count` plain puts at `revision`.

    Their responses are identical and contain only an inner header, so every length fits into one byte.
    """
    number = varint(revision)
    size = len(number)
    return SUCCEEDED + _EMPTY_PUT_RESPONSE % (size + 5, size + 3, size + 1, number) * count
