"""The search for an endpoint that has a leader, after the current member has reported that it has none."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from dualmode.client.allowed_addresses import EndpointInfo
from dualmode.urls import Url

#: An endpoint that takes longer counts as having no leader. Clients then get the error that the member gave.
SEARCH_SECONDS: Final = 1.0
#: How long a result is reused. A member ends all its streams together, and their clients soon try again.
_REUSE_SECONDS: Final = 0.5


class LeaderSearch:
    """Probes all `targets()` concurrently, once for any number of callers."""

    def __init__(self, targets: Callable[[], list[Url]], probe: Callable[[Url], Awaitable[EndpointInfo]]) -> None:
        self._targets = targets
        self._probe = probe
        self._lock = trio.Lock()
        self._is_found = False
        self._valid_until = -math.inf

    async def finds_leader(self) -> bool:
        """Return whether any endpoint is healthy. The health checks then fail over to it."""
        called_at = trio.current_time()
        async with self._lock:
            if called_at > self._valid_until:
                self._is_found = False
                with trio.move_on_after(SEARCH_SECONDS) as scope:
                    async with trio.open_nursery() as nursery:
                        for target in self._targets():
                            nursery.start_soon(self._check, target, scope)
                self._valid_until = trio.current_time() + _REUSE_SECONDS
            return self._is_found

    async def _check(self, target: Url, search: trio.CancelScope) -> None:
        if not (await self._probe(target)).problem:
            self._is_found = True
            search.cancel()
