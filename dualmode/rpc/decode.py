"""Strict decoding of request messages."""

from __future__ import annotations

import re
import sys
from functools import cache
from typing import Any, Final

from google.protobuf.message import DecodeError

from dualmode.api import authpb, etcdserverpb
from dualmode.api.name_text import name_text
from dualmode.api.protobuf_versions import is_repeated, unknown_fields_of
from dualmode.errors import TOO_MANY_OPERATIONS, Code, RpcError

_SHORT_BYTES: Final = 16 * 1024
#: The total size of the unknown fields that one request may have. Each field takes a microsecond to examine.
UNKNOWN_FIELD_BYTES: Final = 32 * 1024


def decode(message_class: Any, data: bytes, total_operations: int = sys.maxsize) -> Any:
    """Parse a request message, or raise `RpcError` as grpc-go does.

    A known field with the wrong wire type is an error. Python's protobuf would skip it and run the request without it.
    The bytes could also reach the Raft log, where etcd members would fail to parse the whole entry.

    A long transaction whose lists total more than `total_operations` is refused before they are examined.
    """
    try:
        message = message_class.FromString(data)
    except DecodeError as error:
        raise _refused(error) from None
    if len(data) > UNKNOWN_FIELD_BYTES or _holds_messages(message_class):
        # If the known fields account for every byte, no field was skipped. That test is ten times faster than checking
        # each nested message.
        message.DiscardUnknownFields()
        known_bytes = message.ByteSize()
        if known_bytes == len(data):
            if known_bytes > _SHORT_BYTES and isinstance(message, etcdserverpb.TxnRequest):
                _count_operations(message, total_operations)
            return message
        message = message_class.FromString(data)
        if len(data) > UNKNOWN_FIELD_BYTES and message.ByteSize() - known_bytes > UNKNOWN_FIELD_BYTES:
            raise _refused("too many unknown fields")
    _check_types(message, total_operations)
    return message


def decode_login(data: bytes) -> tuple[str, str]:
    """Return the name and the password of an AuthenticateRequest, or raise `RpcError` as `decode` does.

    A user who was added in etcd may have invalid UTF-8 in either. The password has surrogate escapes for such bytes.
    """
    try:
        request = decode(etcdserverpb.AuthenticateRequest, data)
    except RpcError:
        if len(data) > _SHORT_BYTES:  # Mapping the bytes of a long name is slow.
            raise
        user = decode(authpb.User, data)  # It begins with the same two fields, as bytes.
        return name_text(user.name), user.password.decode("utf-8", "surrogateescape")
    return request.name, request.password


@cache
def _holds_messages(message_class: Any) -> bool:
    return any(field.message_type is not None for field in message_class.DESCRIPTOR.fields)


def _count_operations(transaction: Any, elements_left: int) -> int:
    """Raise `RpcError` if a transaction's lists have too many elements at all depths, or return how many remain."""
    branches = transaction.success, transaction.failure
    elements_left -= len(transaction.compare) + len(branches[0]) + len(branches[1])
    if elements_left < 0:
        raise TOO_MANY_OPERATIONS
    for branch in branches:
        for operation in branch:
            if operation.HasField("request_txn"):
                elements_left = _count_operations(operation.request_txn, elements_left)
    return elements_left


def _check_types(message: Any, elements_left: int) -> int:
    """Raise `RpcError` if a known field at any depth has the wrong wire type, or the lists have too many elements.

    Return how many of `elements_left` remain.
    """
    unknown: Any = unknown_fields_of(message)
    for field in unknown:
        known = message.DESCRIPTOR.fields_by_number.get(field.field_number)
        if known is not None:
            raise _refused(f"proto: wrong wireType = {field.wire_type} for field {_go_name(known.name)}")
    message_class: Any = type(message)
    if not _holds_messages(message_class):
        return elements_left
    for descriptor, value in message.ListFields():
        if descriptor.message_type is None:
            continue
        if not is_repeated(descriptor):
            elements_left = _check_types(value, elements_left)
            continue
        elements_left -= len(value)
        if elements_left < 0:
            raise TOO_MANY_OPERATIONS
        for part in value:
            elements_left = _check_types(part, elements_left)
    return elements_left


def _refused(reason: object) -> RpcError:
    return RpcError(Code.INTERNAL, f"grpc: error unmarshalling request: {reason}")


def _go_name(name: str) -> str:
    return re.sub("(?:^|_)([a-z])", lambda match: match[1].upper(), name)
