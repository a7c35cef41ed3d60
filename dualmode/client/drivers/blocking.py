"""Does: calls on blocking sockets, for programs without a loop. Any number of threads may use one link.

A connection serves one call at a time: a thread takes an idle one, or makes one, and puts it back. So no thread reads
for another, there is no background thread, and a call costs one write and one read.
"""

from __future__ import annotations

import contextlib
import os
import threading
import time
import weakref
from collections.abc import Callable, Coroutine
from typing import Any, Final

from dualmode import limits
from dualmode.client.blocking_connection import Connection
from dualmode.client.core.interruptions import let_through
from dualmode.client.core.link import Job, Pause, Server, finish
from dualmode.client.core.session import Exchange
from dualmode.client.request_heads import Metadata, RequestHeads
from dualmode.client.status import CallError, closed
from dualmode.errors import Code

#: Connections that a blocking client keeps when no call uses them: as many threads go on without connecting anew.
CLIENT_IDLE_CONNECTIONS: Final = 32


class BlockingStream:
    """See event_loop.Stream. It has a connection of its own."""

    def __init__(self, connection: Connection, exchange: Exchange) -> None:
        self._connection = connection
        self._exchange = exchange
        self._is_cancelled = False

    async def send(self, message: bytes) -> None:
        if self._exchange.is_ended:
            raise self._exchange.error or CallError(Code.INTERNAL, "the server has ended the call")
        self._connection.session.send(self._exchange, message)
        self._connection.flush()

    async def close_send(self) -> None:
        if not self._exchange.is_ended:
            self._connection.session.end(self._exchange)
            self._connection.flush()

    async def receive(self, timeout: float | None = None) -> bytes | None:
        exchange, connection = self._exchange, self._connection
        deadline = float("inf") if timeout is None else time.monotonic() + timeout
        while not exchange.messages:
            if self._is_cancelled:
                return None
            if exchange.is_ended:
                if exchange.error is not None:
                    raise exchange.error
                return None
            if not connection.read(deadline):
                raise TimeoutError(f"nothing has come for {timeout:g} s")
            if not exchange.messages:
                connection.flush()
        message = exchange.messages.popleft()
        if not exchange.messages:
            connection.session.read_on(exchange)
            connection.flush()
        return message

    def cancel(self) -> None:
        self._is_cancelled = True
        self._connection.cut()

    def forget(self) -> None:
        """See event_loop.Stream. The connection is closed with the last who knows it."""

    def leave_to_parent(self) -> None:
        """In a forked child, which would take what comes for its parent. A watch goes on here with a stream of its
        own."""
        self._connection.session.lose("the connection belongs to the process that this one was forked from")
        self._connection.close()


class Thread:
    """A Job: a thread that does not keep the program from ending."""

    def __init__(self, work: Callable[[Pause], Coroutine[Any, Any, None]], jobs: set[Thread]) -> None:
        """It is one of `jobs` until it has ended."""
        self._is_stopped = threading.Event()
        self._work = work
        self._jobs = jobs
        jobs.add(self)
        threading.Thread(target=self._run, name="dualmode client", daemon=True).start()

    def _run(self) -> None:
        try:
            finish(self._work(self._pause))
        finally:
            self._jobs.discard(self)

    def stop(self) -> None:
        self._is_stopped.set()

    async def _pause(self, seconds: float) -> bool:
        return not self._is_stopped.wait(seconds)


class ThreadFlag:
    """See event_loop.Flag."""

    def __init__(self) -> None:
        self._event = threading.Event()

    def set(self) -> None:
        self._event.set()

    def is_set(self) -> bool:
        return self._event.is_set()

    async def wait(self, timeout: float | None = None) -> bool:
        try:
            return self._event.wait(timeout)
        except OSError as error:
            let_through(error)
            raise


