"""The driver for asyncio. Received bytes are processed in the transport's callback, without a reader task."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from time import monotonic
from typing import Any, Final, cast

from dualmode.client import status
from dualmode.client.core.endpoints import ServerEndpoint
from dualmode.client.core.link import TICK_SECONDS, DriverLink, OneTimeEvent, Result, Work
from dualmode.client.core.session import CallState, ConnectionSession
from dualmode.client.drivers.sockets import CloseDetector, unix_family

_SHUTDOWN_SECONDS: Final = 0.5


class _Waiter:
    """A `Waiter` for asyncio tasks."""

    __slots__ = ("_future", "_loop")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._future: asyncio.Future[None] | None = None

    def wake(self) -> None:
        if self._future is not None and not self._future.done():
            self._future.set_result(None)

    async def wait(self, timeout_seconds: float) -> None:
        self._future = self._loop.create_future()
        timer = None if timeout_seconds == math.inf else self._loop.call_later(timeout_seconds, self.wake)
        try:
            await self._future
        finally:
            if timer is not None:
                timer.cancel()


class _Flag:
    """A `OneTimeEvent` for asyncio tasks. It is cheaper than an `asyncio.Event` under `asyncio.timeout`."""

    def __init__(self) -> None:
        self._is_set = False
        self._waiters: list[_Waiter] = []

    def set(self) -> None:
        self._is_set = True
        for waiter in self._waiters:
            waiter.wake()

    def is_set(self) -> bool:
        return self._is_set

    async def wait(self, timeout: float | None = None) -> bool:
        if not self._is_set:
            self._waiters.append(waiter := _Waiter(asyncio.get_running_loop()))
            try:
                await waiter.wait(math.inf if timeout is None else timeout)
            finally:
                self._waiters.remove(waiter)
        return self._is_set


class _Connection(asyncio.Protocol):
    """A connection that all tasks of one event loop share."""

    def __init__(self, server: ServerEndpoint, loop: asyncio.AbstractEventLoop) -> None:
        self.session = ConnectionSession(server, monotonic())
        self._loop = loop
        self._transport: asyncio.Transport | None = None
        self._close_detector: CloseDetector | None = None
        self._is_flush_due = False
        self._timer = loop.call_later(TICK_SECONDS, self._tick)
        self._connecting = loop.create_task(self._connect())
        self._connecting.add_done_callback(self._on_connected)

    def waiter(self) -> _Waiter:
        return _Waiter(self._loop)

    def apply(self, method: Callable[..., Result], *arguments: Any) -> Result:
        if not self._is_flush_due:  # one write carries the requests of a whole loop iteration
            self._is_flush_due = True
            self._loop.call_soon(self._flush)
        return method(*arguments)

    def cancel(self, exchange: CallState) -> None:
        self.session.cancelled.append(exchange)
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self.apply, exchange.end, status.cancelled())

    def close(self) -> None:
        self.session.lose(status.CLOSED)
        self._timer.cancel()
        if self._transport is None:
            self._connecting.cancel()
        else:
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's transports are not subclasses
        self._close_detector = CloseDetector(transport.get_extra_info("socket").fileno())
        self._flush()

    def data_received(self, data: bytes) -> None:
        self.session.receive(data, monotonic())
        self._send()

    def connection_lost(self, exc: Exception | None) -> None:
        if exc is not None:
            self.session.lose(status.describe_failure(exc))
        elif not self.session.is_over:
            self.session.receive(b"", monotonic())
        self._timer.cancel()

    async def _connect(self) -> None:
        url = self.session.server.url
        if url.is_unix:
            unix_family()
            await self._loop.create_unix_connection(lambda: self, url.path)
        elif not isinstance(self._loop, asyncio.BaseEventLoop):  # uvloop refuses `happy_eyeballs_delay`
            await self._loop.create_connection(lambda: self, url.socket_host, url.port)
        else:
            # Without a delay, an address that drops packets would keep the name's other addresses from being tried.
            await self._loop.create_connection(lambda: self, url.socket_host, url.port, happy_eyeballs_delay=0.25)

    def _on_connected(self, task: asyncio.Task[None]) -> None:
        error = OSError("connecting was cancelled") if task.cancelled() else task.exception()
        if error is not None:
            self.session.lose(status.describe_failure(error))
            self.close()

    def _flush(self) -> None:
        self._is_flush_due = False
        self._send()

    def _send(self) -> None:
        transport = self._transport
        is_open = transport is not None and not transport.is_closing() and not self._would_send_in_vain()
        if transport is not None and is_open and (data := self.session.take_output()):
            transport.write(data)
        if self.session.is_over:
            self.close()

    def _would_send_in_vain(self) -> bool:
        return self.session.has_unsent_call and self._close_detector is not None and self._close_detector.is_closed()

    def _tick(self) -> None:
        self._timer = self._loop.call_later(TICK_SECONDS, self._tick)
        self.apply(self.session.tick, monotonic())


class AsyncioLink(DriverLink):
    """A link on the running asyncio loop. It closes itself when that loop ends."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        super().__init__()
        self._is_forked = False
        #: The loop keeps only weak references to its tasks.
        self._tasks: set[asyncio.Task[None]] = set()
        self._finalizer = self._close_with_loop()
        with suppress(StopIteration):
            self._finalizer.__anext__().send(None)

    async def _close_with_loop(self) -> AsyncGenerator[None, None]:
        """Close the link when asyncio finalizes this generator, which it does before it closes the loop."""
        try:
            yield
        finally:
            if not self.is_closed:
                await self.close()

    def flag(self) -> _Flag:
        return _Flag()

    def caller(self) -> object:
        return asyncio.current_task()

    def is_current(self) -> bool:
        if asyncio._get_running_loop() is self._loop:
            return not self._is_forked
        self.is_closed |= self._loop.is_closed()  # a loop can be closed without finalizing its generators
        return False

    def after_cancellation(self, recover: Callable[[], None]) -> None:
        # `asyncio.run` cancels all tasks too, but it closes this link before the timer fires.
        if not self._loop.is_closed():
            self._loop.call_later(_SHUTDOWN_SECONDS, lambda: None if self.is_closed else recover())

    async def in_thread(self, work: Callable[[], object]) -> None:
        await asyncio.to_thread(work)

    async def run_until(self, work: Work, flag: OneTimeEvent) -> None:
        tasks = [self._loop.create_task(one, name="dualmode client") for one in (work(), flag.wait())]

        async def cancel() -> None:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            await cancel()
            raise
        await cancel()

    async def close(self) -> None:
        await super().close()
        if self.is_current():
            await asyncio.sleep(0)  # transports close their sockets in the next iteration
            with suppress(RuntimeError):  # the generator itself called this
                await self._finalizer.aclose()

    def after_fork(self) -> None:
        # Closing a transport here would also remove it from the parent's selector.
        super().after_fork()
        self._is_forked = True

    def _connect(self, server: ServerEndpoint) -> _Connection:
        return _Connection(server, self._loop)

    def _spawn(self, work: Work) -> None:
        task = self._loop.create_task(work(), name="dualmode client")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
