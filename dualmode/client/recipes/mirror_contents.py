"""The keys and decoded values of a mirror at one revision."""

from __future__ import annotations

import copy
import logging
import typing
from collections.abc import Callable
from typing import TYPE_CHECKING, Generic, Self, cast

from dualmode.client.core.interruptions import reraise_from_signal_handler
from dualmode.client.core.logger import log_visibly
from dualmode.client.recipes.sorted_map import SortedMap
from dualmode.client.values import KeyValue

if TYPE_CHECKING:  # The default keeps a plain `Mirror` valid as an annotation, and `typing` has it only from 3.13 on.
    from typing_extensions import TypeVar

    Value = TypeVar("Value", default=KeyValue)
else:
    Value = typing.TypeVar("Value")


class Contents(Generic[Value]):
    """The contents of a mirror. They are never changed once readers can see them."""

    def __init__(self, decode: Callable[[bytes], Value] | None) -> None:
        self._decode = decode
        #: Every key as the cluster stores it.
        self.stored = SortedMap[KeyValue]()
        self.values = cast("SortedMap[Value]", self.stored) if decode is None else SortedMap[Value]()
        self.errors = SortedMap[Exception]()

    def successor(self) -> Self:
        """Return a copy to which the next revision can be applied."""
        other = copy.copy(self)
        other.stored, other.errors = self.stored.successor(), self.errors.successor()
        other.values = cast("SortedMap[Value]", other.stored) if self._decode is None else self.values.successor()
        return other

    def put(self, kv: KeyValue) -> None:
        """Store a key with its decoded value, or else report that it has none."""
        key = kv.key
        self.stored.put(key, kv)
        if self._decode is None:
            return
        try:
            value = self._decode(kv.value)
        except Exception as error:
            reraise_from_signal_handler(error)
            self.values.discard(key)
            self.errors.put(key, error.with_traceback(None))
            # The error's text may quote the value, which can be a secret.
            message = f"the mirror omits {key!r}, because `decode` raised {type(error).__name__}; see its `errors`"
            log_visibly(logging.WARNING, message)
        else:
            self.values.put(key, value)
            self.errors.discard(key)

    def delete(self, key: bytes) -> None:
        """Remove a key."""
        self.stored.discard(key)
        if self._decode is not None:
            self.values.discard(key)
            self.errors.discard(key)
