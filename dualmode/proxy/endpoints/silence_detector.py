"""Detection of the loss of an endpoint whose calls have outlived a gracefully retired connection.

Health checks cover only connections that take new calls. Calls that began earlier may continue for as long as the
member lets them, but must not hang if it freezes.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import trio

from dualmode.client.upstream.connection import UpstreamConnection
from dualmode.errors import PeerError
from dualmode.proxy.endpoints.load_balancing import Connect
from dualmode.proxy.limits import PROXY_HEALTH_SECONDS, SILENCE_SECONDS
from dualmode.urls import Url

#: How long calls may continue at an endpoint that refuses connections, as a member does while it drains.
DRAIN_SECONDS: Final = 300.0


@dataclass(slots=True)
class _Signs:
    """When an endpoint was last checked, last responded, and last refused a connection."""

    checked_at: float = -math.inf
    responded_at: float = -math.inf
    refused_at: float = -math.inf


class SilenceDetector:
    """Checks endpoints while calls wait for them. `in_use` returns the connections that have health checks."""

    def __init__(self, connect: Connect, in_use: Callable[[], list[UpstreamConnection]]) -> None:
        self._connect = connect
        self._in_use = in_use
        self._signs: dict[Url, _Signs] = {}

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
        signs = self._signs.setdefault(target, _Signs())
        began = trio.current_time()
        while True:
            await trio.sleep(PROXY_HEALTH_SECONDS)
            if trio.current_time() - signs.checked_at >= PROXY_HEALTH_SECONDS:
                signs.checked_at = trio.current_time()
                await self._check(target, signs)
            now, responded_at = trio.current_time(), max(began, signs.responded_at)
            is_draining = now - signs.refused_at < SILENCE_SECONDS
            if now - responded_at >= (DRAIN_SECONDS if is_draining else SILENCE_SECONDS):
                return f"it has not responded for {now - responded_at:.0f} s"

    async def _check(self, target: Url, signs: _Signs) -> None:
        for connection in self._in_use():
            if connection.target == target and connection.is_open:
                signs.responded_at = max(signs.responded_at, connection.received_at)
                return
        with trio.move_on_after(SILENCE_SECONDS / 2):
            try:
                opened = await self._connect(target)
            except PeerError as error:
                if _is_refusal(error):
                    signs.refused_at = trio.current_time()
                return
            opened.connection.close()
            if not opened.info.is_silent:
                signs.responded_at = trio.current_time()


def _is_refusal(error: BaseException | None) -> bool:
    """Return whether the endpoint's host rejected a connection, as opposed to being unreachable."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(_is_refusal, error.exceptions))
    return error is not None and (
        isinstance(error, ConnectionError | FileNotFoundError) or _is_refusal(error.__cause__)
    )
