"""Support for user and role names that are not valid UTF-8.

etcd up to 3.6 accepts any bytes as a name, for example from a Latin-1 terminal, but Python's protobuf rejects such
messages. Each invalid byte is therefore read as a private-use character at the end of Unicode, and written back as the
original byte. The log and the store then match etcd's, and the name can still be sent to clients.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from dualmode.api.name_text import STAND_INS, name_text
from dualmode.member.state import wire_fields

_STOOD_FOR: Final = {there: here for here, there in STAND_INS.items()}
#: The UTF-8 prefix of all these characters, which is rare in any other text.
_FIRST_BYTES: Final = b"\xf4\x8f"


def encode(name: str) -> bytes:
    """Return the original bytes of a name."""
    return name.encode() if name.isascii() else name.translate(_STOOD_FOR).encode("utf-8", "surrogateescape")


def readable(data: bytes, descriptor: Any) -> bytes:
    """Return a serialized message with valid UTF-8 strings and without unknown fields. Raises `DecodeError`."""
    return _rewritten(data, descriptor, _with_stand_ins)


def serialised(message: Any) -> bytes:
    """Serialize a message with its names in their original bytes, as etcd would."""
    data: bytes = message.SerializeToString()
    return _rewritten(data, message.DESCRIPTOR, _as_it_was) if _FIRST_BYTES in data else data


def _with_stand_ins(text: bytes) -> bytes:
    return name_text(text).encode()


def _as_it_was(text: bytes) -> bytes:
    return encode(text.decode())


def _rewritten(data: bytes, descriptor: Any, change: Callable[[bytes], bytes]) -> bytes:
    parts = []
    for number, kind, content in wire_fields.read(data):
        field = descriptor.fields_by_number.get(number)
        if field is None:
            continue
        if field.message_type is not None:
            content = _rewritten(content, field.message_type, change)
        elif field.type == field.TYPE_STRING or field.name == "name":  # stored users and roles have a bytes name
            content = change(content)
        parts.append(wire_fields.write((number, kind, content)))
    return b"".join(parts)
