"""Encoding of a RangeRequest and decoding of a RangeResponse's keys and values, without importing protobuf.

RangeResponse { header = 1, kvs = 2, more = 3, count = 4 }
KeyValue { key = 1, ..., value = 5, lease = 6 }
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from dualmode.runtime.varints import read_varint, varint

#: The request's field names in order of field number, starting at 1.
_REQUEST: Final = (
    "key",
    "range_end",
    "limit",
    "revision",
    "sort_order",
    "sort_target",
    "serializable",
    "keys_only",
    "count_only",
    "min_mod_revision",
    "max_mod_revision",
    "min_create_revision",
    "max_create_revision",
)
_KVS, _KEY, _VALUE = 2, 1, 5
#: Protobuf wire types.
_VARINT, _BYTES = 0, 2


def request(fields: Mapping[str, bytes | int]) -> bytes:
    """Serialize a RangeRequest with the given fields."""
    parts = []
    for number, name in enumerate(_REQUEST, 1):
        value = fields[name]
        if isinstance(value, bytes) and value:
            parts += [varint(number << 3 | _BYTES), varint(len(value)), value]
        elif not isinstance(value, bytes) and value:
            parts += [varint(number << 3 | _VARINT), varint(value)]
    return b"".join(parts)


def printed(response: bytes, value_only: bool) -> bytes:
    """Format the keys and values of a serialized RangeResponse, one per line."""
    lines = []
    for number, kv in _fields(response):
        if number == _KVS:
            pair = dict(_fields(kv))
            lines += [pair.get(_VALUE, b"")] if value_only else [pair.get(_KEY, b""), pair.get(_VALUE, b"")]
    return b"".join(line + b"\n" for line in lines)


def _fields(message: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the number and contents of each length-delimited field in `message`."""
    position = 0
    while position < len(message):
        tag, position = read_varint(message, position)
        size, position = read_varint(message, position)  # for a varint field, this is its value
        if tag & 7 == _BYTES:
            yield tag >> 3, message[position : position + size]
            position += size
