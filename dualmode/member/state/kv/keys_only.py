"""Bulk removal of values from serialized records.

Parsing a record in Python costs 1 µs, and a range can have thousands. So protobuf parses them all as a message type
without a value field, and discards the unknown fields in C.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from typing import Any


@cache
def _records() -> Any:
    """Return a message class whose field 2 is a list of `mvccpb.KeyValue` without the value.

    It is built on first use, because the imports add about 1% to the start-up time.
    """
    from google.protobuf import descriptor_pb2, descriptor_pool

    from dualmode.api.protobuf_versions import class_of

    file = descriptor_pb2.FileDescriptorProto(name="dualmode/keys_only.proto", package="dualmode", syntax="proto3")
    record = file.message_type.add(name="Record")
    kinds = descriptor_pb2.FieldDescriptorProto
    for number, name in ((1, "key"), (2, "create_revision"), (3, "mod_revision"), (4, "version"), (6, "lease")):
        kind = kinds.TYPE_BYTES if number == 1 else kinds.TYPE_INT64
        record.field.add(name=name, number=number, type=kind, label=kinds.LABEL_OPTIONAL)
    records = file.message_type.add(name="Records")
    records.field.add(
        name="kvs", number=2, type=kinds.TYPE_MESSAGE, type_name=".dualmode.Record", label=kinds.LABEL_REPEATED
    )
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return class_of(pool.FindMessageTypeByName("dualmode.Records"))


def without_values(fields: Iterable[bytes]) -> bytes:
    """Return the serialized `kvs` field without values. `fields` holds that field in chunks of any size."""
    records = _records().FromString(b"".join(fields))
    records.DiscardUnknownFields()
    return bytes(records.SerializeToString())
