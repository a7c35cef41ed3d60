"""The driver for trio.

Its tasks are system tasks. They are outside every cancel scope of the program, so a cancelled block can still release
its lock, and trio cancels them when the run ends.
"""

from __future__ import annotations

import contextvars
import math
import socket
from collections.abc import Callable
from contextlib import suppress
from time import monotonic
from typing import Any

import trio

from dualmode.client import status
from dualmode.client.core.endpoints import ServerEndpoint
from dualmode.client.core.link import TICK_SECONDS, DriverLink, OneTimeEvent, Result, Work
from dualmode.client.core.logger import LOGGER
from dualmode.client.core.session import CallState, ConnectionSession
from dualmode.client.drivers.sockets import CloseDetector, SessionSocket, unix_family
from dualmode.urls import Url


class _Waiter:
    """A `Waiter` for trio tasks."""

    __slots__ = ("_lot",)

    def __init__(self) -> None:
        self._lot = trio.lowlevel.ParkingLot()

    def wake(self) -> None:
        if self._lot:
            self._lot.unpark_all()

    async def wait(self, timeout_seconds: float) -> None:
        with trio.move_on_after(timeout_seconds):
            await self._lot.park()


class _Flag:
    """A `OneTimeEvent` for trio tasks."""

    def __init__(self) -> None:
        self._event = trio.Event()
        self.set = self._event.set
        self.is_set = self._event.is_set

    async def wait(self, timeout: float | None = None) -> bool:
        with trio.move_on_after(math.inf if timeout is None else max(0.0, timeout)):
            await self._event.wait()
        return self._event.is_set()


class _Socket(SessionSocket):
    """A session's socket that sends no new call once the server has closed it."""

    def __init__(self, sock: socket.socket, session: ConnectionSession) -> None:
        super().__init__(sock, session)
        self._close_detector = CloseDetector(sock.fileno())

    def write(self) -> None:
        if not (self._session.has_unsent_call and self._close_detector.is_closed()):
            super().write()


class _Connection:
    """A connection that all tasks of one trio run share."""

    def __init__(self, server: ServerEndpoint) -> None:
        self.session = ConnectionSession(server, monotonic())
        self._socket: SessionSocket | None = None
        self._scope = trio.CancelScope()
        self._writer = trio.lowlevel.ParkingLot()
        self._token = trio.lowlevel.current_trio_token()
        trio.lowlevel.spawn_system_task(self._run, name="dualmode connection")

    def waiter(self) -> _Waiter:
        return _Waiter()

    def apply(self, method: Callable[..., Result], *arguments: Any) -> Result:
        result = method(*arguments)
        if self.session.is_over:
            self._scope.cancel()
        elif self._socket is not None:
            if self.session.call_count > 1:  # the writer task sends the requests of many tasks in one write
                self._writer.unpark_all()
            else:
                self._socket.write()
                if self._socket.unsent:
                    self._writer.unpark_all()
        return result

    def cancel(self, exchange: CallState) -> None:
        self.session.cancelled.append(exchange)
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(self.apply, exchange.end, status.cancelled())

    def close(self) -> None:
        self.apply(self.session.lose, status.CLOSED)

    async def _run(self) -> None:
        session, reason = self.session, status.CLOSED
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._tick)
                    await self._read(nursery)
        except Exception:  # an exception in a system task would crash the program
            reason = "the connection failed because of an internal error"
            LOGGER.exception("the connection to %s failed; please report this bug", session.server.url)
        finally:
            session.lose(reason)
            if self._socket is not None:
                self._socket.socket.close()

    async def _read(self, nursery: trio.Nursery) -> None:
        try:
            sock = self._socket = _Socket(await _connect(self.session.server.url), self.session)
        except OSError as error:
            self.apply(self.session.lose, status.describe_failure(_root_cause(error)))
            return
        nursery.start_soon(self._write, sock)
        while True:
            await trio.lowlevel.wait_readable(sock.socket)
            self.apply(sock.read)

    async def _write(self, sock: SessionSocket) -> None:
        while not self.session.is_over:
            sock.write()
            if sock.unsent:
                await trio.lowlevel.wait_writable(sock.socket)
            elif not self.session.is_over:
                await self._writer.park()
        self._scope.cancel()

    async def _tick(self) -> None:
        while True:
            await trio.sleep(TICK_SECONDS)
            self.apply(self.session.tick, monotonic())


async def _connect(url: Url) -> socket.socket:
    """Connect to a server and return a standard library socket. Raises OSError."""
    if url.is_unix:
        unix_family()
        stream = await trio.open_unix_socket(url.path)
    else:
        stream = await trio.open_tcp_stream(url.socket_host, url.port)
    return socket.socket(fileno=stream.socket.detach())


def _root_cause(error: BaseException) -> BaseException:
    """Return the error behind trio's "all attempts to connect failed"."""
    cause = error.__cause__ or error
    return cause.exceptions[-1] if isinstance(cause, BaseExceptionGroup) else cause


class TrioLink(DriverLink):
    """A link in the current trio run. It closes itself when that run ends."""

    def __init__(self) -> None:
        super().__init__()
        self._token: trio.lowlevel.TrioToken | None = trio.lowlevel.current_trio_token()
        self._spawn(self._close_with_run)

    async def _close_with_run(self) -> None:
        try:
            await self._closing.wait()
        finally:
            self.is_closed = True

    def flag(self) -> _Flag:
        return _Flag()

    def caller(self) -> object:
        return trio.lowlevel.current_task()

    def is_current(self) -> bool:
        return trio.lowlevel.in_trio_run() and trio.lowlevel.current_trio_token() is self._token

    async def in_thread(self, work: Callable[[], object]) -> None:
        await trio.to_thread.run_sync(work)

    async def run_until(self, work: Work, flag: OneTimeEvent) -> None:
        async def cancel_when_set() -> None:
            await flag.wait()
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_when_set)
            await work()
            nursery.cancel_scope.cancel()

    def after_fork(self) -> None:
        super().after_fork()
        self._token = None

    def _connect(self, server: ServerEndpoint) -> _Connection:
        return _Connection(server)

    def _spawn(self, work: Work) -> None:
        trio.lowlevel.spawn_system_task(work, name="dualmode client", context=contextvars.copy_context())

    async def wait_shielded(self, flag: OneTimeEvent, timeout_seconds: float) -> None:
        with trio.CancelScope(shield=True):
            await flag.wait(timeout_seconds)
