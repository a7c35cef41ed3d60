"""The keys and decoded values of a mirror at one revision."""

from __future__ import annotations

import copy
import logging
import typing
from collections.abc import Callable, ItemsView, Iterator, KeysView, MutableMapping
from typing import TYPE_CHECKING, Any, Generic, Self, cast

from dualmode.client.core.interruptions import reraise_from_signal_handler
from dualmode.client.core.logger import log_visibly
from dualmode.client.recipes.sorted_map import SortedMap
from dualmode.client.values import KeyValue

if TYPE_CHECKING:  # The default keeps a plain `Mirror` valid as an annotation, and `typing` has it only from 3.13 on.
    from typing_extensions import TypeVar

    Value = TypeVar("Value", default=KeyValue)
else:
    Value = typing.TypeVar("Value")


class KeyDict(dict[Any, Any]):
    """A dict in which a str also finds the key that is its encoding, as in a mirror. It stores keys as given."""

    def __getitem__(self, key: Any) -> Any:
        return super().__getitem__(self._stored(key))

    def __delitem__(self, key: Any) -> None:
        super().__delitem__(self._stored(key))

    def __contains__(self, key: Any) -> bool:
        return super().__contains__(self._stored(key))

    def copy(self) -> KeyDict:
        return KeyDict(self)

    def pop(self, key: Any, *default: Any) -> Any:
        return super().pop(self._stored(key), *default)

    def keys(self) -> Any:
        return _Keys(self)

    def items(self) -> Any:
        return _Items(self)

    if not TYPE_CHECKING:  # A dict's own methods would bypass those above.
        get, setdefault = MutableMapping.get, MutableMapping.setdefault

    def _stored(self, key: object) -> object:
        return key.encode() if isinstance(key, str) and not super().__contains__(key) else key


class _Keys(KeysView[Any]):
    _mapping: KeyDict

    def __reversed__(self) -> Iterator[Any]:
        return reversed(self._mapping)


class _Items(ItemsView[Any, Any]):
    _mapping: KeyDict

    def __iter__(self) -> Iterator[Any]:
        return iter(dict.items(self._mapping))

    def __reversed__(self) -> Iterator[Any]:
        return reversed(dict.items(self._mapping))


class Contents(Generic[Value]):
    """The contents of a mirror. They are never changed once readers can see them."""

    def __init__(self, decode: Callable[[bytes], Value] | None, keeps_last_valid: bool) -> None:
        self._decode, self._keeps_last_valid = decode, keeps_last_valid
        #: Every key as the cluster stores it.
        self.stored = SortedMap[KeyValue]()
        self.values = cast("SortedMap[Value]", self.stored) if decode is None else SortedMap[Value]()
        self.errors = SortedMap[Exception]()

    def emptied(self) -> Contents[Value]:
        """Return contents without keys, into which the prefix can be read again."""
        return Contents(self._decode, self._keeps_last_valid)

    def successor(self) -> Self:
        """Return a copy to which the next revision can be applied."""
        other = copy.copy(self)
        other.stored, other.errors = self.stored.successor(), self.errors.successor()
        other.values = cast("SortedMap[Value]", other.stored) if self._decode is None else self.values.successor()
        return other

    def put(self, kv: KeyValue, earlier: Contents[Value]) -> None:
        """Store a key with its decoded value, or else report that it has none. `earlier` has the last valid one."""
        key = kv.key
        self.stored.put(key, kv)
        if self._decode is None:
            return
        try:
            value = self._decode(kv.value)
        except Exception as error:
            reraise_from_signal_handler(error)
            # A key that was deleted while the mirror was not connected has lost its value, as if that had been seen.
            is_kept = self._keeps_last_valid and key in earlier.values
            if is_kept := is_kept and earlier.stored[key].create_revision == kv.create_revision:
                self.values.put(key, earlier.values[key])
            else:
                self.values.discard(key)
            self.errors.put(key, error.with_traceback(None))
            # The error's text may quote the value, which can be a secret.
            action = "keeps the last valid value of" if is_kept else "omits"
            message = f"the mirror {action} {key!r}, because `decode` raised {type(error).__name__}; see its `errors`"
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
