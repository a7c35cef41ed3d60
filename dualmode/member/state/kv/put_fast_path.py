"""Decides: puts of key and value and nothing else, read from their bytes. Nearly all puts are such.

    PutRequest { key = 1, value = 2, lease = 3, prev_kv = 4, ignore_value = 5, ignore_lease = 6 }

A protobuf object makes its bytes anew each time it is asked for a field, and a put is asked nine times on its way from
the socket to the store. Whatever has another shape is left to protobuf.
"""

from __future__ import annotations

from typing import ClassVar, Final

from dualmode.runtime.varints import read_varint

_KEY: Final = 0x0A
_VALUE: Final = 0x12
#: The greatest number that takes one byte.
_ONE_BYTE: Final = 0x7F


class UsualPut:
    """Stands for a PutRequest: all of its fields are here, those that it does not have with their defaults."""

    __slots__ = ("key", "value")

    lease: ClassVar[int] = 0
    prev_kv: ClassVar[bool] = False
    ignore_value: ClassVar[bool] = False
    ignore_lease: ClassVar[bool] = False

    def __init__(self, key: bytes, value: bytes) -> None:
        self.key = key
        self.value = value


def read(data: bytes) -> UsualPut | None:
    """The put, which has a key; None: ask protobuf, which also says what is wrong with bytes that are no PutRequest."""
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
    return UsualPut(data[start:end], data[value_start:])
