"""Additional connections to an endpoint whose first connection has no capacity for more streams.

Locks, elections and other long calls hold their streams for a long time. Direct clients would each have their own
connection; the proxy opens another whenever all are full, up to `PROXY_CONNECTIONS_PER_ENDPOINT`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from dualmode import limits
from dualmode.client.connection import UpstreamConnection
from dualmode.urls import Url

#: The maximum number of connections to one endpoint.
PROXY_CONNECTIONS_PER_ENDPOINT: Final = 256
#: A member closes a connection whose client cancels streams faster than it completes them, as a defence against the
#: HTTP/2 rapid reset attack. These values stay safely within its budget and its refill rate.
_CANCELLATION_BUDGET: Final = limits.HTTP2_RESET_BUDGET * 4 // 5
_CANCELLATIONS_PER_SECOND: Final = 25

#: Opens a connection in the background and passes it to the callback, or None if that failed.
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
    """The additional connections to all endpoints."""

    def __init__(self, connect_again: ConnectAgain, at_most: int = PROXY_CONNECTIONS_PER_ENDPOINT) -> None:
        self._connect_again = connect_again
        self._at_most = at_most
        self._connections: dict[Url, list[UpstreamConnection]] = {}
        #: The callbacks that wait for a connection being opened, by endpoint.
        self._waiting: dict[Url, list[Callable[[], None]]] = {}

    def with_capacity(self, full: UpstreamConnection) -> UpstreamConnection | None:
        """Return another connection to the endpoint of `full` that can open a stream now, if there is one."""
        return next(
            (connection for connection in self._connections.get(full.target, ()) if connection.can_open_stream), None
        )

    def when_capacity(self, full: UpstreamConnection, call: Callable[[], None]) -> None:
        """Call `call` once, when a connection to the endpoint of `full` may have capacity. Opens one if allowed."""
        target = full.target
        waiting = self._waiting.get(target)
        if waiting is not None:
            waiting.append(call)
            return
        kept = self._connections[target] = [
            candidate for candidate in self._connections.get(target, ()) if candidate.is_open
        ]
        if not full.is_open or len(kept) + 1 >= self._at_most:
            once = _Once(call)
            for candidate in (full, *kept):
                candidate.when_capacity(once)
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
                full.when_capacity(call)
            else:
                call()

    def leave(self, target: Url, *, is_silent: bool) -> None:
        """Close the additional connections to `target`: immediately if it is unresponsive, otherwise gracefully."""
        for connection in self._connections.pop(target, ()):
            if is_silent:
                connection.abort()
            else:
                connection.close()


class _Once:
    """A callback that runs only the first time it is called."""

    def __init__(self, call: Callable[[], None]) -> None:
        self._call: Callable[[], None] | None = call

    def __call__(self) -> None:
        call, self._call = self._call, None
        if call is not None:
            call()
