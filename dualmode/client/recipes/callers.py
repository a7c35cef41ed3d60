"""The identity of the thread or task that calls a lock's method.

Neither the thread nor the context is enough. A web framework runs unrelated requests in one thread, each in a context
of its own, and a new task inherits the context of its parent.
"""

from __future__ import annotations

import sys
import threading
import weakref
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Final


class Caller:
    """One thread or task in one context. The object lives as long as that context."""

    def __init__(self, runner: object) -> None:
        self.runner: weakref.ref[Any] = weakref.ref(runner)

    @property
    def has_ended(self) -> bool:
        """Whether the thread or task has ended."""
        if isinstance(runner := self.runner(), threading.Thread):
            return not runner.is_alive()
        return runner is None or (runner.done() if hasattr(runner, "done") else runner.coro.cr_frame is None)


_CALLER: Final[ContextVar[Caller]] = ContextVar("dualmode caller")


def current_caller() -> Caller:
    """Return the same object for every call from the present thread or task and context."""
    caller, runner = _CALLER.get(None), _running_task() or threading.current_thread()
    if caller is None or caller.runner() is not runner:
        _CALLER.set(caller := Caller(runner))
    return caller


def _running_task() -> object:
    for library in ("trio.lowlevel", "asyncio"):
        if (module := sys.modules.get(library)) is not None:
            with suppress(RuntimeError):  # none of its tasks runs in this thread
                return module.current_task()
    return None
