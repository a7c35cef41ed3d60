"""Decides: the bytes of a RangeRequest, and the keys and values in those of a RangeResponse, without protobuf.

RangeResponse { header = 1, kvs = 2, more = 3, count = 4 }    KeyValue { key = 1, ..., value = 5, lease = 6 }
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from dualmode.runtime.varints import read_varint, varint

#: Names of the fields by number, from 1 on.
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
#: Of a field: a number, or so many bytes.
_VARINT, _BYTES = 0, 2


def request(fields: Mapping[str, bytes | int]) -> bytes:
    """RangeRequest."""
    parts = []
    for number, name in enumerate(_REQUEST, 1):
        value = fields[name]
        if isinstance(value, bytes) and value:
            parts += [varint(number << 3 | _BYTES), varint(len(value)), value]
        elif not isinstance(value, bytes) and value:
            parts += [varint(number << 3 | _VARINT), varint(value)]
    return b"".join(parts)


def printed(response: bytes, value_only: bool) -> bytes:
    """Each key of a RangeResponse with its value, a line each."""
    lines = []
    for number, kv in _fields(response):
        if number == _KVS:
            pair = dict(_fields(kv))
            lines += [pair.get(_VALUE, b"")] if value_only else [pair.get(_KEY, b""), pair.get(_VALUE, b"")]
    return b"".join(line + b"\n" for line in lines)


def _fields(message: bytes) -> Iterator[tuple[int, bytes]]:
    """Number and bytes of each field that has bytes."""
    position = 0
    while position < len(message):
        tag, position = read_varint(message, position)
        size, position = read_varint(message, position)  # of a field that is a number it is the number
        if tag & 7 == _BYTES:
            yield tag >> 3, message[position : position + size]
            position += size
