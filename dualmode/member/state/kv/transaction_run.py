"""Decides: a Txn: which branch of the whole tree is taken, whether it can be done, then its operations in order.

Three passes, as etcd has it, so that a transaction is done entirely or not at all:

1. every compare of the tree, nested ones too, is evaluated against the state before the transaction;
2. the operations on the path that was found are checked (leases exist, ignored fields have something to keep,
   revisions can be read);
3. they are executed; each sees what the earlier ones wrote; all writes share one revision.

Answers are put together as bytes: an operation's answer is field 1 to 4 of a ResponseOp inside field 3 of TxnResponse.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from dualmode import errors
from dualmode.member.state.kv import ranges, writes
from dualmode.member.state.kv.transaction import (
    DELETE_RANGE,
    PUT,
    RANGE,
    TXN,
    Compare,
    Operation,
    RangeReader,
    Transaction,
)
from dualmode.runtime.varints import varint
from dualmode.storage.mvcc import keyvalue

_EQUAL: Final = 0
_GREATER: Final = 1
_LESS: Final = 2
_NOT_EQUAL: Final = 3
#: By target: the tag of what is compared, in a record.
_TAGS: Final = (
    keyvalue.VERSION_TAG,
    keyvalue.CREATE_REVISION_TAG,
    keyvalue.MOD_REVISION_TAG,
    keyvalue.VALUE_TAG,
    keyvalue.LEASE_TAG,
)
_VALUE: Final = 3

#: The field `succeeded`, an empty header, and by tag what an operation of a kind is answered with.
SUCCEEDED: Final = b"\x10\x01"
NO_HEADER: Final = b"\x0a\x00"
RANGE_RESPONSE: Final = b"\x0a"
TXN_RESPONSE: Final = b"\x22"

#: One boolean per transaction of the tree, parents before children, in the order they are met on the taken path.
Path = list[bool]


def holds(view: ranges.ReadView, transaction: Transaction) -> bool:
    """Whether all compares of a transaction hold, those of nested ones apart."""
    for compare in transaction.compares:  # noqa: SIM110 - a generator costs more than the one compare there mostly is
        if not _holds(view, compare):
            return False
    return True


def evaluate(view: ranges.ReadView, transaction: Transaction, taken: bool) -> Path:
    """Pass 1: the branch each transaction on the taken path takes; `taken` is what `holds` says of this one."""
    path = [taken]
    for operation in transaction.success if taken else transaction.failure:
        if operation.kind == TXN:
            path += evaluate(view, operation.request, holds(view, operation.request))
    return path


def _holds(view: ranges.ReadView, compare: Compare) -> bool:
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
    """A key that is not there compares as all zero, but has no value that could compare to anything."""
    return compare.target != _VALUE and _compares(0, compare)


def record_holds(kv: bytes, compare: Compare) -> bool:
    """Whether one record is as the compare wants it."""
    target = compare.target
    if target == _VALUE:
        return _compares(keyvalue.value_of(kv), compare)
    return _compares(keyvalue.number_of(kv, _TAGS[target]) if 0 <= target < len(_TAGS) else 0, compare)


def _compares(have: Any, compare: Compare) -> bool:
    """Whether `have`, a number or a value, is to the wanted one as the condition says. A result that this version does
    not know holds always, as in etcd."""
    result, wanted = compare.result, compare.wanted
    if result == _EQUAL:
        return bool(have == wanted)
    if result == _GREATER:
        return bool(have > wanted)
    if result == _LESS:
        return bool(have < wanted)
    return result != _NOT_EQUAL or bool(have != wanted)


def check(
    store: writes.WriteView,
    leases: writes.Leases,
    transaction: Transaction,
    path: Path,
    compacted: int,
    reports_first: Callable[[], bool],
) -> None:
    """Pass 2; raises what etcd raises, having changed nothing. Where several operations cannot be done, what is wrong
    with a put is told before what is wrong with a range, wherever they stand; or, if `reports_first`, what
    stands first.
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
    """The operations that are taken, nested ones in their place."""
    if len(path) == 1:
        return transaction.success if path[0] else transaction.failure
    taken: list[Operation] = []
    _take_operations(transaction, path, 0, taken)
    return taken


