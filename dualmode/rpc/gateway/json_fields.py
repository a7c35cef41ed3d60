"""Cached descriptions of message fields for the JSON mapping.

The rules are those of etcd's gateway. Output uses the original field names (`range_end`, `ID`), and input also accepts
lowerCamelCase. Bytes are base64, 64-bit integers are decimal strings, enums are names, and default values are omitted.
"""

from __future__ import annotations

from enum import IntEnum, auto
from functools import cache
from typing import Any

from google.protobuf.descriptor import FieldDescriptor

from dualmode.api.protobuf_versions import is_repeated
from dualmode.runtime.frozen import frozen


class Shape(IntEnum):
    """The JSON representation of a value. etcd's messages have no floats or maps."""

    BYTES = auto()
    STRING = auto()
    BOOL = auto()
    INTEGER = auto()
    #: A 64-bit integer, written as a string because JavaScript numbers would lose precision.
    LONG = auto()
    ENUM = auto()
    MESSAGE = auto()


_SHAPES = {
    FieldDescriptor.TYPE_BYTES: Shape.BYTES,
    FieldDescriptor.TYPE_STRING: Shape.STRING,
    FieldDescriptor.TYPE_BOOL: Shape.BOOL,
    FieldDescriptor.TYPE_INT32: Shape.INTEGER,
    FieldDescriptor.TYPE_UINT32: Shape.INTEGER,
    FieldDescriptor.TYPE_INT64: Shape.LONG,
    FieldDescriptor.TYPE_UINT64: Shape.LONG,
    FieldDescriptor.TYPE_ENUM: Shape.ENUM,
    FieldDescriptor.TYPE_MESSAGE: Shape.MESSAGE,
}

_RANGES = {
    FieldDescriptor.TYPE_INT32: (-(1 << 31), (1 << 31) - 1),
    FieldDescriptor.TYPE_UINT32: (0, (1 << 32) - 1),
    FieldDescriptor.TYPE_INT64: (-(1 << 63), (1 << 63) - 1),
    FieldDescriptor.TYPE_UINT64: (0, (1 << 64) - 1),
    FieldDescriptor.TYPE_ENUM: (-(1 << 31), (1 << 31) - 1),
}


@frozen
class JsonField:
    """One field of a message type."""

    name: str
    #: The text `"name":`.
    prefix: str
    shape: Shape
    is_repeated: bool
    #: Whether the field can be set independently of its value, as messages and members of a oneof can.
    has_presence: bool
    #: The minimum and maximum of an integer or enum.
    bounds: tuple[int, int]
    #: An enum's numbers by name, and its names by number.
    numbers: dict[str, int]
    names: dict[int, str]
    #: The descriptor of a message field's type.
    message: Any
    #: The name of the oneof that contains the field, or "".
    oneof: str


def _field(descriptor: Any) -> JsonField:
    kind = descriptor.type
    values = descriptor.enum_type.values if kind == FieldDescriptor.TYPE_ENUM else ()
    return JsonField(
        name=descriptor.name,
        prefix=f'"{descriptor.name}":',
        shape=_SHAPES[kind],
        is_repeated=is_repeated(descriptor),
        has_presence=descriptor.has_presence,
        bounds=_RANGES.get(kind, (0, 0)),
        numbers={value.name: value.number for value in values},
        names={value.number: value.name for value in values},
        message=descriptor.message_type,
        oneof=descriptor.containing_oneof.name if descriptor.containing_oneof is not None else "",
    )


@cache
def by_number(descriptor: Any) -> dict[int, JsonField]:
    """Return the fields of a message type by number."""
    return {field.number: _field(field) for field in descriptor.fields}


@cache
def by_json_name(descriptor: Any) -> dict[str, JsonField]:
    """Return the fields of a message type by each name that is accepted on input."""
    fields = by_number(descriptor)
    return {name: fields[field.number] for field in descriptor.fields for name in (field.name, field.json_name)}
