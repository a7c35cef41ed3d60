"""Periodic health checks of every connection in the pool.

A frozen or partitioned member keeps its connection open, and a load balancer may drop one silently, so only a probe on
the connection itself reveals that. The proxy leaves a connection whose member is unresponsive, leaderless, draining or
a learner if a healthy one exists. It immediately leaves one that leads to another cluster or back to this proxy.

If there is no healthy one, a short silence is tolerated. A long one closes the connection and fails its calls, so
that no request hangs. A connection that is still delivering data is slow rather than silent, so its calls may finish.

A probe is sent every 2 s and may take 3 s. If a member freezes or a connection is dropped silently, new calls therefore
go elsewhere after 3 to 5 s. Those in flight fail within 15 s.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

from dualmode.client.allowed_addresses import EndpointInfo
from dualmode.client.status import CallError
from dualmode.client.upstream.connection import UpstreamConnection
from dualmode.errors import PeerError
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.endpoints.internal_calls import ready_connection
from dualmode.proxy.limits import CALL_TIMEOUT_SECONDS, PROXY_HEALTH_SECONDS, SILENCE_SECONDS
from dualmode.status.responses import TEXT, HttpResponse

#: Data counts as recent for this long. An endpoint that froze as a probe began must still count as silent.
_RECENT_SECONDS: Final = CALL_TIMEOUT_SECONDS / 2
#: Half of the default timeout of a Kubernetes probe.
_RECONNECT_SECONDS: Final = 0.5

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


async def health_after_reconnecting(upstreams: Upstreams) -> HttpResponse:
    """Report as `health` does, but wait briefly if a connection is being replaced, as healthy members can demand."""
    if upstreams.is_reconnecting:
        with trio.move_on_after(_RECONNECT_SECONDS), suppress(CallError):
            await ready_connection(upstreams)
    return health(upstreams)


class HealthChecker:
    """Probes the pool's connections, retires idle ones and triggers failover."""

    def __init__(self, upstreams: Upstreams, probe_connection: Probe) -> None:
        self._upstreams = upstreams
        self._probe_connection = probe_connection
        self._term = 0

    async def run(self) -> None:
        """Check all connections periodically until cancelled."""
        while True:
            await trio.sleep(PROXY_HEALTH_SECONDS)
            pool = self._upstreams.pool
            pool.close_idle(self._upstreams.connections())
            async with trio.open_nursery() as nursery:
                for connection in pool.connections():
                    nursery.start_soon(self._check, connection)

    async def _check(self, connection: UpstreamConnection) -> None:
        upstreams, began = self._upstreams, trio.current_time()
        # At a member's own limit on streams, only another connection can tell whether the endpoint is alive.
        is_direct = connection.has_free_stream
        try:
            info = await (self._probe_connection(connection) if is_direct else upstreams.probe(connection.target))
        except PeerError:
            upstreams.leave(connection, is_silent=True)
            return
        if not connection.is_open:
            return
        is_recent = trio.current_time() - connection.received_at < _RECENT_SECONDS
        is_silent = info.is_silent and not (connection.received_at > began and is_recent)
        if info.is_silent and not is_silent and connection.has_backlog:
            # The probe's response is queued behind others. Failing over would make the member send those again.
            info = await upstreams.probe(connection.target)
            if info.is_silent or not connection.is_open:
                return
        upstreams.note_probe(info, began)
        upstreams.pool.record_health(connection, info.problem)
        is_selected = connection in upstreams.connections()
        if is_selected and upstreams.balancer is not None:
            upstreams.balancer.record_health(connection, info.problem, info.is_leader)
        current = upstreams.ready
        if connection is current:
            upstreams.degradation = info.problem
            if not info.is_silent:
                upstreams.cut_off_detector.note_response()
            if info.problem:
                await upstreams.fail_over(connection, info.problem, is_silent=is_silent)
            elif info.term not in (0, self._term):
                self._term = info.term
                upstreams.elections.set()
        elif info.problem and is_silent == is_selected:
            # The balancer keeps a selected connection that responds. Any other may be silent only because its probe
            # waits behind large requests, so it just gets no new calls until the silence is long.
            has_replacement = current is not None and not upstreams.degradation and current.received_at >= began
            if has_replacement:
                upstreams.leave(connection, is_silent=is_silent, reason=info.problem)
        silence_seconds = trio.current_time() - connection.received_at
        if is_silent and is_direct and connection.is_open and silence_seconds >= SILENCE_SECONDS:
            upstreams.leave(connection, is_silent=True, reason=f"it has not responded for {silence_seconds:.0f} s")
