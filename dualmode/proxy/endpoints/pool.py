"""The pool of all gRPC connections to endpoints.

An endpoint may be a load balancer, so each connection may reach another member or another cluster, or be dropped
silently. Every connection therefore enters the pool with the result of its own probe, has its own health checks
(`health_checks.py`), and is aborted when the proxy switches to another cluster.

Calls use the connection that the policy has *selected* for their endpoint while it has a free stream. Otherwise the
pool lends another one, opens more as needed, and closes them when they are idle.

A member limits the unfinished requests and unread responses of each connection. A call that proceeds at its client's
pace therefore *reserves* its connection, which then takes only that client's calls.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from typing import Final

import trio

from dualmode import limits
from dualmode.client.upstream.connection import UpstreamConnection
from dualmode.proxy.endpoints.health import Health
from dualmode.proxy.limits import CALL_TIMEOUT_SECONDS
from dualmode.proxy.observability.containment import contained
from dualmode.urls import Url

#: The maximum number of connections to one endpoint.
PROXY_CONNECTIONS_PER_ENDPOINT: Final = 256
#: With this many further connections to one endpoint, clients share the reserved ones.
PROXY_RESERVED_CONNECTIONS: Final = 64
#: How long they also do so after an endpoint has refused another connection.
_REFUSED_SECONDS: Final = 5.0
#: A member closes a connection whose client cancels streams faster than it completes them, as a defence against the
#: HTTP/2 rapid reset attack. These values stay safely within its budget and its refill rate.
_CANCELLATION_BUDGET: Final = limits.HTTP2_RESET_BUDGET * 4 // 5
_CANCELLATIONS_PER_SECOND: Final = 25

#: Tries in the background to add a connection to the pool, and passes it to the callback, or None if that failed.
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


class ConnectionPool:
    """The connections to all endpoints, from their admission until they have closed."""

    def __init__(self, connect_again: ConnectAgain, at_most: int = PROXY_CONNECTIONS_PER_ENDPOINT) -> None:
        self._connect_again = connect_again
        self._at_most = at_most
        self._records: dict[UpstreamConnection, Health] = {}
        #: The connections that were admitted or lent since `close_idle` last ran.
        self._used: set[UpstreamConnection] = set()
        #: The callbacks that wait for a connection being opened, by endpoint.
        self._waiting: dict[Url, list[Callable[[], None]]] = {}
        #: The callbacks for which no connection could be opened, by endpoint, and the connections that will wake them.
        self._stalled: dict[Url, list[Callable[[], None]]] = {}
        self._awaited: set[UpstreamConnection] = set()
        self._refused_at: dict[Url, float] = {}

    # --- Life cycle -------------------------------------------------------------------------------------------

    def admit(self, health: Health) -> None:
        """Add a connection that the endpoint rule permits. `forget` must be called when it has closed."""
        self._records[health.connection] = health
        self._used.add(health.connection)

    def forget(self, connection: UpstreamConnection) -> None:
        """Remove a connection that has closed."""
        del self._records[connection]
        self._awaited.discard(connection)
        self._used.discard(connection)

    def records(self, target: Url | None = None) -> list[Health]:
        """Return the records of the connections that take new streams: of all, or of those to `target`."""
        return [health for one, health in self._records.items() if one.is_open and target in (None, one.target)]

    def connections(self, target: Url | None = None) -> list[UpstreamConnection]:
        """Return the connections that take new streams: all of them, or those to `target`."""
        return [health.connection for health in self.records(target)]

    def close_idle(self, selected: list[UpstreamConnection]) -> None:
        """Close the connections that have carried no call since the previous time, except the `selected` ones."""
        used, self._used = self._used, set()
        for connection in self.connections():
            if connection.open_streams:
                self._used.add(connection)
            elif connection not in used and connection not in selected:
                connection.close()

    def leave(self, target: Url, *, is_silent: bool = False, keep: UpstreamConnection | None = None) -> None:
        """Close the connections to `target` gracefully. With `is_silent`, abort those that have fallen silent."""
        for connection in self.connections(target):
            if connection is keep:
                continue
            if is_silent and trio.current_time() - connection.received_at >= CALL_TIMEOUT_SECONDS:
                connection.abort()
            else:
                connection.close()

    def abort_all(self, reason: str) -> None:
        """Abort every connection, including those that are only finishing their calls."""
        for connection in list(self._records):
            connection.abort(reason)

    # --- Lending ----------------------------------------------------------------------------------------------

    def _alternatives(self, selected: UpstreamConnection) -> list[UpstreamConnection]:
        """Return the other connections to the endpoint of `selected` that are no less healthy."""
        is_degraded = selected in self._records and bool(self._records[selected].info.problem)
        others = [health for health in self.records(selected.target) if health.connection is not selected]
        return [health.connection for health in others if is_degraded or not health.info.problem]

    def _lend(self, connection: UpstreamConnection | None) -> UpstreamConnection | None:
        if connection is not None:
            self._used.add(connection)
        return connection

    def with_capacity(self, full: UpstreamConnection) -> UpstreamConnection | None:
        """Return another connection to the endpoint of `full` that can open a stream now, if there is one."""
        usable = [connection for connection in self._alternatives(full) if connection.can_open_stream]
        return self._lend(min(usable, key=lambda connection: connection.reserved_for is not None, default=None))

    def for_client(self, selected: UpstreamConnection, client: object, *, is_bulk: bool) -> UpstreamConnection | None:
        """Return a connection to the endpoint of `selected` for a call of `client`, or None if another is needed.

        A bulk request would delay the calls that follow it, so it starts on a connection without other clients' calls.
        """
        if not is_bulk and selected.can_open_stream and selected.reserved_for in (None, client):
            return selected
        others = self._alternatives(selected)
        usable = [connection for connection in others if connection.can_open_stream]
        for connection in usable:
            if connection.reserved_for is client:
                return self._lend(connection)
        for connection in usable:
            if connection.reserved_for is None and not (is_bulk and connection.open_streams):
                return self._lend(connection)
        was_refused = trio.current_time() - self._refused_at.get(selected.target, -math.inf) < _REFUSED_SECONDS
        if len(others) < min(PROXY_RESERVED_CONNECTIONS, self._at_most - 1) and not was_refused:
            return None
        fallback = selected if selected.can_open_stream else None
        if fallback is not None and not is_bulk:
            usable.append(fallback)
        return self._lend(min(usable, key=lambda connection: connection.open_streams, default=fallback))

    def when_capacity(self, full: UpstreamConnection, call: Callable[[], None]) -> None:
        """Call `call` once, when a connection to the endpoint of `full` may have capacity. Opens one if allowed."""
        target = full.target
        waiting = self._waiting.get(target)
        if waiting is not None:
            waiting.append(call)
        elif not full.is_open or len(self._alternatives(full)) + 1 >= self._at_most:
            self._stall(full, [call])
        else:
            self._waiting[target] = [call]
            self._connect_again(target, lambda connection: self._made(full, connection))

    def retry_stalled(self) -> None:
        """Let the calls for which no connection could be opened try again. Call this regularly.

        Watches and keep-alives never end, so the connections that they fill may never have capacity again.
        """
        for target in list(self._stalled):
            _call_all(self._stalled.pop(target, []))

    def _stall(self, full: UpstreamConnection, calls: list[Callable[[], None]]) -> None:
        self._stalled.setdefault(full.target, []).extend(calls)
        for connection in (full, *self._alternatives(full)):
            if connection in self._records and connection not in self._awaited:
                self._awaited.add(connection)
                connection.when_capacity(partial(self._on_capacity, connection))

    def _on_capacity(self, connection: UpstreamConnection) -> None:
        self._awaited.discard(connection)
        _call_all(self._stalled.pop(connection.target, []))

    def _made(self, full: UpstreamConnection, connection: UpstreamConnection | None) -> None:
        waiting = self._waiting.pop(full.target)
        others = self._alternatives(full)
        is_refused = connection not in others
        if is_refused:
            self._refused_at[full.target] = trio.current_time()
            if connection is not None:
                connection.close()
        if is_refused and full.is_open and not any(one.can_open_stream for one in (full, *others)):
            self._stall(full, waiting)
        else:
            _call_all(self._stalled.pop(full.target, []) + waiting)


def _call_all(calls: list[Callable[[], None]]) -> None:
    for call in calls:
        with contained():
            call()
