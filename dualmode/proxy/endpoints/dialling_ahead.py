"""The dials that a round starts early, so that the waits for slow endpoints overlap."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

import trio

from dualmode.errors import PeerError
from dualmode.proxy.endpoints.connecting import ProbedConnection
from dualmode.runtime.waking import Signal
from dualmode.urls import Url


class DialsAhead:
    """The dials of one round, which asks for each endpoint at most once. Cancel `run`, then call `close_unused`."""

    def __init__(self, connect: Callable[[Url], Awaitable[ProbedConnection]]) -> None:
        self._connect = connect
        self._started: set[Url] = set()
        #: The results that the round has not asked for yet.
        self._results: dict[Url, ProbedConnection | PeerError] = {}
        self._finished = Signal()

    async def run(self, targets: Sequence[Url], delay_seconds: float) -> None:
        """Dial the endpoints that the round has not reached after `delay_seconds`."""
        await trio.sleep(delay_seconds)
        async with trio.open_nursery() as nursery:
            for target in targets:
                if target not in self._started:
                    self._started.add(target)
                    nursery.start_soon(self._dial, target)

    async def _dial(self, target: Url) -> None:
        try:
            self._results[target] = await self._connect(target)
        except PeerError as error:
            self._results[target] = error
        self._finished.set()

    async def connect(self, target: Url) -> ProbedConnection:
        """Return the early connection to `target` if it is still open, or else a new one. Raises PeerError."""
        if target in self._started:
            while target not in self._results:
                await self._finished.wait()
            result = self._results.pop(target)
            if isinstance(result, PeerError):
                raise result
            if result.connection.is_open:
                return result
        self._started.add(target)
        return await self._connect(target)

    def close_unused(self) -> None:
        """Close the connections that the round has not asked for."""
        for result in self._results.values():
            if not isinstance(result, PeerError):
                result.connection.close()
