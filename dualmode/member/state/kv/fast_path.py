"""Hand-written parsers for the most common KV requests, which are several times cheaper than protobuf objects.

They accept a Put of only a key and a value, a Txn of single-key comparisons and such puts (with any failure branch),
and a Txn of single-key reads. For any other shape, or any encoding that a serializer would not produce, they return
None and the caller uses protobuf, which also reports malformed input.

    PutRequest { key = 1, value = 2, lease = 3 ... }
    TxnRequest { compare = 1, success = 2, failure = 3 }        RequestOp { request_range = 1, request_put = 2 ... }
    Compare { result = 1, target = 2, key = 3, one of version, create_revision, mod_revision, value, lease = 4 .. 8,
              range_end = 64 }
"""

from __future__ import annotations

from typing import ClassVar, Final

from google.protobuf.message import DecodeError

from dualmode.api import etcdserverpb
from dualmode.member.state.kv import ranges, transaction_run
from dualmode.member.state.kv.transaction import (
    RANGE,
    UNLIMITED,
    Compare,
    Operation,
    PlainPut,
    Transaction,
    operation_of,
)
from dualmode.runtime.varints import read_varint

_COMPARE: Final = 0x0A
_SUCCESS: Final = 0x12
_FAILURE: Final = 0x1A
_REQUEST_PUT: Final = 0x12
_KEY: Final = 0x0A
_VALUE: Final = 0x12

_RESULT: Final = 0x08
_TARGET: Final = 0x10
_COMPARED_KEY: Final = 0x1A
#: The tag of the field that holds the operand, by comparison target.
_WANTED: Final = (0x20, 0x28, 0x30, 0x3A, 0x40)
_WANTED_VALUE: Final = 0x3A

#: The largest one-byte varint. Most lengths fit, and are read without a function call.
_ONE_BYTE: Final = 0x7F


def parse_txn(data: bytes, max_operations: int = UNLIMITED) -> Transaction | None:
    """Parse a TxnRequest whose success branch has only simple puts, or return None."""
    try:
        return _read(data, max_operations)
    except (IndexError, DecodeError):
        return None


def _read(data: bytes, max_operations: int) -> Transaction | None:
    at, end = 0, len(data)
    compares: list[Compare] = []
    while at < end and data[at] == _COMPARE:
        size, start = data[at + 1], at + 2
        if size > _ONE_BYTE:
            size, start = read_varint(data, at + 1)
        at = start + size
        compare = _read_compare(data, start, at)
        if compare is None or len(compares) == max_operations:
            return None
        compares.append(compare)
    puts: list[PlainPut] = []
    at = _read_puts(data, at, max_operations, puts)
    if not puts:
        return None
    if at == end:
        return Transaction(compares, None, [], puts)
    keys = _read_gets(data, at, _FAILURE, max_operations)
    if keys is not None:  # Kubernetes reads the key that it has failed to swap.
        return Transaction(compares, None, [Operation(RANGE, SimpleRange(key)) for key in keys], puts)
    others: list[bytes] = []
    while at < end and data[at] == _FAILURE:
        size, start = read_varint(data, at + 1)
        at = start + size
        if len(others) == max_operations:
            return None
        others.append(data[start:at])
    if at != end:
        return None
    left = max_operations - max(len(compares), len(puts), len(others))
    failure = []
    for one in others:
        operation = etcdserverpb.RequestOp.FromString(one)
        operation.DiscardUnknownFields()
        if operation.ByteSize() != len(one):  # protobuf ignores fields of the wrong wire type
            return None
        failure.append(operation_of(operation, left))
    return Transaction(compares, None, failure, puts)


def _read_compare(data: bytes, at: int, end: int) -> Compare | None:
    """Parse the Compare in `data[at:end]`, or return None. Reading beyond `end` always results in None."""
    result = target = 0
    if data[at] == _RESULT:
        result = data[at + 1]
        at += 2
    if data[at] == _TARGET:
        target = data[at + 1]
        at += 2
    if result > _ONE_BYTE or target >= len(_WANTED) or data[at] != _COMPARED_KEY:
        return None
    size, start = data[at + 1], at + 2
    if size > _ONE_BYTE:
        size, start = read_varint(data, at + 1)
    at = start + size
    key = data[start:at]
    wanted_tag = _WANTED[target]
    number = 0
    if at < end:
        if data[at] != wanted_tag:
            return None
        number, at = read_varint(data, at + 1)
    if wanted_tag == _WANTED_VALUE:
        start, at = at, at + number
        return Compare(key, b"", result, target, data[start:at]) if at == end else None
    if number >> 63:  # negative or out of range
        return None
    return Compare(key, b"", result, target, number) if at == end else None


