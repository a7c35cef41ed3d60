"""Field-by-field access to serialized protobuf messages that the protobuf library would reject as a whole."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from google.protobuf.message import DecodeError

from dualmode.runtime.varints import read_varint, varint

#: The wire type of length-delimited fields: strings, bytes and messages.
WITH_LENGTH: Final = 2
_VARINT: Final = 0
_GROUP_START: Final = 3
_GROUP_END: Final = 4
_FIXED_BYTES: Final = {1: 8, 5: 4}

#: The field number, the wire type, and the content without tag or length.
Field = tuple[int, int, bytes]


def read(data: bytes) -> Iterator[Field]:
    """Yield a message's fields in order. Raises `DecodeError` if it is malformed.

    Groups are skipped: no etcd message has any, and etcd does not validate the content of unknown ones.
    """
    at = depth = 0
    try:
        while at < len(data):
            tag, at = read_varint(data, at)
            kind = tag & 7
            if not tag >> 3:
                raise IndexError
            if kind in (_GROUP_START, _GROUP_END):
                depth += 1 if kind == _GROUP_START else -1
                if depth < 0:
                    raise IndexError
                continue
            if kind == WITH_LENGTH:
                size, at = read_varint(data, at)
                end = at + size
            elif kind == _VARINT:
                end = read_varint(data, at)[1]
            else:
                end = at + _FIXED_BYTES[kind]
            if end > len(data):
                raise IndexError
            if not depth:
                yield tag >> 3, kind, data[at:end]
            at = end
        if depth:
            raise IndexError
    except (IndexError, KeyError):
        raise DecodeError("the protobuf message is truncated or malformed") from None


def write(field: Field) -> bytes:
    """Serialize one field."""
    number, kind, content = field
    tag = varint(number << 3 | kind)
    return tag + varint(len(content)) + content if kind == WITH_LENGTH else tag + content
