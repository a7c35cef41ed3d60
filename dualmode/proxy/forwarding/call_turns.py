"""Back-pressure on responses: a limit on the forwarded calls of each client connection that may return much data.

The size of a response is unknown until it arrives, and a member may send a whole flow-control window of it without
asking. A call therefore keeps its turn until its client has received the response. Further calls wait, unsent.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final, Protocol

import trio

from dualmode import limits
from dualmode.errors import RpcError
from dualmode.http.routing import Link
from dualmode.proxy.observability.containment import contained
from dualmode.rpc.large_response import READER_TIMEOUT_SECONDS, UNREAD
from dualmode.runtime.waking import WakeUp

#: The turns of one connection. With a window of 1 MiB each, their responses stay below `HTTP2_QUEUED_BYTES`.
PROXY_CALL_TURNS: Final = 160
#: A smaller response frees its turn immediately. Even on every stream of a connection, such responses take 64 MiB.
SMALL_RESPONSE_BYTES: Final = 4 * 1024
#: The interval at which unread responses are checked. It doubles while none of them is read.
_SHORTEST_PAUSE_SECONDS: Final = 0.001
_LONGEST_PAUSE_SECONDS: Final = 0.05


class Waiter(Protocol):
    """A call that waits for its turn."""

    def take_turn(self) -> bool:
        """Begin the call and return True, or return False if it has ended meanwhile."""

    def give_up(self, error: RpcError) -> None:
        """Fail the call, unless it has ended meanwhile."""


class _Line:
    """The calls that wait on one connection, and the calls whose responses it has not received yet."""

    __slots__ = ("is_advancing", "moved_at", "unread", "unread_bytes", "waiting")

    def __init__(self) -> None:
        self.waiting: deque[Waiter] = deque()
        self.unread: list[tuple[Link, int]] = []
        #: The unsent bytes of the unread responses at the previous check.
        self.unread_bytes = 0
        self.moved_at = trio.current_time()
        self.is_advancing = False


class CallTurns:
    """The turns of all client connections, which are identified by the `id` of their peer. `run` must be running."""

    def __init__(self, turns: int = PROXY_CALL_TURNS) -> None:
        self._turns = turns
        self._taken: dict[int, int] = {}
        self._lines: dict[int, _Line] = {}
        self._wake = WakeUp()

    def take(self, client: int) -> bool:
        """Take a turn and return True, or return False if none is free."""
        taken = self._taken.get(client, 0)
        if taken >= self._turns:
            return False
        self._taken[client] = taken + 1
        return True

    def wait(self, client: int, waiter: Waiter) -> None:
        """Queue a call for which `take` has failed."""
        waiting = self._line(client).waiting
        waiting.append(waiter)
        if len(waiting) > 2 * limits.HTTP2_CONCURRENT_STREAMS:
            waiting.popleft().give_up(UNREAD())  # most have been cancelled, because so many streams cannot be open

    def release(self, client: int) -> None:
        """Free a turn, or pass it to the next waiting call."""
        taken = self._taken[client] - 1
        if taken:
            self._taken[client] = taken
        else:
            del self._taken[client]
        if self._lines:
            self._advance(client)

    def release_when_read(self, client: int, link: Link, stream_id: int) -> None:
        """Free a turn once the response, which is complete, has left the proxy."""
        if _is_unread(link, stream_id):
            self._line(client).unread.append((link, stream_id))
            self._wake.set()
        else:
            self.release(client)

    @asynccontextmanager
    async def turn(self, client: int, link: Link, stream_id: int) -> AsyncIterator[None]:
        """Hold a turn for a task that responds within the block. Raises UNREAD if the client has stopped reading."""
        if not self.take(client):
            waiter = _TaskWaiter()
            self.wait(client, waiter)
            await waiter.wait(lambda: self.release(client))
        try:
            yield
        finally:
            self.release_when_read(client, link, stream_id)

    def _line(self, client: int) -> _Line:
        line = self._lines.get(client)
        if line is None:
            line = self._lines[client] = _Line()
        return line

    def _advance(self, client: int) -> None:
        line = self._lines.get(client)
        if line is None or line.is_advancing:  # a call that fails as it begins releases its turn from within this loop
            return
        line.is_advancing, line.moved_at = True, trio.current_time()
        while line.waiting and self.take(client):
            with contained():
                if not line.waiting.popleft().take_turn():
                    self.release(client)
        line.is_advancing = False
        if not line.waiting and not line.unread:
            del self._lines[client]

    async def run(self) -> None:
        """Free the turns of responses that have been read, until cancelled. A connection has no event for that."""
        while True:
            await self._wake.wait()
            pause_seconds = _SHORTEST_PAUSE_SECONDS
            while any(line.unread for line in self._lines.values()):
                await trio.sleep(pause_seconds)
                freed = sum(self._sweep(client, line) for client, line in list(self._lines.items()))
                pause_seconds = _SHORTEST_PAUSE_SECONDS if freed else min(2 * pause_seconds, _LONGEST_PAUSE_SECONDS)

    def _sweep(self, client: int, line: _Line) -> int:
        """Free the turns of one connection's responses that have been read, and return their number."""
        before = len(line.unread)
        line.unread = [(link, stream_id) for link, stream_id in line.unread if _is_unread(link, stream_id)]
        freed = before - len(line.unread)
        unread_bytes = sum(link.unsent_bytes(stream_id) for link, stream_id in line.unread)
        if unread_bytes < line.unread_bytes:
            line.moved_at = trio.current_time()
        line.unread_bytes = unread_bytes
        if not freed and before and trio.current_time() - line.moved_at >= READER_TIMEOUT_SECONDS:
            while line.waiting:
                with contained():
                    line.waiting.popleft().give_up(UNREAD())
        for _ in range(freed):
            self.release(client)
        return freed


def _is_unread(link: Link, stream_id: int) -> bool:
    """Return whether a response waits for a window, or behind too much else in the socket's send queue."""
    unsent_bytes = link.unsent_bytes(stream_id)
    return unsent_bytes > limits.CONNECTION_UNSENT_BYTES or (unsent_bytes > 0 and link.is_awaited(stream_id))


class _TaskWaiter:
    """A `Waiter` for a task."""

    def __init__(self) -> None:
        self._decided = trio.Event()
        self._error: RpcError | None = None

    def take_turn(self) -> bool:
        is_waiting = not self._decided.is_set()
        self._decided.set()
        return is_waiting

    def give_up(self, error: RpcError) -> None:
        self._error = error
        self._decided.set()

    async def wait(self, release: Callable[[], None]) -> None:
        """Wait for the turn. If the task is cancelled as the turn arrives, pass that on with `release`."""
        try:
            await self._decided.wait()
        except BaseException:
            if self._decided.is_set() and self._error is None:
                release()
            self._decided.set()
            raise
        if self._error is not None:
            raise self._error
