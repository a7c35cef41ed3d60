"""Periodic health checks of the connected endpoints.

A frozen or partitioned member keeps its connection open, so only a probe reveals it. The proxy leaves an endpoint that
is unresponsive, leaderless, draining or a learner if a healthy one exists. It immediately leaves one that belongs to
another cluster or leads back to this proxy.

If there is no other endpoint, a short silence is tolerated. A long one closes the connection and fails its calls, so
that no request hangs. A connection that is still delivering data is slow rather than silent, so its calls may finish.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from dualmode.client.allowed_addresses import EndpointInfo
from dualmode.client.connection import UpstreamConnection
from dualmode.errors import PeerError
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.limits import CALL_TIMEOUT_SECONDS, PROXY_HEALTH_SECONDS, SILENCE_SECONDS
from dualmode.status.responses import TEXT, HttpResponse

#: Data counts as recent for this long. An endpoint that froze as a probe began must still count as silent.
_RECENT_SECONDS: Final = CALL_TIMEOUT_SECONDS / 2

#: Probes a connection. Raises PeerError if the endpoint must not be used.
Probe = Callable[[UpstreamConnection], Awaitable[EndpointInfo]]


def health(upstreams: Upstreams) -> HttpResponse:
    """Report, in the format of etcd's /health, whether the current endpoint passed its last health check."""
    if upstreams.ready is None:
        reason = "no endpoint is connected"
    else:
        reason = upstreams.degradation and f"endpoint {upstreams.ready.target} cannot serve: {upstreams.degradation}"
    body = json.dumps({"health": "false" if reason else "true", "reason": reason}, separators=(",", ":"))
    return HttpResponse(503 if reason else 200, body.encode(), TEXT)


class HealthChecker:
    """Probes the connected endpoints and triggers failover."""

    def __init__(self, upstreams: Upstreams, probe_connection: Probe) -> None:
        self._upstreams = upstreams
        self._probe_connection = probe_connection

    async def run(self) -> None:
        """Check all connections periodically until cancelled."""
        while True:
            await trio.sleep(PROXY_HEALTH_SECONDS)
            async with trio.open_nursery() as nursery:
                for connection in self._upstreams.connections():
                    nursery.start_soon(self._check, connection)

    async def _check(self, connection: UpstreamConnection) -> None:
        upstreams = self._upstreams
        # A connection without a free stream is probed through another connection to the same endpoint.
        probed = connection if connection.can_open_stream else upstreams.with_capacity(connection)
        received_at = connection.received_at
        try:
            info = await (upstreams.probe(connection.target) if probed is None else self._probe_connection(probed))
        except PeerError:
            upstreams.leave(connection, is_silent=True)
            return
        is_recent = trio.current_time() - connection.received_at < _RECENT_SECONDS
        if connection.is_open and connection.received_at > received_at and is_recent:
            info = info._replace(is_silent=False)
        problem = info.problem
        if upstreams.balancer is not None:
            upstreams.balancer.record_health(connection, problem, info.is_leader)
            if info.is_silent and connection is not upstreams.ready:
                upstreams.leave(connection, is_silent=True)
        if connection is upstreams.ready:
            upstreams.degradation = problem
            if problem:
                await upstreams.fail_over(connection, problem, is_silent=info.is_silent)
        if info.is_silent and probed is not None and connection is upstreams.ready:
            silence_seconds = trio.current_time() - probed.received_at
            if silence_seconds >= SILENCE_SECONDS:
                upstreams.leave(connection, is_silent=True, reason=f"it has not responded for {silence_seconds:.0f} s")
