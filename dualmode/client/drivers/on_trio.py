"""Does: calls on trio, over the channels that the proxy and the members use themselves."""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

import trio

from dualmode.client.calls import ClientStream
from dualmode.client.channel import Channel
from dualmode.client.core.link import GIVING_BACK_SECONDS, ROOM_SECONDS, Job, Pause, Server
from dualmode.client.core.logger import LOGGER
from dualmode.client.core.session import OPTIONS
from dualmode.client.request_heads import Metadata
from dualmode.client.status import CallError, closed, foreign, lost
from dualmode.edge.flusher import Flusher
from dualmode.http.native import ClientConnection


def _at_most(seconds: float | None) -> trio.CancelScope:
    """None is no limit. What is left of a time may be less than nothing, which trio alone takes for a fault."""
    return trio.move_on_after(math.inf if seconds is None else max(0.0, seconds))


class _Run:
    """The run of trio that something belongs to. A forked child has another one, with copies of what is here."""

    def __init__(self) -> None:
        self.token = trio.lowlevel.current_trio_token()

    @property
    def is_here(self) -> bool:
        """Whether who asks is a part of it."""
        return trio.lowlevel.in_trio_run() and trio.lowlevel.current_trio_token() is self.token

    def check(self) -> None:
        """Raises CallError elsewhere."""
        if not self.is_here:
            raise foreign()


class TrioStream:
    """See event_loop.Stream."""

    def __init__(self, stream: ClientStream) -> None:
        #: The call itself, for who must end its half.
        self.call = stream
        self._run = _Run()

    async def send(self, message: bytes) -> None:
        await self.call.send(message)

    async def close_send(self) -> None:
        await self.call.close_send()

    async def receive(self, timeout: float | None = None) -> bytes | None:
        self._run.check()
        with _at_most(timeout):
            return await self.call.receive()
        raise TimeoutError(f"nothing has come for {timeout:g} s")

    def cancel(self) -> None:
        if self._run.is_here:
            self.call.cancel()
        else:
            self.forget()

    def forget(self) -> None:
        if not self.call.is_ended:
            with suppress(trio.RunFinishedError):
                self._run.token.run_sync_soon(self.call.cancel)


class Scope:
    """A Job: a task with a cancel scope of its own."""

    def __init__(self, jobs: set[Scope]) -> None:
        """It is one of `jobs` until it has ended."""
        self._scope = trio.CancelScope()
        self._jobs = jobs
        jobs.add(self)
        self.task: trio.lowlevel.Task | None = None
        #: Called when it has ended.
        self.on_end: Callable[[], None] | None = None

    async def run(self, work: Callable[[Pause], Coroutine[Any, Any, None]]) -> None:
        self.task = trio.lowlevel.current_task()
        try:
            with self._scope:
                await work(self._pause)
        finally:
            self._jobs.discard(self)
            if self.on_end is not None:
                self.on_end()

    def stop(self) -> None:
        self._scope.cancel()

    async def _pause(self, seconds: float) -> bool:
        await trio.sleep(seconds)
        return True


class _Flag:
    """See event_loop.Flag."""

    def __init__(self) -> None:
        self._event = trio.Event()

    def set(self) -> None:
        self._event.set()

    def is_set(self) -> bool:
        return self._event.is_set()

    async def wait(self, timeout: float | None = None) -> bool:
        with _at_most(timeout):
            await self._event.wait()
        return self._event.is_set()


class _GivingBack:
    """What goes on when its caller is cancelled."""

    def __init__(self, work: Callable[[], Coroutine[Any, Any, None]], others: set[_GivingBack]) -> None:
        """It is one of the others until it has ended."""
        self._work = work
        self._others = others
        others.add(self)
        self._error: CallError | None = None
        self.ended = trio.Event()

    async def run(self) -> None:
        """A task of the client."""
        try:
            await self._work()
        except CallError as error:
            self._error = error
        finally:
            self._others.discard(self)
            self.ended.set()

    async def wait(self) -> None:
        """Raises what it has raised."""
        try:
            await self.ended.wait()
        except trio.Cancelled:
            with trio.move_on_after(GIVING_BACK_SECONDS, shield=True):
                await self.ended.wait()
            raise
        if self._error is not None:
            raise self._error


