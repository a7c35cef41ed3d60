"""The life cycle of a server process: start-up, readiness, graceful shutdown and the exit code.

A mode is one async function that serves until it is cancelled, and then shuts down its listeners, calls in flight,
server and storage, in that order. This module adds signal handling and systemd notifications. Whichever event comes
first stops the rest:

    SIGTERM or SIGINT  A graceful shutdown with exit code 0. etcd instead re-raises the signal, which
                       supervisors report as a failure.
    A second signal    An immediate exit, for a shutdown that hangs. etcd ignores it.
    An error           One log line and exit code 1. Errors that follow from the first are not reported.

SIGHUP stops nothing. It reopens the log files and reloads the TLS files, also during a shutdown.
"""

from __future__ import annotations

import os
import select
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import nullcontext
from types import FrameType
from typing import Final, Protocol, cast

import trio

from dualmode.errors import DualmodeError
from dualmode.rpc.loop_monitor import LOOP_MONITOR
from dualmode.runtime import log, log_backlog, reloading
from dualmode.runtime.name_lookups import SharedLookups
from dualmode.runtime.ownership import permission_advice
from dualmode.runtime.systemd import notify_systemd

EXIT_ORDERLY: Final = 0
EXIT_ERROR: Final = 1

_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)
#: How long an immediate exit waits for the reader of the log.
_LAST_LINES_SECONDS: Final = 0.2
_log = log.get("main")


class EntryPoint(Protocol):
    """A mode's entry point. It calls `ready` once when it is serving, and runs until it is cancelled or stops."""

    def __call__(self, *, ready: Callable[[], None]) -> Awaitable[None]: ...


def run(start: EntryPoint, environ: Mapping[str, str] = os.environ, *, stops_on_hangup: bool = False) -> int:
    """Run a mode to completion, log any error, and return the exit code.

    `stops_on_hangup` is for a command that must not outlive its terminal. It leaves the action of SIGHUP unchanged.
    """
    life = _Run(start, environ.get("NOTIFY_SOCKET", ""), stops_on_hangup)
    try:
        trio.run(life.live, instruments=[cast(trio.abc.Instrument, LOOP_MONITOR)])
    except BaseException as error:
        return _report(first_error(error))
    return EXIT_ORDERLY


def first_error(error: BaseException) -> BaseException:
    """Return the error to report: the first one in an exception group that is not a cancellation."""
    while isinstance(error, BaseExceptionGroup):
        inner = [one for one in error.exceptions if not isinstance(one, trio.Cancelled)]
        error = (inner or error.exceptions)[0]
    return error


def _report(error: BaseException) -> int:
    if isinstance(error, KeyboardInterrupt | SystemExit):
        raise error  # Ctrl-C before the signal handler was installed
    if isinstance(error, DualmodeError):
        _log.critical(f"{error}{permission_advice(error)}")
    elif isinstance(error, OSError) and error.strerror:
        named = f"{error.filename}: " if error.filename else ""
        _log.critical(f"{named}{error.strerror}{permission_advice(error)}")
    else:
        _log.critical("stopped by a bug in dualmode; restart it, and please report the error", exc_info=error)
    return EXIT_ERROR


class _Run:
    """One run of one mode."""

    def __init__(self, start: EntryPoint, notify_socket: str, stops_on_hangup: bool) -> None:
        self._stops_on_hangup = stops_on_hangup
        self._start = start
        self._notify_socket = notify_socket
        self._notified: set[str] = set()

    async def live(self) -> None:
        """Run the mode until it stops or a signal cancels it."""
        trio.socket.set_custom_hostname_resolver(SharedLookups())
        receiver = nullcontext() if self._stops_on_hangup else trio.open_signal_receiver(signal.SIGHUP)
        try:
            with trio.open_signal_receiver(*_SIGNALS) as signals, receiver as hangups:
                async with trio.open_nursery() as nursery:
                    serving = trio.CancelScope()
                    nursery.start_soon(self._await_signal, signals, serving)
                    if hangups is not None:
                        nursery.start_soon(_reload_on, hangups)
                    with serving:
                        await self._start(ready=lambda: self._notify("READY=1"))
                    nursery.cancel_scope.cancel()
        finally:
            self._notify("STOPPING=1")

    async def _await_signal(self, signals: AsyncIterator[int], scope: trio.CancelScope) -> None:
        number = await anext(signals)
        _log.info("received signal; shutting down", signal=signal.Signals(number).name)
        self._notify("STOPPING=1")
        for each in _SIGNALS:
            # A plain handler works even if the event loop hangs. The signal receiver restores the old handlers.
            signal.signal(each, _exit_immediately)
        scope.cancel()

    def _notify(self, state: str) -> None:
        """Send a state to systemd, at most once."""
        if state in self._notified or not self._notify_socket:
            return
        self._notified.add(state)
        if error := notify_systemd(self._notify_socket, state):
            _log.warning("failed to notify systemd", state=state, error=error)


async def _reload_on(hangups: AsyncIterator[int]) -> None:
    async for _ in hangups:
        reloading.reload_all()
        _log.info("received signal; reopened the logs and checked the TLS files", signal="SIGHUP")


def _exit_immediately(number: int, frame: FrameType | None) -> None:
    log_backlog.drain(_LAST_LINES_SECONDS)
    if select.select([], [2], [], 0)[1]:  # A stalled reader of the log must not prevent the exit.
        os.write(2, b"received a second signal; exiting without a graceful shutdown\n")
    os._exit(EXIT_ERROR)
