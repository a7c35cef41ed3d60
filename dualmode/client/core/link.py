"""Decides: what a client asks of the loop it runs on: calls to a server, pauses, and work beside the program.

Everything above is written once, as `async` functions that wait for nothing but these. There are three links: on trio,
on asyncio, and on blocking sockets, where an `async` function runs through without ever being suspended (`finish`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

from dualmode.client.core.interruptions import Interruption
from dualmode.client.status import CallError

if TYPE_CHECKING:
    from dualmode.client.request_heads import Metadata
    from dualmode.edge.tls import ClientTls
    from dualmode.urls import Url

Result = TypeVar("Result")

#: How long somebody who gives up waits until the cluster has heard of it. An answer takes milliseconds; where nobody
#: answers, what was held ends with its lease.
GIVING_BACK_SECONDS: Final = 1.0
#: How long a call waits for others to end where the server takes no more on a connection: watches may fill it for days.
ROOM_SECONDS: Final = 0.1


class Server:
    """An endpoint, and how to speak to it. One object each: links keep what belongs to it under the object itself."""

    __slots__ = ("connecting_part", "tls", "url")

    def __init__(self, url: Url, tls: ClientTls | None) -> None:
        self.url = url
        self.tls = tls
        #: Of the time that a call has: so much may go by before there is a connection.
        self.connecting_part = 1.0


class Stream(Protocol):
    """A streaming call. One task or thread receives."""

    async def send(self, message: bytes) -> None:
        """Raises CallError once the call has ended."""

    async def close_send(self) -> None:
        """No more messages from us."""

    async def receive(self, timeout: float | None = None) -> bytes | None:
        """The next message, None when the server ended the call in order. Raises CallError at any other end,
        TimeoutError when nothing has come for so many seconds: the call goes on then."""

    def cancel(self) -> None:
        """Ends the call; from any task or thread."""

    def forget(self) -> None:
        """Ends a call that nobody knows any more; called by the garbage collector, in whatever thread it runs."""


class Job(Protocol):
    """Work beside the program."""

    def stop(self) -> None:
        """It ends as soon as it waits; `stop` does not wait for it."""


class Flag(Protocol):
    """Something that happens once."""

    def set(self) -> None:
        """It has happened."""

    def is_set(self) -> bool:
        """Whether it has."""

    async def wait(self, timeout: float | None = None) -> bool:
        """Whether it has happened, at the latest after so many seconds."""


#: Waits so many seconds; False when the work is to end.
Pause = Callable[[float], Awaitable[bool]]


class Link(Protocol):
    """One per client."""

    @property
    def is_closed(self) -> bool:
        """Whether `close` was called: no call begins any more."""

    async def unary(self, server: Server, path: str, message: bytes, metadata: Metadata, timeout: float) -> bytes:
        """One request, one answer. Raises CallError; its `may_have_left` is False when the server provably has not seen
        the request."""

    async def stream(self, server: Server, path: str, metadata: Metadata, timeout: float) -> Stream:
        """Opens a streaming call; `timeout` is for connecting."""

    async def pause(self, seconds: float) -> None:
        """Sleeps."""

    def start(self, work: Callable[[Pause], Coroutine[Any, Any, None]]) -> Job:
        """Runs `work` beside the program."""

    async def to_its_end(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Runs what gives something back, also when the caller is cancelled: it then waits no longer than
        `GIVING_BACK_SECONDS`, and the work goes on beside the program."""

    async def in_thread(self, work: Callable[[], object]) -> None:
        """Runs what waits for a disk where the program's loop does not wait with it."""

    def flag(self) -> Flag:
        """One that has not happened yet."""

    def caller(self) -> object:
        """The thread or task that asks."""

    async def close(self) -> None:
        """Ends all calls, jobs and connections; what is being given back has `GIVING_BACK_SECONDS`."""


def finish(coroutine: Coroutine[Any, Any, Result]) -> Result:
    """Runs an `async` function that waits for a blocking link only, and so never gives control away."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: Result = end.value
        return result
    except CallError as error:
        raise error.with_traceback(None) from None  # its way through here says nothing to a program
    except Interruption as interruption:
        raise interruption.error from None
    coroutine.close()
    raise AssertionError("a blocking call was suspended")
