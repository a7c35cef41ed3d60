"""The pairing of the exit of a `with` statement with its entry, on an object that has several blocks open.

Python passes nothing from `__enter__` to `__exit__`, and a generator may run the two in different threads and contexts,
as a FastAPI dependency does. But the statement looks up `__exit__` just before it calls `__enter__`, and calls that
same object at the end. Each lookup therefore returns a new object, which the entry that follows it fills in.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Final, TypeVar, cast

Method = TypeVar("Method", bound=Callable[..., Any])

#: `latest` is the thread's last lookup: the ID of the object, and the list that receives the result of its entry.
_LOOKUPS: Final = threading.local()


class _PairedExit:
    """The descriptor behind `paired_exit`."""

    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method

    def __get__(self, instance: object, owner: type | None = None) -> Callable[..., Any]:
        if instance is None:
            return self._method
        entered: list[object] = []
        _LOOKUPS.latest = id(instance), entered
        return lambda *exception: self._method(entered.pop() if entered else instance, *exception)


def paired_exit(method: Method) -> Method:
    """Make a `with` statement call the exit `method` on its own `as` target instead of on the context manager.

    Other callers, such as `ExitStack` before Python 3.15, still call it on the context manager.
    """
    return cast(Method, _PairedExit(method))


def pairing(manager: object) -> list[object]:
    """Return the list to which the entry of `manager` appends its result. Call this before anything can suspend."""
    identity, entered = vars(_LOOKUPS).pop("latest", (None, []))
    return entered if identity == id(manager) else []
