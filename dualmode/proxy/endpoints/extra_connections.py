"""Additional connections to an endpoint, for calls that cannot share its first connection.

Locks, elections and other long calls hold their streams for a long time. Direct clients would each have their own
connection; the proxy opens another whenever all are full, up to `PROXY_CONNECTIONS_PER_ENDPOINT`.

A member also limits the unfinished requests and unread responses of each connection. A call that proceeds at its
client's pace therefore *reserves* its connection, which then takes only that client's calls. An unfinished request can
use up the whole flow-control window, so it starts on a connection that carries nothing else.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

import trio

from dualmode import limits
from dualmode.client.connection import UpstreamConnection
from dualmode.proxy.observability.containment import contained
from dualmode.urls import Url

#: The maximum number of connections to one endpoint.
PROXY_CONNECTIONS_PER_ENDPOINT: Final = 256
#: With this many additional connections to one endpoint, clients share the reserved ones.
PROXY_RESERVED_CONNECTIONS: Final = 64
#: How long they also do so after an endpoint has refused another connection.
_REFUSED_SECONDS: Final = 5.0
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
        self._refused_at: dict[Url, float] = {}

    def with_capacity(self, full: UpstreamConnection) -> UpstreamConnection | None:
        """Return another connection to the endpoint of `full` that can open a stream now, if there is one."""
        usable = [connection for connection in self._connections.get(full.target, ()) if connection.can_open_stream]
        return min(usable, key=lambda connection: connection.reserved_for is not None, default=None)

    def for_client(
        self, first: UpstreamConnection, client: object, *, is_unfinished: bool
    ) -> UpstreamConnection | None:
        """Return the connection to the endpoint of `first` for a call of `client`, or None if another one is needed."""
        extra = [connection for connection in self._connections.get(first.target, ()) if connection.is_open]
        usable = [
            connection for connection in (extra if is_unfinished else (first, *extra)) if connection.can_open_stream
        ]
        for connection in usable:
            if connection.reserved_for is client:
                return connection
        for connection in usable:
            if connection.reserved_for is None and not (is_unfinished and connection.open_streams):
                return connection
        was_refused = trio.current_time() - self._refused_at.get(first.target, -math.inf) < _REFUSED_SECONDS
        if len(extra) < min(PROXY_RESERVED_CONNECTIONS, self._at_most - 1) and not was_refused:
            return None
        fallback = first if first.can_open_stream else None
        return min(usable, key=lambda connection: connection.open_streams, default=fallback)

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
        else:
            self._refused_at[full.target] = trio.current_time()
        for call in waiting:
            if connection is None and full.is_open and not full.can_open_stream:
                full.when_capacity(call)
            else:
                with contained():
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
