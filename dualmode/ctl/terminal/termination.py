"""Clean-up on SIGTERM and SIGHUP, after which the process still terminates by that signal."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NoReturn

from dualmode.runtime.platform import existing_signals

_SIGNALS: Final = existing_signals("SIGTERM", "SIGHUP")


class _Termination:
    """A signal handler that records the signal's number (0 until one arrives) and raises SystemExit."""

    number = 0

    def handle(self, number: int, frame: object) -> NoReturn:
        self.number = number
        raise SystemExit(128 + number)


def exit_on_sigterm() -> None:
    """Make SIGTERM end a container's process 1, for which Linux ignores a signal without a handler."""
    signal.signal(signal.SIGTERM, _exit)


def _exit(number: int, frame: object) -> NoReturn:
    os._exit(128 + number)


@contextmanager
def clean_up_on_signal() -> Iterator[None]:
    """Turn SIGTERM and SIGHUP into an exception inside the block, and re-raise the signal afterwards.

    This lets a command remove decrypted files or a partial data directory. A signal that is ignored, as under `nohup`,
    stays ignored.
    """
    handled = {number: before for number in _SIGNALS if (before := signal.getsignal(number)) in (signal.SIG_DFL, _exit)}
    if not handled or threading.current_thread() is not threading.main_thread():
        yield
        return
    termination = _Termination()
    for number in handled:
        signal.signal(number, termination.handle)
    try:
        yield
    finally:
        for number, before in handled.items():
            signal.signal(number, before)
        if termination.number:  # even if the exception was caught on the way
            os.kill(os.getpid(), termination.number)
