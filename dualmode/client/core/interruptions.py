"""Detection of exceptions that the program's signal handlers raise during a blocking wait.

A handler may raise the same exceptions as a socket; raising TimeoutError from a SIGALRM handler is common. If the
client mistook one for a connection failure, it would retry and the program would keep waiting.
"""

from __future__ import annotations

import signal
from types import CodeType


class Interruption(BaseException):
    """A wrapper that carries a signal handler's exception past the client's own `except` clauses."""

    def __init__(self, error: Exception) -> None:
        super().__init__(error)
        self.error = error


def reraise_from_signal_handler(error: Exception) -> None:
    """Raise Interruption if a signal handler raised `error`."""
    if is_of_signal_handler(error):
        raise Interruption(error) from None


def is_of_signal_handler(error: Exception) -> bool:
    """Return whether the traceback of `error` passes through an installed signal handler."""
    frames, at = set(), error.__traceback__
    while at is not None:
        frames.add(at.tb_frame.f_code)
        at = at.tb_next
    return len(frames) > 1 and not frames.isdisjoint(_handlers())


def _handlers() -> set[CodeType | None]:
    found = set()
    for number in signal.valid_signals():
        handler = signal.getsignal(number)
        if callable(handler):
            handler = getattr(handler, "func", handler)  # unwraps functools.partial
            found.add(getattr(handler, "__code__", None) or getattr(type(handler).__call__, "__code__", None))
    return found - {None}