def _raise_first(store: writes.WriteView, leases: writes.Leases, operations: list[Operation], compacted: int) -> None:
    for operation in operations:
        if operation.kind == PUT:
            writes.check_put(store, leases, operation.request)
        elif operation.kind == RANGE:
            _check_revision(store, operation.request.revision, compacted)


def _take_operations(transaction: Transaction, path: Path, position: int, taken: list[Operation]) -> int:
    """Adds the operations on the taken path, nested ones in their place; gives the position in the path behind it."""
    branch = transaction.success if path[position] else transaction.failure
    position += 1
    for operation in branch:
        if operation.kind == TXN:
            position = _take_operations(operation.request, path, position, taken)
        else:
            taken.append(operation)
    return position


def _check_revision(store: writes.WriteView, revision: int, compacted: int) -> None:
    if revision > store.revision:
        raise errors.FUTURE_REVISION
    if revision != 0 and revision < compacted:
        raise errors.COMPACTED


def execute(store: writes.WriteView, transaction: Transaction, path: Path) -> bytes:
    """Pass 3: the serialised TxnResponse without its header, which tells the revision afterwards: whoever has it puts
    it in front."""
    parts: list[bytes] = []
    _execute(store, transaction.range_reader, transaction, path, 0, parts)
    return b"".join(parts)


def _execute(
    store: writes.WriteView,
    reader: RangeReader | None,
    transaction: Transaction,
    path: Path,
    position: int,
    parts: list[bytes],
) -> int:
    """Adds the fields of the answer behind its header; gives the position in the path behind this transaction."""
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
            answer = _inner_header(store) if previous is None else _inner_header(store) + ranges.field(previous)
            tag = b"\x12"
        elif kind == RANGE and reader is not None:
            answer, tag = reader.read(operation.request, _inner_header(store)), RANGE_RESPONSE
        elif kind == RANGE:
            answer, tag = ranges.execute(store, operation.request, _inner_header(store)), RANGE_RESPONSE
        elif kind == DELETE_RANGE:
            answer, tag = writes.delete_range(store, operation.request, lambda: _inner_header(store)), b"\x1a"
        else:
            inner = [NO_HEADER]
            position = _execute(store, reader, operation.request, path, position, inner)
            answer, tag = b"".join(inner), TXN_RESPONSE
        parts += response(tag, answer)
    return position


def response_start(tag: bytes, size_bytes: int) -> bytes:
    """What stands in front of an operation's answer of this length, as a field of the whole."""
    size = varint(size_bytes)
    return b"\x1a" + varint(1 + len(size) + size_bytes) + tag + size


def response(tag: bytes, response: bytes) -> tuple[bytes, ...]:
    """An operation's answer as a field of the whole, in pieces to be joined."""
    size = varint(len(response))
    return b"\x1a", varint(1 + len(size) + len(response)), tag, size, response


def inner_header(revision: int) -> bytes:
    """Inside a transaction a header carries the revision and nothing else."""
    header = b"\x18" + varint(revision)
    return b"\x0a" + varint(len(header)) + header


def _inner_header(store: writes.WriteView) -> bytes:
    """With the revision that is being written, once it has begun."""
    return inner_header(store.current_revision)


def only_deletion(branch: list[Operation]) -> Any | None:
    """The request of a branch that does nothing but one deletion."""
    return branch[0].request if len(branch) == 1 and branch[0].kind == DELETE_RANGE else None


def deletion_response(store: writes.WriteView, taken: bool, count: int, previous: list[bytes]) -> bytes:
    """What `execute` gives for a branch of that kind, once it is done."""
    answer = writes.delete_range_response(_inner_header(store), count, previous)
    body = b"".join(response(b"\x1a", answer))
    return b"\x10\x01" + body if taken else body


def puts_response(revision: int, count: int) -> bytes:
    """What `execute` gives for so many plain puts at one revision: they are all answered alike, and all that is in an
    answer is an inner header. That is short, so each length is one byte."""
    number = varint(revision)
    size = len(number)
    return b"\x10\x01" + b"\x1a%c\x12%c\x0a%c\x18%b" % (size + 5, size + 3, size + 1, number) * count
