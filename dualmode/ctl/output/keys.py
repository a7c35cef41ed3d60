"""Output of the `get`, `put`, `del`, `txn` and `watch` commands."""

from __future__ import annotations

from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.ctl.output.go_json import as_struct, range_json
from dualmode.ctl.output.go_strings import as_hex, quoted
from dualmode.ctl.output.reply import CommandResult, Fields, LeaseId, format_bool, header_fields


def pair(kv: mvccpb.KeyValue, in_hex: bool, value_only: bool = False) -> bytes:
    """Format a key and its value on separate lines."""
    form = as_hex if in_hex else bytes
    value = form(kv.value) + b"\n"
    return value if value_only else form(kv.key) + b"\n" + value


def pair_fields(kv: mvccpb.KeyValue, prefix: str = "") -> list[tuple[str, object]]:
    """Return the lines of the fields format for one key, with `prefix` before each name."""
    return [
        (f"{prefix}Key", quoted(kv.key)),
        (f"{prefix}CreateRevision", kv.create_revision),
        (f"{prefix}ModRevision", kv.mod_revision),
        (f"{prefix}Version", kv.version),
        (f"{prefix}Value", quoted(kv.value)),
        (f"{prefix}Lease", LeaseId(kv.lease)),
    ]


def format_range(response: pb.RangeResponse, in_hex: bool, value_only: bool = False) -> CommandResult:
    """Format the response to `get`."""

    def fields() -> Fields:
        lines = header_fields(response.header)
        for kv in response.kvs:
            lines += pair_fields(kv)
        return [*lines, ("More", format_bool(response.more)), ("Count", response.count)]

    def simple() -> bytes:
        return b"".join(pair(kv, in_hex, value_only) for kv in response.kvs)

    return CommandResult(simple, response, fields, json_chunks=lambda: range_json(response))


def format_put(response: pb.PutResponse, in_hex: bool) -> CommandResult:
    """Format the response to `put`."""

    def simple() -> bytes:
        return b"OK\n" + (pair(response.prev_kv, in_hex) if response.HasField("prev_kv") else b"")

    def fields() -> Fields:
        lines = header_fields(response.header)
        return lines + pair_fields(response.prev_kv, "Prev") if response.HasField("prev_kv") else lines

    return CommandResult(simple, response, fields)


def format_delete(response: pb.DeleteRangeResponse, in_hex: bool) -> CommandResult:
    """Format the response to `del`."""

    def fields() -> Fields:
        lines = [*header_fields(response.header), ("Deleted", response.deleted)]
        for kv in response.prev_kvs:
            lines += pair_fields(kv, "Prev")
        return lines

    return CommandResult(
        lambda: b"%d\n" % response.deleted + b"".join(pair(kv, in_hex) for kv in response.prev_kvs), response, fields
    )


def format_txn(response: pb.TxnResponse, in_hex: bool) -> CommandResult:
    """Format a transaction's outcome and the responses of its operations."""

    def inner() -> list[CommandResult]:
        return [_operation_reply(item, in_hex) for item in response.responses]

    def simple() -> bytes:
        return b"".join(
            [b"SUCCESS\n" if response.succeeded else b"FAILURE\n", *(b"\n" + reply.simple() for reply in inner())]
        )

    def fields() -> Fields:
        lines = [*header_fields(response.header), ("Succeeded", format_bool(response.succeeded))]
        for item in inner():
            assert item.fields is not None
            lines += item.fields()
        return lines

    return CommandResult(simple, response, fields)


def _operation_reply(item: pb.ResponseOp, in_hex: bool) -> CommandResult:
    if item.HasField("response_range"):
        return format_range(item.response_range, in_hex)
    if item.HasField("response_put"):
        return format_put(item.response_put, in_hex)
    if item.HasField("response_delete_range"):
        return format_delete(item.response_delete_range, in_hex)
    return format_txn(item.response_txn, in_hex)


def format_watch(response: pb.WatchResponse, in_hex: bool) -> CommandResult:
    """Format the events of a watch response."""

    def simple() -> bytes:
        parts = []
        for event in response.events:
            parts.append(event_type(event).encode() + b"\n")
            if event.HasField("prev_kv"):
                parts.append(pair(event.prev_kv, in_hex))
            parts.append(pair(event.kv, in_hex))
        return b"".join(parts)

    def fields() -> Fields:
        lines = header_fields(response.header)
        for event in response.events:
            lines.append(("Type", event_type(event)))
            if event.HasField("prev_kv"):
                lines += pair_fields(event.prev_kv, "Prev")
            lines += pair_fields(event.kv)
        return lines

    def struct() -> object:
        return {
            "Header": as_struct(response.header),
            "Events": [as_struct(event) for event in response.events],
            "CompactRevision": response.compact_revision,
            "Canceled": response.canceled,
            "Created": response.created,
        }

    return CommandResult(simple, response, fields, struct=struct)


def event_type(event: mvccpb.Event) -> str:
    """Return "PUT" or "DELETE"."""
    return "DELETE" if event.type else "PUT"
