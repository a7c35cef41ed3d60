"""Detection of the loss of an endpoint whose calls have outlived a gracefully retired connection.

Health checks cover only connections that take new calls. Calls that began earlier may continue for as long as the
member lets them, but must not hang if it freezes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from dualmode.client.upstream.connection import UpstreamConnection
from dualmode.proxy.endpoints.health import Health
from dualmode.proxy.endpoints.monitor import EndpointMonitor
from dualmode.proxy.limits import PROXY_HEALTH_SECONDS, SILENCE_SECONDS
from dualmode.urls import Url

#: How long calls may continue at an endpoint that refuses connections, as a member does while it drains.
DRAIN_SECONDS: Final = 300.0


class SilenceDetector:
    """Follows the monitors of endpoints while calls wait for them."""

    def __init__(self, monitor: Callable[[Url], EndpointMonitor], records: Callable[[Url], list[Health]]) -> None:
        self._monitor = monitor
        self._records = records

    async def supervise(self, connection: UpstreamConnection) -> None:
        """Abort `connection` if its endpoint falls silent after it has been retired. Runs until it ends."""

        async def abort_if_silent() -> None:
            connection.abort(await self.until_silent(connection.target))

        await connection.leaving.wait()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(abort_if_silent)
            await connection.ended.wait()
            nursery.cancel_scope.cancel()

    async def until_silent(self, target: Url) -> str:
        """Wait until `target` has stopped responding, and return a reason. Concurrent callers share their checks."""
        responded_at = trio.current_time()
        while True:
            await trio.sleep(PROXY_HEALTH_SECONDS)
            monitor, now = self._monitor(target), trio.current_time()
            received_at = [health.connection.received_at for health in self._records(target) if not health.is_silent]
            if not received_at and now - monitor.asked_at >= PROXY_HEALTH_SECONDS:
                monitor.ask()
            responded_at = max([responded_at, *received_at])
            if now - responded_at >= (DRAIN_SECONDS if _is_refusal(monitor.error) else SILENCE_SECONDS):
                return f"it has not responded for {now - responded_at:.0f} s"


def _is_refusal(error: BaseException | None) -> bool:
    """Return whether the endpoint's host rejected a connection, as opposed to being unreachable."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(_is_refusal, error.exceptions))
    return error is not None and (
        isinstance(error, ConnectionError | FileNotFoundError) or _is_refusal(error.__cause__)
    )
