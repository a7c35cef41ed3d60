"""Protobuf packages as Python objects whose attributes are their messages and enums."""

from __future__ import annotations

from enum import IntEnum
from threading import RLock
from typing import Any, Final

from dualmode.api.descriptors import POOL
from dualmode.api.protobuf_versions import class_of

#: With pure-Python protobuf, a thread could otherwise see a class that another thread is still building.
_BUILD_LOCK: Final = RLock()


class Namespace:
    """One protobuf package.

    `etcdserverpb.PutRequest` is a message class, `etcdserverpb.AlarmType` is an IntEnum, and `etcdserverpb.NOSPACE` is
    the value of a top-level enum, as in generated code. Message classes are built on first use, which keeps start-up
    fast.
    """

    def __init__(self, package: str, *files: str) -> None:
        self._package = package
        for file in files:
            for name, enum in POOL.FindFileByName(file).enum_types_by_name.items():
                values = {value.name: value.number for value in enum.values}
                setattr(self, name, IntEnum(name, values))
                self.__dict__.update(values)

    def __getattr__(self, name: str) -> Any:
        """Build a message class on first use and store it as a plain attribute."""
        try:
            descriptor = POOL.FindMessageTypeByName(f"{self._package}.{name}")
        except KeyError:
            raise AttributeError(f"{self._package} has no {name}") from None
        with _BUILD_LOCK:
            message_class = class_of(descriptor)
        setattr(self, name, message_class)
        return message_class

    def __repr__(self) -> str:
        return f"<protobuf package {self._package}>"
