"""The operations whose API differs between the supported versions of protobuf.

The oldest is 3.20, because python-etcd3 and other generated code of its age cannot be imported with a later one.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from operator import methodcaller
from typing import Any

from google.protobuf import message_factory
from google.protobuf.internal import api_implementation
from google.protobuf.message import DecodeError

_factory: Any = message_factory
_create_class = getattr(_factory, "GetMessageClass", None) or _factory.MessageFactory().GetPrototype  # before 4.22

#: Returns the sequence of a message's unknown fields.
unknown_fields_of: Callable[[Any], Any]

try:
    from google.protobuf.unknown_fields import UnknownFieldSet

    unknown_fields_of = UnknownFieldSet
except ImportError:  # before 4.21
    unknown_fields_of = methodcaller("UnknownFields")


@cache
def class_of(descriptor: Any) -> Any:
    """Return the class of a message in one of dualmode's own pools. Parsing invalid data raises only DecodeError."""
    message_class = _create_class(descriptor)
    if api_implementation.Type() == "python":
        message_class.MergeFromString = _with_decode_errors(message_class.MergeFromString)
    return message_class


def _with_decode_errors(parse: Callable[[Any, bytes], int]) -> Callable[[Any, bytes], int]:
    """Make the pure-Python parser report invalid UTF-8 and excessive nesting as the C extension does."""

    def checked(message: Any, data: bytes) -> int:
        try:
            return parse(message, data)
        except (UnicodeDecodeError, RecursionError) as error:
            raise DecodeError(str(error)) from error

    return checked


def is_repeated(field: Any) -> bool:
    """Return whether a field descriptor is a list. Newer versions of protobuf replace `label` with `is_repeated`."""
    try:
        return bool(field.is_repeated)
    except AttributeError:
        return bool(field.label == field.LABEL_REPEATED)
