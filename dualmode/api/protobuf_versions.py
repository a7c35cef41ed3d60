"""The operations whose API differs between the supported versions of protobuf.

The oldest is 3.20, because python-etcd3 and other generated code of its age cannot be imported with a later one.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import methodcaller
from typing import Any

#: Returns the message class for a descriptor.
class_of: Callable[[Any], Any]
#: Returns the sequence of a message's unknown fields.
unknown_fields_of: Callable[[Any], Any]

try:
    from google.protobuf.message_factory import GetMessageClass

    class_of = GetMessageClass
except ImportError:  # before 4.22
    from google.protobuf.message_factory import MessageFactory

    class_of = MessageFactory().GetPrototype  # type: ignore[attr-defined]

try:
    from google.protobuf.unknown_fields import UnknownFieldSet

    unknown_fields_of = UnknownFieldSet
except ImportError:  # before 4.21
    unknown_fields_of = methodcaller("UnknownFields")


def is_repeated(field: Any) -> bool:
    """Return whether a field descriptor is a list. Newer versions of protobuf replace `label` with `is_repeated`."""
    try:
        return bool(field.is_repeated)
    except AttributeError:
        return bool(field.label == field.LABEL_REPEATED)
