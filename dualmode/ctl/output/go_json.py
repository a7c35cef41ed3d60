"""JSON encoding of protobuf messages that matches Go's `encoding/json`, as etcdctl uses it."""

from __future__ import annotations

from binascii import b2a_base64
from collections.abc import Iterator
from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.api.protobuf_versions import is_repeated

#: Characters that Go escapes by default, to make JSON safe inside HTML.
_JSON_ESCAPES: Final = {
    "<": "\\u003c",
    ">": "\\u003e",
    "&": "\\u0026",
    "\u2028": "\\u2028",
    "\u2029": "\\u2029",
}
#: The output of a range is written whenever it has reached this size.
_CHUNK_BYTES: Final = 256 << 10


def to_json(value: Any) -> str:
    """Encode `value` as one line of compact JSON, preserving key order."""
    import json  # deferred, to keep the start of other formats fast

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


def range_json(response: pb.RangeResponse) -> Iterator[bytes]:
    """Yield `to_json(as_struct(response))` and a newline, in chunks, without building the structure of its keys."""
    outline = pb.RangeResponse(
        kvs=[mvccpb.KeyValue()] if response.kvs else [], more=response.more, count=response.count
    )
    if response.HasField("header"):
        outline.header.CopyFrom(response.header)
    before, _, after = to_json(as_struct(outline)).encode().partition(b"[{}]")
    chunk, separator = bytearray(before), b"["
    for kv in response.kvs:
        chunk += separator
        chunk += _key_value_json(kv)
        separator = b","
        if len(chunk) >= _CHUNK_BYTES:
            yield bytes(chunk)
            chunk.clear()
    yield bytes(chunk) + (b"]" if response.kvs else b"") + after + b"\n"


def _key_value_json(kv: mvccpb.KeyValue) -> bytes:
    key, created, modified, version = kv.key, kv.create_revision, kv.mod_revision, kv.version
    if not (key and created and modified and version):  # No server stores such a key.
        return to_json(as_struct(kv)).encode()
    value = b',"value":"%b"' % b2a_base64(data, newline=False) if (data := kv.value) else b""
    lease = b',"lease":%d' % kv.lease if kv.lease else b""
    fields = (b2a_base64(key, newline=False), created, modified, version, value, lease)
    return b'{"key":"%b","create_revision":%d,"mod_revision":%d,"version":%d%b%b}' % fields


def in_base64(data: bytes) -> str:
    """Encode bytes as base64 text for JSON."""
    return b2a_base64(data, newline=False).decode()
