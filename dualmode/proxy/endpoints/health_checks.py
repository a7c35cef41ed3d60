"""The probes of open connections. Each connection has a task for them, so that one that hangs delays no other.

A frozen or partitioned member keeps its connection open, and a load balancer may drop one silently, so only a probe on
the connection itself reveals that. A connection that leads to another cluster or back to this proxy is aborted
immediately. A short silence is only recorded. A long one aborts the connection, so that no request hangs. A connection
that is still delivering data is slow rather than silent, so its calls may finish.

A probe is sent every 2 s and may take 3 s. If a member freezes or a connection is dropped silently, new calls therefore
go elsewhere after 3 to 5 s. Those in flight fail within 15 s.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import trio

from dualmode.client.allowed_addresses import EndpointInfo
from dualmode.client.upstream.connection import UpstreamConnection
from dualmode.errors import PeerError
from dualmode.proxy.endpoints.health import Health
from dualmode.proxy.limits import CALL_TIMEOUT_SECONDS, SILENCE_SECONDS
from dualmode.urls import Url

#: Data counts as recent for this long. An endpoint that froze as a probe began must still count as silent.
_RECENT_SECONDS: Final = CALL_TIMEOUT_SECONDS / 2

#: Probes a connection. Raises PeerError if the endpoint must not be used.
Probe = Callable[[UpstreamConnection], Awaitable[EndpointInfo]]


class HealthChecker:
    """Probes connections on request, and writes their records.

    `probe_elsewhere` returns the result of another connection to an endpoint. `on_result` receives each updated record,
    and the time at which its probe began.
    """

    def __init__(
        self,
        probe: Probe,
        probe_elsewhere: Callable[[Url], Awaitable[EndpointInfo]],
        on_result: Callable[[Health, float], None],
    ) -> None:
        self._probe = probe
        self._probe_elsewhere = probe_elsewhere
        self._on_result = on_result

    async def run(self, health: Health) -> None:
        """Probe a connection after each `Health.ask`, until it takes no new calls."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._check_on_request, health)
            await health.connection.leaving.wait()
            nursery.cancel_scope.cancel()

    async def _check_on_request(self, health: Health) -> None:
        connection = health.connection
        while True:
            await health.wake.wait()
            # At a member's own limit on streams, only another connection can tell whether the endpoint is alive.
            began, is_direct = trio.current_time(), connection.has_free_stream
            try:
                info = await self._check(health, began, is_direct=is_direct)
            except PeerError as error:
                connection.abort(str(error))
                return
            health.asked_at = None
            if info is not None and connection.is_open:
                health.info, health.reported_at = info, trio.current_time()
                silence_seconds = health.reported_at - connection.received_at
                if info.is_silent and is_direct and silence_seconds >= SILENCE_SECONDS:
                    connection.abort(f"it has not responded for {silence_seconds:.0f} s")
                self._on_result(health, began)

    async def _check(self, health: Health, began: float, *, is_direct: bool) -> EndpointInfo | None:
        """Return the connection's health, or None if nothing could be learned."""
        connection = health.connection
        info = await (self._probe(connection) if is_direct else self._check_elsewhere(health))
        is_recent = trio.current_time() - connection.received_at < _RECENT_SECONDS
        is_slow = info.is_silent and connection.received_at > began and is_recent
        if is_slow and connection.has_backlog:
            # The probe's response is queued behind others. Failing over would make the member send those again.
            info = await self._check_elsewhere(health)
            return None if info.is_silent else info
        health.is_busy = not is_direct
        return info._replace(is_silent=False) if is_slow else info

    async def _check_elsewhere(self, health: Health) -> EndpointInfo:
        health.is_busy = True
        return await self._probe_elsewhere(health.connection.target)
