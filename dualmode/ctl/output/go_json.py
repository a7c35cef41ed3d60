"""JSON encoding of protobuf messages that matches Go's `encoding/json`, as etcdctl uses it."""

from __future__ import annotations

import base64
import json
from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from dualmode.api.protobuf_versions import is_repeated

#: Characters that Go escapes by default, to make JSON safe inside HTML.
_JSON_ESCAPES: Final = {
    "<": "\\u003c",
    ">": "\\u003e",
    "&": "\\u0026",
    "\u2028": "\\u2028",
    "\u2029": "\\u2029",
}


def to_json(value: Any) -> str:
    """Encode `value` as one line of compact JSON, preserving key order."""
    text = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    for character, escape in _JSON_ESCAPES.items():
        if character in text:
            text = text.replace(character, escape)
    return text


def as_struct(message: Message) -> dict[str, Any]:
    """Convert a message into the fields of its Go struct.

    Fields keep etcd's names, bytes become base64, empty fields are omitted, and a `oneof` becomes a nested object.
    """
    result: dict[str, Any] = {}
    for field in message.DESCRIPTOR.fields:
        oneof = field.containing_oneof
        if oneof is not None:
            name = oneof.name[:1].upper() + oneof.name[1:]
            if message.HasField(field.name):
                result[name] = {field.name: _value(field.type, getattr(message, field.name))}
            else:
                result.setdefault(name, None)
            continue
        value = getattr(message, field.name)
        if is_repeated(field):
            if len(value):
                result[field.name] = [_value(field.type, item) for item in value]
        elif field.type == FieldDescriptor.TYPE_MESSAGE:
            if message.HasField(field.name):
                result[field.name] = as_struct(value)
        elif value:
            result[field.name] = _value(field.type, value)
    return result


def _value(field_type: int, value: Any) -> Any:
    if field_type == FieldDescriptor.TYPE_MESSAGE:
        return as_struct(value)
    return in_base64(value) if field_type == FieldDescriptor.TYPE_BYTES else value


def in_base64(data: bytes) -> str:
    """Encode bytes as base64 text for JSON."""
    return base64.b64encode(data).decode()
