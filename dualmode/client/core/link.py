"""The boundary between the client core and its drivers: connection pooling, calls and background jobs.

Everything above this module is written once, as `async` functions that wait only on a `DriverLink`, which each driver
subclasses. The blocking driver's coroutines block instead of suspending, so `finish` runs them without an event loop.
"""

from __future__ import annotations

import math
import os
import threading
import weakref
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

from dualmode.client import status
from dualmode.client.core.interruptions import Interruption
from dualmode.client.core.logger import LOGGER
from dualmode.client.core.session import CallState, ConnectionSession, Waiter
from dualmode.client.status import CallError
from dualmode.errors import Code
from dualmode.rpc.grpc.framing import frame

if TYPE_CHECKING:
    from dualmode.client.core.endpoints import ServerEndpoint
    from dualmode.client.request_heads import Metadata

Result = TypeVar("Result")
Work = Callable[[], Coroutine[Any, Any, None]]

#: How long a cancelled or closing caller waits for its leases to be revoked. After that they expire with their TTL.
CLEANUP_SECONDS: Final = 1.0
#: How often drivers call `ConnectionSession.tick`.
TICK_SECONDS: Final = 1.0


class DriverConnection(Protocol):
    """A driver's socket and its session. It connects in the background or on first use."""

    session: ConnectionSession

    def waiter(self) -> Waiter:
        """Return a waiter for one call on this connection."""

    def apply(self, method: Callable[..., Result], *arguments: Any) -> Result:
        """Call a method of the session with exclusive access, then send the session's output."""

    def cancel(self, exchange: CallState) -> None:
        """Cancel a call. This is safe in any thread, in a signal handler and in a finalizer."""

    def close(self) -> None:
        """Fail all calls and close the socket."""


class OneTimeEvent(Protocol):
    """A one-time event."""

    def set(self) -> None:
        """Set the flag and wake all waiters."""

    def is_set(self) -> bool:
        """Return whether the flag is set."""

    async def wait(self, timeout: float | None = None) -> bool:
        """Wait at most `timeout` seconds for the flag, and return whether it is set."""


class CallStream:
    """A call in progress. One thread or task at a time may receive from it."""

    __slots__ = ("_connection", "_exchange", "_link", "metadata", "server")

    def __init__(
        self,
        link: DriverLink,
        server: ServerEndpoint,
        metadata: Metadata,
        exchange: CallState,
        connection: DriverConnection,
    ) -> None:
        self.server = server
        self.metadata = metadata
        self._link = link
        self._exchange = exchange
        self._connection = connection

    @property
    def connect_seconds(self) -> float:
        """How long the call may wait for a new connection."""
        return self._exchange.connect_seconds

    def has_header(self, name: bytes) -> bool:
        """Return whether the response, as far as it has arrived, has a header of this name."""
        return any(found == name for found, _ in self._exchange.fields)

    def start_on(self, connection: DriverConnection) -> None:
        """Hand the unsent call to a connection."""
        self._connection = connection
        self._exchange.waiter = connection.waiter()
        connection.apply(connection.session.start, self._exchange, monotonic())

    def send(self, message: bytes, *, is_last: bool = False) -> None:
        """Queue a message. A failure is reported by `receive`."""
        self._link.check_owner()
        self._connection.apply(self._connection.session.send, self._exchange, frame(message), is_last, monotonic())

    async def receive(self, timeout: float | None = None) -> bytes | None:
        """Return the next message, or None if the server ended the call successfully.

        Raises CallError if the call failed. Raises TimeoutError after `timeout` seconds, leaving the call open.
        """
        self._link.check_owner()
        exchange = self._exchange
        deadline = math.inf if timeout is None else monotonic() + timeout
        while not (exchange.is_ended or exchange.messages):
            if not await self._wait(deadline):
                raise TimeoutError(f"no message arrived within {timeout:g} s")
        if not exchange.messages:
            if exchange.error is not None:
                raise exchange.error
            return None
        message = exchange.messages.popleft()
        if not exchange.messages:
            self._connection.apply(self._connection.session.acknowledge, exchange)
        return message

    async def complete(self, deadline: float) -> None:
        """Wait until the call has ended, and fail it at the deadline."""
        try:
            while not self._exchange.is_ended:
                if not await self._wait(deadline):
                    self._connection.apply(self._connection.session.expire, self._exchange, monotonic())
        finally:
            self.cancel()

    def cancel(self) -> None:
        """Cancel the call. This is safe in any thread, in a signal handler and in a finalizer."""
        if not self._exchange.is_ended:
            self._connection.cancel(self._exchange)

    async def _wait(self, deadline: float) -> bool:
        """Wait for the call to make progress, or run its timers. Return False once the deadline has passed."""
        exchange, now = self._exchange, monotonic()
        if now >= deadline:
            return False
        if now < exchange.check_at:
            await exchange.waiter.wait(min(deadline, exchange.check_at) - now)
        elif self._connection.apply(self._connection.session.check, exchange, now):
            self.start_on(self._link.shared_connection(self.server))
        return True


