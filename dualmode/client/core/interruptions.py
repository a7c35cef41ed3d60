"""Decides: whose an error is that ends a wait: a connection's, or one that a signal handler of the program has raised.

A handler may raise what a lost connection raises as well: `TimeoutError` after `signal.alarm` is a habit. Taken for a
lost connection it would be mended, and the program would go on waiting.
"""

from __future__ import annotations

import signal
from types import CodeType


class Interruption(BaseException):
    """On its way to the program, which gets `error` itself."""

    def __init__(self, error: Exception) -> None:
        super().__init__(error)
        self.error = error


def let_through(error: Exception) -> None:
    """Raises Interruption where a signal handler has raised it."""
    if is_of_signal_handler(error):
        raise Interruption(error) from None


def is_of_signal_handler(error: Exception) -> bool:
    """Whether one was at work when it was raised."""
    frames, at = set(), error.__traceback__
    while at is not None:
        frames.add(at.tb_frame.f_code)
        at = at.tb_next
    return not frames.isdisjoint(_handlers())


def _handlers() -> set[CodeType | None]:
    """What runs when a signal comes."""
    found = set()
    for number in signal.valid_signals():
        handler = signal.getsignal(number)
        if callable(handler):
            handler = getattr(handler, "func", handler)  # of functools.partial
            found.add(getattr(handler, "__code__", None) or getattr(type(handler).__call__, "__code__", None))
    return found - {None}
