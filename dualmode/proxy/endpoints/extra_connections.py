"""Decides: when an endpoint gets a further connection: a member takes so many streams on one, and all clients share it.

Waiting locks, elections and streams of clients stay open for long. Straight at a member each client brings a connection
of its own; here one more is opened whenever all are full, up to `PROXY_CONNECTIONS_PER_ENDPOINT`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from dualmode import limits
from dualmode.client.connection import UpstreamConnection
from dualmode.urls import Url

#: Connections to one endpoint: further ones are opened when a member takes no more streams on those there are.
PROXY_CONNECTIONS_PER_ENDPOINT: Final = 256
#: A member closes a connection whose client cancels streams faster than it completes them, as a defence against the
#: HTTP/2 rapid reset attack. These values stay safely within its budget and its refill rate.
_CANCELLATION_BUDGET: Final = limits.HTTP2_RESET_BUDGET * 4 // 5
_CANCELLATIONS_PER_SECOND: Final = 25

#: Opens a connection and gives it, or None.
ConnectAgain = Callable[[Url, Callable[[UpstreamConnection | None], None]], None]


async def limit_cancellations(connection: UpstreamConnection) -> None:
    """Keep few enough streams open on `connection` that cancelling all of them would not make the member close it.

    Otherwise many clients leaving together would fail the calls of those that stay. Runs until the connection closes.
    """
    repaid = 0
    while connection.is_open:
        connection.allow_streams(_CANCELLATION_BUDGET + repaid)
        # A member's budget is capped, so a completed stream repays only the cancellations that came before it.
        cancelled, completed = connection.cancelled_streams, connection.completed_streams
        with trio.move_on_after(1):
            await connection.leaving.wait()
        repaid = min(cancelled, repaid + _CANCELLATIONS_PER_SECOND + connection.completed_streams - completed)


class ExtraConnections:
    """The further connections of all endpoints."""

    def __init__(self, connect_again: ConnectAgain, at_most: int = PROXY_CONNECTIONS_PER_ENDPOINT) -> None:
        self._connect_again = connect_again
        self._at_most = at_most
        self._connections: dict[Url, list[UpstreamConnection]] = {}
        #: Who waits for a connection that is being made.
        self._waiting: dict[Url, list[Callable[[], None]]] = {}

    def with_room(self, full: UpstreamConnection) -> UpstreamConnection | None:
        """One to the same endpoint on which a stream may be opened now."""
        return next((one for one in self._connections.get(full.target, ()) if one.can_open_stream), None)

    def when_room(self, full: UpstreamConnection, call: Callable[[], None]) -> None:
        """Calls once when it is worth asking again."""
        target = full.target
        waiting = self._waiting.get(target)
        if waiting is not None:
            waiting.append(call)
            return
        kept = self._connections[target] = [one for one in self._connections.get(target, ()) if one.is_open]
        if not full.is_open or len(kept) + 1 >= self._at_most:
            once = _Once(call)
            for one in (full, *kept):
                one.when_room(once)
            return
        self._waiting[target] = [call]
        self._connect_again(target, lambda connection: self._made(full, connection))

    def _made(self, full: UpstreamConnection, connection: UpstreamConnection | None) -> None:
        waiting = self._waiting.pop(full.target)
        if connection is not None and full.is_open:
            self._connections[full.target].append(connection)
        elif connection is not None:
            connection.close()
        for call in waiting:
            if connection is None:
                full.when_room(call)
            else:
                call()

    def leave(self, target: Url, *, is_silent: bool) -> None:
        """The endpoint is left."""
        for connection in self._connections.pop(target, ()):
            if is_silent:
                connection.cut()
            else:
                connection.close()


class _Once:
    """Passes one call on, whoever of several makes it."""

    def __init__(self, call: Callable[[], None]) -> None:
        self._call: Callable[[], None] | None = call

    def __call__(self) -> None:
        call, self._call = self._call, None
        if call is not None:
            call()