class BlockingLink:
    """See event_loop.Link."""

    def __init__(self) -> None:
        self._idle: dict[Server, list[Connection]] = {}
        self._heads: dict[Server, RequestHeads] = {}
        self._streams: weakref.WeakSet[BlockingStream] = weakref.WeakSet()
        self._jobs: set[Thread] = set()
        self.is_closed = False
        _links.add(self)

    async def unary(self, server: Server, path: str, message: bytes, metadata: Metadata, timeout: float) -> bytes:
        deadline = time.monotonic() + timeout
        connection = self._take(server, timeout)
        session, exchange = connection.session, Exchange()
        try:
            session.call(self._head(server, path, metadata, timeout), exchange, message)
            connection.flush()
            while not exchange.is_ended:
                if not connection.read(deadline):
                    raise CallError(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
                if not exchange.is_ended:
                    connection.flush()  # room for more of a long answer, or more of a long request
            if not connection.is_settled:
                # What is said back to a server's settings is due soon; credits and the like leave with the next call.
                connection.is_settled = True
                connection.flush()
        except BaseException:
            connection.close()  # what comes for this call must not meet the next one
            raise
        self._give_back(server, connection)
        return exchange.only_message()

    async def stream(self, server: Server, path: str, metadata: Metadata, timeout: float) -> BlockingStream:
        connection = self._take(server, timeout)
        exchange = Exchange()
        connection.session.call(self._head(server, path, metadata, None), exchange, None)
        connection.flush()
        stream = BlockingStream(connection, exchange)
        self._streams.add(stream)
        return stream

    async def pause(self, seconds: float) -> None:
        try:
            time.sleep(seconds)  # noqa: ASYNC251 - that is what a blocking link is
        except OSError as error:
            let_through(error)
            raise

    def start(self, work: Callable[[Pause], Coroutine[Any, Any, None]]) -> Job:
        return Thread(work, self._jobs)

    async def to_its_end(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        await work()

    async def in_thread(self, work: Callable[[], object]) -> None:
        work()

    def flag(self) -> ThreadFlag:
        return ThreadFlag()

    def caller(self) -> object:
        return threading.get_ident()

    async def close(self) -> None:
        self.is_closed = True
        for job in list(self._jobs):
            job.stop()
        for stream in list(self._streams):
            stream.cancel()
        for server in list(self._idle):
            self._close_idle(server)

    def leave(self, url: str) -> None:
        """Keeps no connection to a server that is to stop: it would wait for a word from each."""
        for server in list(self._idle):
            if str(server.url) == url:
                self._close_idle(server)

    def _close_idle(self, server: Server) -> None:
        idle = self._idle[server]
        while idle:
            with contextlib.suppress(IndexError):  # another thread was quicker
                idle.pop().close()

    def _head(self, server: Server, path: str, metadata: Metadata, timeout: float | None) -> Any:
        heads = self._heads.get(server)
        if heads is None:
            heads = self._heads[server] = RequestHeads(server.url)
        return heads.head(path, metadata, timeout)

    def _take(self, server: Server, timeout: float) -> Connection:
        if self.is_closed:
            raise closed()
        idle = self._idle.setdefault(server, [])
        while idle:
            try:
                connection = idle.pop()
            except IndexError:  # another thread was quicker
                break
            if connection.is_ready():
                return connection
            connection.close()
        return Connection(server, min(timeout * server.connecting_part, limits.CONNECT_TIMEOUT_SECONDS))

    def _give_back(self, server: Server, connection: Connection) -> None:
        idle = self._idle[server]
        if self.is_closed or connection.session.is_over or len(idle) >= CLIENT_IDLE_CONNECTIONS:
            connection.close()
        else:
            idle.append(connection)

    def forget(self) -> None:
        """In a forked child: the connections are the parent's."""
        self._idle.clear()
        for stream in list(self._streams):
            stream.leave_to_parent()
        self._streams.clear()
        self._jobs.clear()


#: All there are.
_links: Final[weakref.WeakSet[BlockingLink]] = weakref.WeakSet()


def leave(url: str) -> None:
    """See BlockingLink. Of all clients of this program."""
    for link in list(_links):
        link.leave(url)


def _forget_all() -> None:
    for link in list(_links):
        link.forget()


os.register_at_fork(after_in_child=_forget_all)
