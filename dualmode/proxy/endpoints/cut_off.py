"""The search that decides whether the proxy is *cut off*: whether it has lost its member, and no other is healthy.

Clients may know another proxy, so some streams end when this one is cut off. That is costly if it is wrong: all Go
clients with a password then log in together, just before their leases expire. Silence therefore only starts a search,
which asks all monitors for new results until the current endpoint responds or is replaced. It serves all streams.

    seconds since the last data    0            2                2.5             4
                                   last probe   next probe       search begins   cut off, unless one was healthy

    seconds since a broken connection           0                1.5             3

A lease of 10 s is renewed every 3.3 s, so its client then still has about 2 s to reach another proxy.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

import trio

from dualmode.client.allowed_addresses import NO_LEADER, EndpointInfo
from dualmode.proxy.endpoints.health import Health
from dualmode.proxy.limits import CUT_OFF_SECONDS, OVERDUE_SECONDS, PROXY_HEALTH_SECONDS
from dualmode.runtime.waking import Signal

#: The silence after which the response to a health check is overdue.
_SUSPICIOUS_SECONDS: Final = PROXY_HEALTH_SECONDS + OVERDUE_SECONDS
#: How long no endpoint must have proved healthy.
_SEARCH_SECONDS: Final = 1.5
#: How much longer members may take to elect a leader, which allows for a split vote.
_ELECTION_SECONDS: Final = 3.0
#: The interval between a search's probes of one endpoint, and between its results.
_INTERVAL_SECONDS: Final = 0.5


class CutOffDetector:
    """Calls `ask` repeatedly while `current()` is silent or None. It relies on the traffic of the health checks."""

    def __init__(
        self,
        endpoint_count: Callable[[], int],
        ask: Callable[[], None],
        current: Callable[[], Health | None],
    ) -> None:
        self._endpoint_count = endpoint_count
        self._ask = ask
        self._current = current
        self._cut_off = Signal()
        self._is_searching = False
        self._lost_at = self._healthy_at = self._began_at = -math.inf
        #: When each member has last responded to this search that it has no leader, by its ID.
        self._leaderless_at: dict[int, float] = {}

    @property
    def is_more_than_pause(self) -> bool:
        """Whether the connection has broken, or has been silent for longer than a health check tolerates."""
        return self._current() is None or trio.current_time() - self._began_at >= 2 * _SEARCH_SECONDS

    async def wait(self) -> None:
        """Wait until the search next finds the proxy cut off. It does so repeatedly for as long as that lasts."""
        await self._cut_off.wait()

    def note_loss(self) -> None:
        """Record that the current connection has just ended."""
        self._lost_at = trio.current_time()

    def note_probe(self, info: EndpointInfo) -> None:
        """Record the result of a probe of any connection."""
        if not info.problem:
            self._healthy_at = trio.current_time()
        elif info.problem == NO_LEADER and self._is_searching:
            self._leaderless_at[info.member_id] = trio.current_time()

    async def run(self) -> None:
        """Search whenever that is necessary, until cancelled."""
        while True:
            left_seconds = self._due_at() - trio.current_time()
            if left_seconds > 0:  # A loss during the sleep can bring the search forward.
                await trio.sleep(min(left_seconds, CUT_OFF_SECONDS - _SEARCH_SECONDS))
            else:
                await self._search()

    def _due_at(self) -> float:
        """Return when a search must begin if nothing changes."""
        if (health := self._current()) is not None:
            # A connection that is full receives nothing, but its record has the results of another one.
            responded_at = -math.inf if health.info.is_silent else health.reported_at
            return max(health.connection.received_at, responded_at) + _SUSPICIOUS_SECONDS
        # Without a connection no stream can begin, and the rounds do the dialling.
        return self._lost_at + CUT_OFF_SECONDS - _SEARCH_SECONDS if self._cut_off.is_awaited else math.inf

    async def _search(self) -> None:
        began = self._began_at = trio.current_time()
        self._is_searching = True
        while self._due_at() <= began:
            since = trio.current_time() - _SEARCH_SECONDS
            if max(began, self._healthy_at) <= since and not self._may_be_electing(since):
                self._cut_off.set()
            self._ask()
            await trio.sleep(_INTERVAL_SECONDS)
        self._is_searching = False
        self._leaderless_at.clear()

    def _may_be_electing(self, since: float) -> bool:
        """Return whether enough members lack only a leader. A minority is cut off together with the proxy.

        Several endpoints can lead to one member, and one to many, so their number only hints at the cluster's size.
        """
        leaderless = sum(moment > since for moment in self._leaderless_at.values())
        return leaderless >= max(2, self._endpoint_count() / 2) and since < self._began_at + _ELECTION_SECONDS