class DriverLink(ABC):
    """The connections and background jobs of one client on one event loop, or of one blocking client."""

    def __init__(self) -> None:
        self.is_closed = False
        self._shared: dict[ServerEndpoint, list[DriverConnection]] = {}
        self._pool_lock = threading.RLock()
        self._closing = self.flag()
        #: For each running job, the flag that is set when it finishes -> the flag that asks it to stop.
        self._jobs: dict[OneTimeEvent, OneTimeEvent | None] = {}
        self._job_callers: dict[OneTimeEvent, object] = {}
        self._cleanups: set[OneTimeEvent] = set()
        LINKS.add(self)

    @abstractmethod
    def flag(self) -> OneTimeEvent:
        """Return a new flag that is not set."""

    @abstractmethod
    def caller(self) -> object:
        """Return a value that identifies the calling thread or task."""

    @abstractmethod
    def is_current(self) -> bool:
        """Return whether the caller runs in the event loop and process that this link belongs to."""

    @abstractmethod
    async def in_thread(self, work: Callable[[], object]) -> None:
        """Run a blocking function without blocking the event loop."""

    @abstractmethod
    async def run_until(self, work: Work, flag: OneTimeEvent) -> None:
        """Run `work`, which raises nothing, to its end. An event loop cancels it once `flag` is set."""

    @abstractmethod
    def _connect(self, server: ServerEndpoint) -> DriverConnection:
        """Start connecting to a server, and return the connection without waiting."""

    @abstractmethod
    def _spawn(self, work: Work) -> None:
        """Run `work`, which raises no Exception, in a new thread or task."""

    async def wait_shielded(self, flag: OneTimeEvent, timeout_seconds: float) -> None:
        """Wait for a flag even if the caller has been cancelled."""
        await flag.wait(timeout_seconds)

    def after_cancellation(self, recover: Callable[[], None]) -> None:  # noqa: B027 - only asyncio tasks are exposed
        """Call `recover` soon if the program, rather than the end of its event loop, has cancelled the calling job."""

    def check_owner(self) -> None:
        """Raise CallError if the caller runs in another event loop or process."""
        if not self.is_current():
            raise status.foreign()

    async def unary(
        self,
        server: ServerEndpoint,
        path: str,
        message: bytes,
        metadata: Metadata,
        timeout: float,
        connect_seconds: float,
        repeatable: bool,
    ) -> bytes:
        """Make one attempt at a unary call and return the serialized response. Raises CallError.

        `timeout` covers the whole attempt. `connect_seconds` is how much of it a new connection may take.
        """
        now = monotonic()
        head = server.heads.head(path, metadata, timeout)
        exchange = CallState(head, frame(message), timeout, connect_seconds, repeatable)
        connection = self._borrow(server)
        exchange.waiter = waiter = connection.waiter()
        try:
            connection.apply(connection.session.start, exchange, now)
            if not exchange.is_ended:  # most calls complete in this first wait
                await waiter.wait(min(timeout, exchange.check_at - now))
            if not exchange.is_ended:
                await CallStream(self, server, metadata, exchange, connection).complete(now + timeout)
        except BaseException:
            connection.cancel(exchange)
            raise
        self._give_back(connection)
        if (error := exchange.error) is not None and error.code == Code.CANCELLED and monotonic() >= now + timeout:
            # etcd resets the stream at the deadline, which may be noticed before this client's own timer.
            raise CallError(Code.DEADLINE_EXCEEDED, "context deadline exceeded", may_have_left=error.may_have_left)
        return exchange.response()

    def stream(
        self, server: ServerEndpoint, path: str, metadata: Metadata, timeout: float, connect_seconds: float
    ) -> CallStream:
        """Start a streaming call without waiting. `timeout` only determines how soon a silent server is probed."""
        exchange = CallState(server.heads.head(path, metadata, None), b"", timeout, connect_seconds, True)
        connection = self.shared_connection(server)
        stream = CallStream(self, server, metadata, exchange, connection)
        stream.start_on(connection)
        return stream

    def shared_connection(self, server: ServerEndpoint) -> DriverConnection:
        """Return a multiplexed connection to a server, opening one if all others are full or unresponsive."""
        if not self.is_current():
            raise status.foreign()
        return self._pick(server) or self._add_connection(server)

    def _pick(self, server: ServerEndpoint) -> DriverConnection | None:
        busy = None
        for connection in self._shared.get(server, ()):
            session = connection.session
            if session.is_usable:
                if session.has_free_stream:
                    return connection
                if not session.is_saturated:
                    busy = connection
        return busy

    def _add_connection(self, server: ServerEndpoint) -> DriverConnection:
        with self._pool_lock:
            if self.is_closed:
                raise status.closed()
            connection = self._pick(server)  # another thread may have added one
            if connection is None:
                connection = self._connect(server)
                others = [other for other in self._shared.get(server, ()) if not other.session.is_over]
                self._shared[server] = [*others, connection]
            return connection

    def _borrow(self, server: ServerEndpoint) -> DriverConnection:
        """Return the connection for a unary call."""
        return self.shared_connection(server)

    def _give_back(self, connection: DriverConnection) -> None:  # noqa: B027 - a shared connection needs nothing
        """Take back a connection from `_borrow` after its call has ended."""

    async def pause(self, seconds: float) -> None:
        """Sleep, but return early if the client is closed."""
        await self._closing.wait(seconds)

    def start(self, work: Work, stop: OneTimeEvent | None = None) -> OneTimeEvent:
        """Run `work` in the background, log any exception, and return a flag that is set when it finishes.

        If `stop` is given, `close` sets it and waits briefly for the job. Otherwise the job outlives the link.
        """
        done = self.flag()

        async def run() -> None:
            self._job_callers[done] = self.caller()
            try:
                await work()
            except Exception:
                LOGGER.exception("a background job of the etcd client failed")
            finally:
                self._jobs.pop(done, None)
                self._job_callers.pop(done, None)
                self._cleanups.discard(done)
                done.set()

        self._jobs[done] = stop
        if stop is not None and self.is_closed:
            stop.set()
        try:
            self._spawn(run)
        except BaseException:
            self._jobs.pop(done, None)  # otherwise `close` would wait for a job that may never run
            raise
        return done

    async def run_shielded(self, work: Work) -> None:
        """Run cleanup work to completion. A cancelled caller waits at most CLEANUP_SECONDS for it."""
        self.check_owner()
        errors: list[Exception] = [status.cancelled()]

        async def run() -> None:
            try:
                await work()
                errors.clear()
            except Exception as error:
                errors[0] = error

        done = self.start(run)
        self._cleanups.add(done)
        try:
            await done.wait()
        except GeneratorExit:
            raise
        except BaseException:
            await self.wait_shielded(done, CLEANUP_SECONDS)
            raise
        if errors:
            raise errors.pop()

    async def close(self) -> None:
        """Wait briefly for cleanup work, then close all connections and stop the background jobs."""
        if not self.is_current():
            self.is_closed = True
            return
        try:
            await self._wait_all(list(self._cleanups))
        finally:
            with self._pool_lock:
                self.is_closed = True
                shared, self._shared = self._shared, {}
            self._closing.set()
            jobs = {done: stop for done, stop in self._jobs.copy().items() if stop is not None}
            for stop in jobs.values():
                stop.set()
            for connections in shared.values():
                for connection in connections:
                    connection.close()
        caller = self.caller()  # a callback may close the client from within a job
        await self._wait_all([done for done in jobs if self._job_callers.get(done) != caller])

    async def wait_for_jobs(self, stop: OneTimeEvent) -> None:
        """Wait briefly until the jobs that were started with the flag `stop` have finished."""
        await self._wait_all([done for done, own in self._jobs.copy().items() if own is stop])

    async def _wait_all(self, flags: list[OneTimeEvent]) -> None:
        deadline = monotonic() + CLEANUP_SECONDS
        for flag in flags:
            await self.wait_shielded(flag, max(0.0, deadline - monotonic()))

    def after_fork(self) -> None:
        """Forget the parent's jobs and locks in a forked child."""
        self._pool_lock = threading.RLock()
        self._jobs, self._job_callers, self._cleanups = {}, {}, set()


#: Every link of this process.
LINKS: Final[weakref.WeakSet[DriverLink]] = weakref.WeakSet()


def on_fork(objects: weakref.WeakSet[Result], reset: Callable[[Result], None]) -> None:
    """Arrange for `reset` to be called with each of `objects` in a forked child, on platforms that fork."""

    def reset_all() -> None:
        for one in list(objects):
            reset(one)

    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=reset_all)


on_fork(LINKS, lambda link: link.after_fork())


def finish(coroutine: Coroutine[Any, Any, Result]) -> Result:
    """Run a coroutine that waits only on a blocking link, and so never suspends, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: Result = end.value
        return result
    except CallError as error:
        raise error.with_traceback(None) from None  # the client's internal frames do not help the caller
    except Interruption as interruption:
        raise interruption.error from None
    coroutine.close()
    raise CallError(Code.INTERNAL, "a callback of the blocking client awaited an event loop; use AsyncClient")