def _read_puts(data: bytes, at: int, maximum: int, puts: list[PlainPut]) -> int:
    """Append the simple puts that start at `at` to `puts`, and return the position after them.

    Puts with keys and values of equal length have identical tags and lengths. These are compared with the previous
    put's instead of being parsed again.
    """
    end = len(data)
    head = middle = b""
    key_size = value_size = 0
    while at < end and data[at] == _SUCCESS and len(puts) < maximum:
        is_alike = False
        if head:
            key_start = at + len(head)
            key_end = key_start + key_size
            value_start = key_end + len(middle)
            value_end = value_start + value_size
            is_alike = data[at:key_start] == head and data[key_end:value_start] == middle
        if not is_alike:
            size, start = read_varint(data, at + 1)
            value_end = start + size
            if data[start] != _REQUEST_PUT:
                return at
            size, start = read_varint(data, start + 1)
            if start + size != value_end or data[start] != _KEY:
                return at
            key_size, key_start = data[start + 1], start + 2
            if key_size > _ONE_BYTE:
                key_size, key_start = read_varint(data, start + 1)
            value_start = key_end = key_start + key_size
            value_size = 0
            if key_end < value_end:
                if data[key_end] != _VALUE:
                    return at
                value_size, value_start = read_varint(data, key_end + 1)
            if value_start + value_size != value_end or value_end > end:
                return at
            head, middle = data[at:key_start], data[key_end:value_start]
        puts.append((data[key_start:key_end], data[value_start:value_end]))
        at = value_end
    return at


class SimplePut:
    """A stand-in for a PutRequest that has only a key and a value."""

    __slots__ = ("key", "value")

    lease: ClassVar[int] = 0
    prev_kv: ClassVar[bool] = False
    ignore_value: ClassVar[bool] = False
    ignore_lease: ClassVar[bool] = False

    def __init__(self, key: bytes, value: bytes) -> None:
        self.key = key
        self.value = value


class SimpleRange:
    """A stand-in for a RangeRequest that has only a key."""

    __slots__ = ("key",)

    range_end: ClassVar[bytes] = b""
    limit: ClassVar[int] = 0
    revision: ClassVar[int] = 0
    sort_order: ClassVar[int] = 0
    sort_target: ClassVar[int] = 0
    serializable: ClassVar[bool] = False
    keys_only: ClassVar[bool] = False
    count_only: ClassVar[bool] = False
    min_mod_revision: ClassVar[int] = 0
    max_mod_revision: ClassVar[int] = 0
    min_create_revision: ClassVar[int] = 0
    max_create_revision: ClassVar[int] = 0

    def __init__(self, key: bytes) -> None:
        self.key = key


def parse_put(data: bytes) -> SimplePut | None:
    """Parse a PutRequest that has only a non-empty key and a value, or return None."""
    try:
        if data[0] != _KEY:
            return None
        size, start = data[1], 2
        if size > _ONE_BYTE:
            size, start = read_varint(data, 1)
        end = start + size
        if not size or data[end] != _VALUE:
            return None
        value_size, value_start = read_varint(data, end + 1)
    except IndexError:
        return None
    if value_start + value_size != len(data):
        return None
    return SimplePut(data[start:end], data[value_start:])


_REQUEST_RANGE: Final = 0x0A
#: The three tags and three one-byte lengths that precede a short key.
_LEAD_BYTES: Final = 6
_LONGEST_KEY_BYTES: Final = 0x7F - 4


def parse_gets(data: bytes, maximum: int) -> list[bytes] | None:
    """Return the keys of a TxnRequest that only reads between 1 and `maximum` single keys, or None."""
    return _read_gets(data, 0, _SUCCESS, maximum)


def _read_gets(data: bytes, at: int, branch_tag: int, maximum: int) -> list[bytes] | None:
    """Return the keys if the rest of `data` is a branch that reads between 1 and `maximum` single keys, or None."""
    end = len(data)
    keys: list[bytes] = []
    while at < end:
        if end - at <= _LEAD_BYTES or len(keys) == maximum:
            return None
        size = data[at + 5]
        if (
            data[at] != branch_tag
            or data[at + 1] != size + 4
            or data[at + 2] != _REQUEST_RANGE
            or data[at + 3] != size + 2
            or data[at + 4] != _KEY
            or not 0 < size <= _LONGEST_KEY_BYTES
        ):
            return None
        start = at + _LEAD_BYTES
        at = start + size
        keys.append(data[start:at])
    return keys if keys and at == end else None


def gets_response(found: list[bytes | None], revision: int, header_field: bytes) -> bytes:
    """Return the serialized TxnResponse for `parse_gets`. `found` has each key's KeyValue, or None if it is absent."""
    header = transaction_run.inner_header(revision)
    parts = [header_field, transaction_run.SUCCEEDED]
    for kv in found:
        parts += transaction_run.response(transaction_run.RANGE_RESPONSE, ranges.one_key(kv, header))
    return b"".join(parts)
