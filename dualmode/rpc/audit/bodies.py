"""Extract the keys and names for an audit record from the body of a unary call.

A body that cannot be decoded here may still be applied: a proxy forwards more than it keeps for the audit log, and
members accept some encodings that the protobuf library refuses. Its keys must not escape the log, so there are three
results:

- A body that decodes is described in full.
- A malformed or incomplete one is marked `unreadable`. For protobuf, `_salvage` recovers the fields that it can. For
  JSON, a regular expression finds the first key.
- JSON that would take too long to decode is marked `truncated`, and also yields only its first key.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError

from dualmode import limits
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.rpc.audit.records import Record, describe_request
from dualmode.rpc.audit.transactions import describe_txn
from dualmode.rpc.gateway import json_decode
from dualmode.rpc.grpc.framing import PREFIX_BYTES, only_message
from dualmode.runtime.varints import read_varint, varint
from dualmode.runtime.wire_format import FIXED32, FIXED64, LENGTH_DELIMITED, VARINT, field_at, split_tag

#: The limits on the fields, and on the levels of nested messages, that are read from a malformed message.
_SALVAGED_FIELDS: Final = 4096
_SALVAGED_LEVELS: Final = 4
#: The size of JSON, in operations, that is still decoded. Decoding more would stall other clients. The limit for
#: requests that may have been applied is that of a member with default options.
_REFUSED_OPERATIONS: Final = limits.MAX_TXN_OPERATIONS
_POSSIBLY_APPLIED_OPERATIONS: Final = limits.MAX_TXN_OPERATIONS * limits.NESTED_TXN_FACTOR
#: Captures the base64 of a "key" field, up to just over the 1,024 bytes that a record keeps. The second alternative
#: ends the search at a "value" that is an object or a list: a "key" inside it is part of a value, and is never logged.
_JSON_KEY: Final = re.compile(rb'"key"\s*:\s*"((?:[\w+/-]{4}){0,342}+(?:[\w+/=-]{2,4})?)|"value"\s*:\s*[\[{]')


class RequestOutcome(NamedTuple):
    """What is known about the effect of a request."""

    is_refused: bool
    #: For a transaction, whether its comparisons held. None if that is unknown.
    has_succeeded: bool | None = None


def describe_grpc_body(
    message_class: Any, body: bytes, encoding: bytes | None, limit_bytes: int, outcome: RequestOutcome
) -> Record:
    """Describe the request in a gRPC body, which may be incomplete."""
    try:
        return _describe(message_class.FromString(only_message(body, encoding, limit_bytes)), outcome)
    except RpcError:  # The frame is incomplete or too large. Its first byte is 0 unless it is compressed.
        data = body[PREFIX_BYTES:] if body[:1] == b"\0" else b""
    except DecodeError:  # The frame is intact, but not its message.
        data = only_message(body, encoding, limit_bytes)
    request = message_class()
    _salvage(request, data, iter(range(_SALVAGED_FIELDS)), _SALVAGED_LEVELS)
    return {**_describe(request, outcome), "unreadable": True}


def describe_json_body(message_class: Any, body: bytes, outcome: RequestOutcome) -> Record:
    """Describe the request in a JSON body, which may be incomplete."""
    # A transaction with a known outcome has passed a member's limits, so it is decoded whatever its size.
    if outcome.has_succeeded is None and (record := describe_costly_json(message_class, body, outcome.is_refused)):
        return record
    try:
        return _describe(json_decode.decode(message_class, body), outcome)
    except RpcError:
        return {**_first_key(body), "unreadable": True}


def describe_costly_json(message_class: Any, text: bytes, is_refused: bool = False) -> Record | None:
    """Describe JSON that has too many values to decode, or return None if it may be decoded."""
    try:
        operations = _REFUSED_OPERATIONS if is_refused else _POSSIBLY_APPLIED_OPERATIONS
        json_decode.check_value_count(message_class, text, operations)
    except RpcError:
        return {**_first_key(text), "truncated": True}
    return None


def _describe(request: Any, outcome: RequestOutcome) -> Record:
    return describe_txn(request, *outcome) if isinstance(request, pb.TxnRequest) else describe_request(request)


def _first_key(body: bytes) -> Record:
    found = _JSON_KEY.search(body)
    if found is not None and found[1]:
        with suppress(RpcError):
            return describe_request(json_decode.decode(pb.RangeRequest, b'{"key":"%b"}' % found[1]))
    return {}


def _salvage(message: Any, data: bytes, steps: Iterator[int], levels: int) -> None:
    """Merge the readable fields of a malformed or incomplete encoding into `message`.

    Each field consumes one of `steps`, which all levels share, so that the total work is bounded.
    """
    position = 0
    with suppress(IndexError):  # the end of the data
        for _ in steps:
            tag, start, position = field_at(data, position)
            _, wire_type = split_tag(tag)
            if wire_type == LENGTH_DELIMITED:
                _salvage_field(message, tag, data[start:position], steps, levels)
            elif wire_type == VARINT:
                with suppress(DecodeError):
                    message.MergeFromString(varint(tag) + varint(read_varint(data, start)[0]))
            elif wire_type not in (FIXED32, FIXED64):  # The fields inside a group are not this message's.
                return


def _salvage_field(message: Any, tag: int, content: bytes, steps: Iterator[int], levels: int) -> None:
    """Merge one length-delimited field. If it is a malformed message, salvage that, for at most `levels` levels."""
    field = message.DESCRIPTOR.fields_by_number.get(split_tag(tag)[0])
    if field is None:
        return
    if field.message_type is None:
        with suppress(DecodeError):
            message.MergeFromString(varint(tag) + varint(len(content)) + content)
        return
    value = getattr(message, field.name)
    part = value.add() if hasattr(value, "add") else value
    try:
        part.MergeFromString(content)
    except DecodeError:
        part.Clear()
        if levels:
            _salvage(part, content, steps, levels - 1)
