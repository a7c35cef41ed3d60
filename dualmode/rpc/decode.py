"""Strict decoding of request messages."""

from __future__ import annotations

import re
import sys
from functools import cache
from typing import Any, Final

from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from dualmode.api.fields import is_repeated
from dualmode.errors import TOO_MANY_OPERATIONS, Code, RpcError

_SHORT_BYTES: Final = 16 * 1024
#: The unknown fields that one request may have, at all levels together.
MOST_UNKNOWN_FIELDS: Final = 16 * 1024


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
    if len(data) <= _SHORT_BYTES and _holds_messages(message_class):
        # If the known fields account for every byte, no field was skipped. That test is ten times faster than checking
        # each nested message, except for large messages.
        message.DiscardUnknownFields()
        if message.ByteSize() == len(data):
            return message
        message = message_class.FromString(data)
    _TypeCheck(total_operations).check(message)
    return message


@cache
def _holds_messages(message_class: Any) -> bool:
    return any(field.message_type is not None for field in message_class.DESCRIPTOR.fields)


class _TypeCheck:
    """A walk through one request that gives up when it has too many parts."""

    __slots__ = ("_elements_left", "_unknown_left")

    def __init__(self, most_elements: int) -> None:
        self._elements_left = most_elements
        self._unknown_left = MOST_UNKNOWN_FIELDS

    def check(self, message: Any) -> None:
        """Raise `RpcError` if a known field at any depth has the wrong wire type."""
        unknown: Any = UnknownFieldSet(message)
        self._unknown_left -= len(unknown)
        if self._unknown_left < 0:
            raise _refused("too many unknown fields")
        for field in unknown:
            known = message.DESCRIPTOR.fields_by_number.get(field.field_number)
            if known is not None:
                raise _refused(f"proto: wrong wireType = {field.wire_type} for field {_go_name(known.name)}")
        message_class: Any = type(message)
        if not _holds_messages(message_class):
            return
        for descriptor, value in message.ListFields():
            if descriptor.message_type is None:
                continue
            if is_repeated(descriptor):
                self._elements_left -= len(value)
                if self._elements_left < 0:
                    raise TOO_MANY_OPERATIONS
            for part in value if is_repeated(descriptor) else (value,):
                self.check(part)


def _refused(reason: object) -> RpcError:
    return RpcError(Code.INTERNAL, f"grpc: error unmarshalling request: {reason}")


def _go_name(name: str) -> str:
    return re.sub("(?:^|_)([a-z])", lambda match: match[1].upper(), name)
