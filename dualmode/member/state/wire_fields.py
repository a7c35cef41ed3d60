"""Field-by-field access to serialized protobuf messages that the protobuf library would reject as a whole."""

from __future__ import annotations

from collections.abc import Iterator

from google.protobuf.message import DecodeError

from dualmode.runtime.varints import varint
from dualmode.runtime.wire_format import FIXED32, GROUP_END, GROUP_START, LENGTH_DELIMITED, field_at, split_tag, tag_of

#: The field number, the wire type, and the content without tag or length.
Field = tuple[int, int, bytes]


def read(data: bytes) -> Iterator[Field]:
    """Yield a message's fields in order. Raises `DecodeError` if it is malformed.

    Groups are skipped: no etcd message has any, and etcd does not validate the content of unknown ones.
    """
    at = depth = 0
    try:
        while at < len(data):
            tag, start, at = field_at(data, at)
            number, kind = split_tag(tag)
            if kind in (GROUP_START, GROUP_END):
                depth += 1 if kind == GROUP_START else -1
            if not number or kind > FIXED32 or depth < 0 or at > len(data):
                raise IndexError
            if not depth and kind != GROUP_END:
                yield number, kind, data[start:at]
        if depth:
            raise IndexError
    except IndexError:
        raise DecodeError("the protobuf message is truncated or malformed") from None


def write(field: Field) -> bytes:
    """Serialize one field."""
    number, kind, content = field
    tag = varint(tag_of(number, kind))
    return tag + varint(len(content)) + content if kind == LENGTH_DELIMITED else tag + content