class TrioLink:
    """See event_loop.Link. Its tasks live in a nursery: in the one it is given, else in one of its own.

    The latter stands outside of all that the program may cancel, so that a lock can be given back from a cancelled
    block. It ends with `close`, at the latest with trio's run.
    """

    def __init__(self, nursery: trio.Nursery | None = None, on_end: Callable[[], None] | None = None) -> None:
        """`on_end` is called when trio's run ends before the client was closed."""
        self._run = _Run()
        self._nursery = nursery
        self._on_end = on_end
        self._opened = trio.Event()
        self._is_opening = self.is_closed = False
        self._flusher = Flusher()
        if nursery is not None:
            self._flusher.start(nursery)
        #: Several to one server where its limit on calls at once is reached on the first.
        self._channels: dict[Server, list[Channel]] = {}
        self._given_back: set[_GivingBack] = set()
        self._jobs: set[Scope] = set()

    async def _open(self) -> None:
        if self.is_closed:
            raise closed()
        if not self._is_opening:
            self._is_opening = True
            trio.lowlevel.spawn_system_task(self._live, name="dualmode client")
        await self._opened.wait()

    async def _live(self) -> None:
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                self._flusher.start(nursery)
                self._opened.set()
                await trio.sleep_forever()
        except Exception:  # trio would end the program for it
            LOGGER.exception("a client ended by a fault in dualmode itself, please report it")
        finally:
            if not self.is_closed and self._on_end is not None:
                self._on_end()

    @property
    def _home(self) -> trio.Nursery:
        assert self._nursery is not None, "work beside the program begins with a call"
        return self._nursery

    async def unary(self, server: Server, path: str, message: bytes, metadata: Metadata, timeout: float) -> bytes:
        self._run.check()
        known = self._channels.get(server)
        if known and known[0].has_room:
            return await known[0].unary(path, message, metadata, timeout)
        deadline = trio.current_time() + timeout
        channel = await self._channel(server, timeout)
        return await channel.unary(path, message, metadata, max(0.0, deadline - trio.current_time()))

    async def stream(self, server: Server, path: str, metadata: Metadata, timeout: float) -> TrioStream:
        self._run.check()
        channel = await self._channel(server, timeout)
        return TrioStream(await channel.stream(path, metadata))

    async def pause(self, seconds: float) -> None:
        await trio.sleep(seconds)

    def start(self, work: Callable[[Pause], Coroutine[Any, Any, None]]) -> Job:
        job = Scope(self._jobs)
        self._home.start_soon(job.run, work)
        return job

    async def to_its_end(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if self._nursery is None:  # no call was made yet, or it is closed
            await self._open()
        giving_back = _GivingBack(work, self._given_back)
        self._home.start_soon(giving_back.run)
        await giving_back.wait()

    async def in_thread(self, work: Callable[[], object]) -> None:
        await trio.to_thread.run_sync(work)

    def flag(self) -> _Flag:
        return _Flag()

    def caller(self) -> object:
        return trio.lowlevel.current_task()

    async def close(self) -> None:
        self.is_closed = True
        with trio.move_on_after(GIVING_BACK_SECONDS, shield=True):
            for giving_back in list(self._given_back):
                await giving_back.ended.wait()
        for channel in itertools.chain.from_iterable(self._channels.values()):
            channel.close()
        self._channels.clear()
        nursery, self._nursery = self._nursery, None
        if nursery is not None:
            self._end(nursery)

    def _end(self, nursery: trio.Nursery) -> None:
        """At once, or with the job that closes this: `on_lost` of a lease may, and goes on."""
        closing = next((job for job in self._jobs if job.task is trio.lowlevel.current_task()), None)
        if closing is None:
            nursery.cancel_scope.cancel()
            return
        closing.on_end = nursery.cancel_scope.cancel
        for job in self._jobs - {closing}:
            job.stop()

    async def _channel(self, server: Server, timeout: float) -> Channel:
        """One on which a call may begin now. Raises CallError: the server is lost when there was none in time, and who
        calls goes on elsewhere."""
        with _at_most(timeout * server.connecting_part):
            if self._nursery is None:
                await self._open()
            channels = self._channels.setdefault(server, [])
            while (found := next((one for one in channels if one.has_room), None)) is None:
                await self._make_room(server, channels)
            return found
        raise lost(f"connection error: {server.url}: no answer in time", may_have_left=False)

    async def _make_room(self, server: Server, channels: list[Channel]) -> None:
        """Waits for calls to end, not for long, or connects. Raises CallError."""
        if channels and all(one.is_full for one in channels):
            with trio.move_on_after(ROOM_SECONDS):
                await channels[-1].wait_for_room()
                return
        usable = next((one for one in channels if not one.is_full), None)
        if usable is None:
            usable = Channel(server.url, server.tls, lambda: ClientConnection(OPTIONS), self._flusher, self._home)
            channels.append(usable)
        await usable.connection()
