"""Does: one connection of a client on asyncio: a session between a transport and the calls. What comes is handled where
it arrives, in the transport's callback, so that no task stands between the socket and who waits.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Any, Final, cast

from dualmode.client.core.link import Server
from dualmode.client.core.session import Exchange, Session
from dualmode.client.status import CLOSED, FOREIGN, reason_lost

_TICK_SECONDS: Final = 1.0


class Connection(asyncio.Protocol):
    """To a server, and open until `close`."""

    def __init__(self, server: Server, loop: asyncio.AbstractEventLoop) -> None:
        self.server = server
        self.loop = loop
        self._transport: asyncio.Transport | None = None
        #: Of calls that wait for room.
        self._queue: deque[asyncio.Future[bool]] = deque()
        self.session = Session(loop.time())
        self._is_marked = False
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's are none by their class
        self._flush()
        self._timer = self.loop.call_later(_TICK_SECONDS, self._tick)

    def data_received(self, data: bytes) -> None:
        self.session.receive(data, self.loop.time())
        self.mark()
        if self._queue:
            self._let_in()

    def connection_lost(self, exc: Exception | None) -> None:
        self.session.lose(reason_lost(exc) if exc else "transport is closing")
        while self._queue:
            settle(self._queue.popleft(), False)
        if self._timer is not None:
            self._timer.cancel()

    def call(self, head: Any, exchange: Exchange, message: bytes | None) -> None:
        """See Session.call."""
        self.session.call(head, exchange, message)
        self.mark()
        if self._queue:
            self._let_in()

    async def wait_for_room(self, seconds: float) -> None:
        """Until a call may begin, perhaps, at the latest after so many seconds."""
        turn: asyncio.Future[bool] = self.loop.create_future()
        self._queue.append(turn)
        timer = self.loop.call_later(seconds, settle, turn, False)
        try:
            await turn
        finally:
            timer.cancel()

    def _let_in(self) -> None:
        """One, who lets in the next when its call has begun."""
        while self._queue and self.session.can_call:
            turn = self._queue.popleft()
            if not turn.done():
                turn.set_result(True)
                return

    def mark(self) -> None:
        """What there is to send leaves at the end of this turn of the loop, together with what others have to say."""
        if not self._is_marked:
            self._is_marked = True
            self.loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._is_marked = False
        data = self.session.take_output()
        if data and self._transport is not None:
            self._transport.write(data)
        if self.session.is_over:
            self.close()

    def _tick(self) -> None:
        self.session.tick(self.loop.time())
        self._flush()
        if not self.session.is_over:
            self._timer = self.loop.call_later(_TICK_SECONDS, self._tick)

    def leave_to_parent(self) -> None:
        """In a forked child: to close the transport would take the connection out of the parent's loop as well."""
        self._transport = None
        self.session.lose(FOREIGN)

    def close(self) -> None:
        """Ends it, with the calls on it."""
        self.session.lose(CLOSED)
        if self._timer is not None:
            self._timer.cancel()
        if self._transport is not None:
            self._transport.close()


def settle(future: asyncio.Future[bool], has_come: bool) -> None:
    """Tells who waits, unless somebody has."""
    if not future.done():
        future.set_result(has_come)
