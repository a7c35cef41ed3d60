"""Encoding of protobuf messages as JSON. It is several times faster than json_format, and is tested against it."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from json.encoder import encode_basestring
from typing import Any

from pybase64 import b64encode_as_string

from dualmode.rpc.gateway.json_fields import JsonField, Shape, by_number

Encode = Callable[[JsonField, Any], str]


def _enum(field: JsonField, value: int) -> str:
    """Encode an enum value by name, or as a number if it has no name."""
    name = field.names.get(value)
    return str(value) if name is None else f'"{name}"'


_ENCODERS: dict[Shape, Encode] = {
    Shape.BYTES: lambda _, value: f'"{b64encode_as_string(value)}"',
    Shape.STRING: lambda _, value: encode_basestring(value),
    Shape.BOOL: lambda _, value: "true" if value else "false",
    Shape.INTEGER: lambda _, value: str(value),
    Shape.LONG: lambda _, value: f'"{value}"',
    Shape.ENUM: _enum,
    Shape.MESSAGE: lambda _, value: encode(value),
}


#: The field's name, its `"name":` prefix, its encoder, whether it repeats, whether it has presence, and the field.
_Step = tuple[str, str, Encode, bool, bool, JsonField]


@cache
def _steps(descriptor: Any) -> tuple[_Step, ...]:
    """Return the encoding steps for the fields of a message type."""
    return tuple(
        (field.name, field.prefix, _ENCODERS[field.shape], field.is_repeated, field.has_presence, field)
        for field in by_number(descriptor).values()
    )


def encode(message: Any) -> str:
    """Return the compact proto3 JSON of a message. The protobuf parser has already limited its depth.

    Reading each field costs a quarter as much as `ListFields`, which allocates an object per field.
    """
    parts = []
    for name, prefix, encode_value, is_repeated, has_presence, field in _steps(message.DESCRIPTOR):
        if has_presence:
            if message.HasField(name):
                parts.append(prefix + encode_value(field, getattr(message, name)))
            continue
        value = getattr(message, name)
        if is_repeated:
            if value:
                parts.append(prefix + "[" + ",".join([encode_value(field, element) for element in value]) + "]")
        elif value:
            parts.append(prefix + encode_value(field, value))
    return f"{{{','.join(parts)}}}"


def encode_fields(message: Any) -> list[tuple[str, bool, str]]:
    """Return the fields that `encode` would write, each as (prefix, is a list, value or joined elements)."""
    found = []
    for name, prefix, encode_value, is_repeated, has_presence, field in _steps(message.DESCRIPTOR):
        if has_presence and not message.HasField(name):
            continue
        value = getattr(message, name)
        if is_repeated:
            value = ",".join([encode_value(field, element) for element in value])
            if value:
                found.append((prefix, True, value))
        elif value or has_presence:
            found.append((prefix, False, encode_value(field, value)))
    return found
