"""The unknown fields with which dualmode extends the messages of the Maintenance service. etcd ignores them."""

from __future__ import annotations

from typing import Final

from google.protobuf.message import Message

from dualmode.api.protobuf_versions import unknown_fields_of
from dualmode.runtime.varints import varint

#: In a SnapshotRequest, 1 asks for every acknowledged write. A load balancer that routes each call can send a
#: linearizable read to one member and that request to another, so the member that supplies the snapshot reads itself.
IS_CURRENT: Final = 1001
#: In a SnapshotRequest, asks for the state that ended at this revision, and that a restore has replaced.
REPLACED_REVISION: Final = 1002
#: In a StatusRequest, a revision. In the response, the ID of its author (`storage/authors.py`).
AUTHOR: Final = 1003


def encode_field(field_number: int, value: int) -> bytes:
    """Return a serialised message that has only this field."""
    return varint(field_number << 3) + varint(value)


def field_in(message: Message, field_number: int) -> int:
    """Return the value of one of these fields, or 0 if `message` lacks it."""
    unknown = unknown_fields_of(message)
    fields = (unknown[position] for position in range(len(unknown)))
    return next((one.data for one in fields if one.field_number == field_number and isinstance(one.data, int)), 0)
