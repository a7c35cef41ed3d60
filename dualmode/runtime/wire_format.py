"""The bounds of the fields in a serialized protobuf message, for code that cannot parse the message as a whole.

A field starts with its *tag*, a varint of the field's number and its *wire type*, which tells how long the content is.
"""

from __future__ import annotations

from typing import Final

from dualmode.runtime.varints import read_varint

#: The wire types. Strings, bytes and messages are length-delimited, and all numbers in etcd's messages are varints.
VARINT: Final = 0
FIXED64: Final = 1
LENGTH_DELIMITED: Final = 2
GROUP_START: Final = 3
GROUP_END: Final = 4
FIXED32: Final = 5

_FIXED_BYTES: Final = {FIXED64: 8, FIXED32: 4}


def tag_of(number: int, wire_type: int) -> int:
    """Return the tag of the field with this number and wire type."""
    return number << 3 | wire_type


def split_tag(tag: int) -> tuple[int, int]:
    """Return the field number and the wire type in `tag`."""
    return tag >> 3, tag & 7


def field_at(data: bytes, position: int) -> tuple[int, int, int]:
    """Return the tag of the field at `position`, and the offsets at which its content starts and ends.

    The content may end beyond `data`. It is empty for the tags of a group, and for an undefined wire type. Raises
    `IndexError` if the tag, the length or a varint's value is truncated or too long.
    """
    tag, start = read_varint(data, position)
    wire_type = tag & 7
    if wire_type == LENGTH_DELIMITED:
        size_bytes, start = read_varint(data, start)
        return tag, start, start + size_bytes
    if wire_type == VARINT:
        return tag, start, read_varint(data, start)[1]
    return tag, start, start + _FIXED_BYTES.get(wire_type, 0)
