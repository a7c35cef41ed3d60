"""The fields of an audit record that come from a request or a response.

Only the fields named here are copied, so a value, password or token cannot reach the log when the API gains a field.
Error messages are left out too, because they can quote the request.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from typing import Any, Final

from google.protobuf.message import DecodeError

from dualmode.api import etcdserverpb as pb
from dualmode.api.descriptors import POOL
from dualmode.api.protobuf_versions import class_of
from dualmode.errors import CODE_NAMES, Code
from dualmode.rpc.grpc.framing import PREFIX_BYTES, unframed

Record = dict[str, object]

#: Longer keys and names are truncated, so that a client cannot fill the backlog with a few requests.
MAX_KEY_BYTES: Final = 1024
#: Request fields that identify what a request acts on, and their names in a record.
_SUBJECT_FIELDS: Final = {
    "key": "key",
    "range_end": "range_end",
    "name": "name",
    "user": "name",
    "role": "role",
    "ID": "id",
    "targetID": "id",
    "memberID": "id",
    "peerURLs": "peer_urls",
    "lease": "lease",
    "revision": "at_revision",
    "start_revision": "at_revision",
}
#: Request fields whose own fields identify it: a permission, or the key of an election's leader.
_NESTED_FIELDS: Final = ("perm", "leader")

_HEADER_TAG: Final = b"\x0a"
_SUCCEEDED_FIELD: Final = b"\x10\x01"
_JSON_ERROR: Final = re.compile(rb'\s*\{\s*"(?:error|code)"')
_JSON_CODE: Final = re.compile(rb'"(?:grpc_)?code":\s*(\d{1,2})\b')
_JSON_HEADER: Final = re.compile(rb'"header":\s*\{[^}]*"revision":\s*"(\d+)"[^}]*\}(,\s*"succeeded":\s*true)?')
_JSON_LEASE: Final = re.compile(rb'"ID":\s*"(-?\d+)"')
#: The results that no applied write has. RESOURCE_EXHAUSTED is not one: it can replace a transaction's response.
REFUSALS: Final = frozenset({Code.INVALID_ARGUMENT.name, Code.PERMISSION_DENIED.name, Code.UNAUTHENTICATED.name})
_CODES: Final = {b"%d" % code: code.name for code in Code}
_CANCEL_REASON_CODES: Final = {f"rpc error: code = {name} ": Code(code).name for code, name in CODE_NAMES.items()}


@dataclass(frozen=True, slots=True)
class MethodShape:
    """What the audit log needs to know about an API method."""

    request: Any  #: the message class
    takes_stream: bool  #: whether the client sends a stream of requests
    is_streaming: bool  #: whether the server sends a stream of responses
    has_header: bool  #: whether responses start with a ResponseHeader


@cache
def describe_method(method: str) -> MethodShape:
    """Return the shape of a method in `api.methods`."""
    descriptor = POOL.FindMethodByName(method.replace("/", "."))
    has_header = "header" in descriptor.output_type.fields_by_name
    return MethodShape(
        class_of(descriptor.input_type), descriptor.client_streaming, descriptor.server_streaming, has_header
    )


def describe_request(request: Any) -> Record:
    """Return the keys, names and IDs that a request message refers to. See also `transactions`."""
    record: Record = {}
    for field, name in _subject_fields(request.DESCRIPTOR):
        value = getattr(request, field)
        if not value:
            continue
        if not name:
            record.update(describe_request(value))
        elif isinstance(value, int):
            record[name] = value if name == "at_revision" else f"{value:x}"  # etcdctl prints IDs in hexadecimal
        else:
            add_text(record, name, value if isinstance(value, str | bytes) else ",".join(value[:MAX_KEY_BYTES]))
    if (action := request.DESCRIPTOR.fields_by_name.get("action")) is not None:
        known = action.enum_type.values_by_number.get(request.action)
        record["action"] = str(request.action) if known is None else known.name
    return record


@cache
def _subject_fields(descriptor: Any) -> list[tuple[str, str]]:
    """Return the fields to copy from a message, each with its name in the record. Nested messages have no name."""
    fields = descriptor.fields_by_name
    return [(name, _SUBJECT_FIELDS.get(name, "")) for name in (*_SUBJECT_FIELDS, *_NESTED_FIELDS) if name in fields]


def add_text(record: Record, name: str, value: bytes | str) -> None:
    """Add a field that a client chose, truncated to MAX_KEY_BYTES, and in base64 if it is not text."""
    if len(value) > MAX_KEY_BYTES:
        value, record["truncated"] = value[:MAX_KEY_BYTES], True
    if isinstance(value, str):
        record[name] = value
        return
    try:
        record[name] = value.decode()
    except UnicodeDecodeError:
        record[f"{name}_base64"] = base64.b64encode(value).decode()


def grpc_result(status: bytes) -> str:
    """Return the name of a `grpc-status` value."""
    return _CODES.get(status, Code.UNKNOWN.name)


def json_result(http_status: bytes, start: bytes) -> str:
    """Return the name of the gRPC code in a response of the JSON gateway, given the start of its body."""
    if _JSON_ERROR.match(start) and (code := _JSON_CODE.search(start)):
        return grpc_result(code[1])
    if http_status in (b"200", b"101") and not _JSON_ERROR.match(start):
        return Code.OK.name
    return http_result(http_status)


def http_result(http_status: bytes) -> str:
    """Return the result of a request that has no gRPC code."""
    return f"HTTP {http_status.decode('latin-1')}"


def granted_lease(start: bytes, is_grpc: bool) -> Record:
    """Return the lease ID, which the member may have chosen, from the start of a LeaseGrant response body."""
    if not is_grpc:
        found = _JSON_LEASE.search(start)
        return {} if found is None else {"id": f"{int(found[1]):x}"}
    try:
        return describe_request(pb.LeaseGrantResponse.FromString(start[PREFIX_BYTES:]))
    except DecodeError:
        return {}


def read_grpc_header(start: bytes) -> tuple[int, bool]:
    """Return the revision (0 if absent) and a transaction's `succeeded` from the start of a gRPC response body."""
    # The header is the first field, and always short enough for a one-byte length.
    first = PREFIX_BYTES + 2
    if len(start) < first or start[0] or start[PREFIX_BYTES : PREFIX_BYTES + 1] != _HEADER_TAG:
        return 0, False
    end = first + start[first - 1]
    try:
        return pb.ResponseHeader.FromString(start[first:end]).revision, start.startswith(_SUCCEEDED_FIELD, end)
    except DecodeError:
        return 0, False


def read_json_header(start: bytes) -> tuple[int, bool]:
    """Return the revision (0 if absent) and a transaction's `succeeded` from the start of a JSON response body."""
    found = _JSON_HEADER.search(start)
    return (0, False) if found is None else (int(found[1]), found[2] is not None)


def watch_creations(data: bytes, is_grpc: bool) -> Iterator[Record]:
    """Yield the result and revision of each `created` response among complete messages of a watch stream."""
    if is_grpc:
        for response in map(pb.WatchResponse.FromString, unframed(data)):
            if response.created:
                yield _creation(response.canceled, response.cancel_reason, response.header.revision)
        return
    for line in data.splitlines():
        with suppress(ValueError, KeyError):
            if b'"created"' in line and (result := json.loads(line)["result"])["created"]:
                revision = read_json_header(line)[0]
                yield _creation(result.get("canceled", False), result.get("cancel_reason", ""), revision)


def _creation(is_refused: bool, reason: str, revision: int) -> Record:
    codes = (name for prefix, name in _CANCEL_REASON_CODES.items() if reason.startswith(prefix))
    return {"result": next(codes, Code.UNKNOWN.name) if is_refused else Code.OK.name, "revision": revision}
