"""The revision that a snapshot must have reached, which its request carries in an unknown field.

A load balancer that routes each call can send a linearizable read to one member and the snapshot's request to another.
Only the member that supplies the snapshot can tell whether it has what that read has seen. etcd ignores the field.
"""

from __future__ import annotations

from typing import Final

from dualmode.api import etcdserverpb
from dualmode.api.protobuf_versions import unknown_fields_of
from dualmode.runtime.varints import varint

_FIELD: Final = 1001


def request_for(revision: int) -> bytes:
    """Return a serialised SnapshotRequest for a store at `revision` or later. With 0, any store will do."""
    return varint(_FIELD << 3) + varint(revision) if revision else b""


def required_revision(request: etcdserverpb.SnapshotRequest) -> int:
    """Return the revision that `request` requires, or 0."""
    unknown = unknown_fields_of(request)
    fields = (unknown[position] for position in range(len(unknown)))
    return next((field.data for field in fields if field.field_number == _FIELD and isinstance(field.data, int)), 0)
