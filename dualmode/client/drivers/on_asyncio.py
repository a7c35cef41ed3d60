"""Does: calls on asyncio, on the connections that all tasks share."""

from __future__ import annotations

import asyncio
import contextlib
import os
import weakref
from collections.abc import AsyncGenerator, Callable, Coroutine
from typing import Any, Final

from dualmode.client.asyncio_connection import Connection, settle
from dualmode.client.asyncio_connections import Connections
from dualmode.client.core.link import GIVING_BACK_SECONDS, Job, Pause, Server
from dualmode.client.core.session import Exchange
from dualmode.client.request_heads import Metadata, RequestHeads
from dualmode.client.status import CallError
from dualmode.errors import Code


class _Waiter:
    """Wakes who waits for news of a call."""

    __slots__ = ("_futures", "_loop")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._futures: list[asyncio.Future[bool]] = []

    def wake(self) -> None:
        for future in self._futures:
            settle(future, True)

    async def wait(self, timeout: float | None) -> bool:
        """False when nothing has come in time."""
        future: asyncio.Future[bool] = self._loop.create_future()
        self._futures.append(future)
        handle = None if timeout is None else self._loop.call_later(timeout, settle, future, False)
        try:
            return await future
        finally:
            self._futures.remove(future)
            if handle is not None:
                handle.cancel()


class AsyncioStream:
    """See event_loop.Stream."""

    def __init__(self, connection: Connection, exchange: Exchange, waiter: _Waiter) -> None:
        self._connection = connection
        self._exchange = exchange
        self._waiter = waiter

    async def send(self, message: bytes) -> None:
        if self._exchange.is_ended:
            raise self._exchange.error or CallError(Code.INTERNAL, "the server has ended the call")
        self._connection.session.send(self._exchange, message)
        self._connection.mark()

    async def close_send(self) -> None:
        if not self._exchange.is_ended:
            self._connection.session.end(self._exchange)
            self._connection.mark()

    async def receive(self, timeout: float | None = None) -> bytes | None:
        exchange = self._exchange
        while not exchange.messages:
            if exchange.is_ended:
                if exchange.error is not None:
                    raise exchange.error
                return None
            if not await self._waiter.wait(timeout):
                raise TimeoutError(f"nothing has come for {timeout:g} s")
        message = exchange.messages.popleft()
        if not exchange.messages:
            self._connection.session.read_on(exchange)
            self._connection.mark()
        return message

    def cancel(self) -> None:
        if asyncio._get_running_loop() is self._connection.loop:
            self._cancel_here()
        else:
            self.forget()

    def _cancel_here(self) -> None:
        self._connection.session.cancel(self._exchange)
        self._connection.mark()

    def forget(self) -> None:
        """See event_loop.Stream. What came for it would stay, and take the room of what others wait for."""
        if not self._exchange.is_ended:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._connection.loop.call_soon_threadsafe(self._cancel_here)


class Task:
    """A Job: an asyncio task."""

    def __init__(self, work: Callable[[Pause], Coroutine[Any, Any, None]]) -> None:
        self.task = asyncio.create_task(work(self._pause))

    def stop(self) -> None:
        self.task.cancel()

    async def _pause(self, seconds: float) -> bool:
        await asyncio.sleep(seconds)
        return True


class _Flag:
    """See event_loop.Flag."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def set(self) -> None:
        self._event.set()

    def is_set(self) -> bool:
        return self._event.is_set()

    async def wait(self, timeout: float | None = None) -> bool:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._event.wait()
        return self._event.is_set()


class AsyncioLink:
    """See event_loop.Link."""

    def __init__(self, on_end: Callable[[], None] | None = None) -> None:
        """`on_end` is called when the loop ends before the client was closed."""
        self._loop = asyncio.get_running_loop()
        self._connections = Connections(self._loop)
        self._heads: dict[Server, RequestHeads] = {}
        self._jobs: set[Task] = set()
        self._given_back: set[asyncio.Task[None]] = set()
        self.is_closed = False
        self._end = self._close_with_loop(on_end)
        with contextlib.suppress(StopIteration):
            self._end.__anext__().send(None)
        _links.add(self)

    async def _close_with_loop(self, on_end: Callable[[], None] | None) -> AsyncGenerator[None, None]:
        """asyncio ends its generators before it closes a loop, so nobody has to close a client who ends with the
        loop."""
        try:
            yield
        finally:
            if not self.is_closed:
                if on_end is not None:
                    on_end()
                await self.close()

    async def unary(self, server: Server, path: str, message: bytes, metadata: Metadata, timeout: float) -> bytes:
        deadline = self._loop.time() + timeout
        connection = await self._connections.to(server, timeout)
        waiter = _Waiter(self._loop)
        exchange = Exchange(waiter.wake)
        connection.call(self._head(server, path, metadata, timeout), exchange, message)
        try:
            while not exchange.is_ended:
                if not await waiter.wait(deadline - self._loop.time()):
                    raise CallError(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
        except BaseException:
            connection.session.cancel(exchange)
            connection.mark()
            raise
        return exchange.only_message()

    async def stream(self, server: Server, path: str, metadata: Metadata, timeout: float) -> AsyncioStream:
        connection = await self._connections.to(server, timeout)
        waiter = _Waiter(self._loop)
        exchange = Exchange(waiter.wake)
        connection.call(self._head(server, path, metadata, None), exchange, None)
        return AsyncioStream(connection, exchange, waiter)

    async def pause(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def start(self, work: Callable[[Pause], Coroutine[Any, Any, None]]) -> Job:
        job = Task(work)
        self._jobs.add(job)
        job.task.add_done_callback(lambda _: self._jobs.discard(job))
        return job

    async def to_its_end(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        task = self._loop.create_task(work())
        self._given_back.add(task)
        task.add_done_callback(self._given_back.discard)
        try:
            await asyncio.shield(task)
        except asyncio.CancelledError:
            await asyncio.wait({task}, timeout=GIVING_BACK_SECONDS)
            raise

    async def in_thread(self, work: Callable[[], object]) -> None:
        await asyncio.to_thread(work)

    def flag(self) -> _Flag:
        return _Flag()

    def caller(self) -> object:
        return asyncio.current_task()

    async def close(self) -> None:
        self.is_closed = True
        self._connections.refuse()
        if self._given_back:
            await asyncio.wait(self._given_back, timeout=GIVING_BACK_SECONDS)
        # Not the one that closes this: `on_lost` of a lease may, and goes on.
        others = {job.task for job in self._jobs} - {asyncio.current_task()}
        for task in others:
            task.cancel()
        if others:
            await asyncio.wait(others)
        self._connections.close()
        await asyncio.sleep(0)  # the transports say goodbye
        with contextlib.suppress(RuntimeError):  # it is the one who closes this
            await self._end.aclose()

    def leave_to_parent(self) -> None:
        """In a forked child."""
        self._jobs.clear()
        self._given_back.clear()
        self._connections.leave_to_parent()

    def _head(self, server: Server, path: str, metadata: Metadata, timeout: float | None) -> Any:
        heads = self._heads.get(server)
        if heads is None:
            heads = self._heads[server] = RequestHeads(server.url)
        return heads.head(path, metadata, timeout)


#: All there are.
_links: Final[weakref.WeakSet[AsyncioLink]] = weakref.WeakSet()


def _leave_all_to_parent() -> None:
    for link in list(_links):
        link.leave_to_parent()


os.register_at_fork(after_in_child=_leave_all_to_parent)
