"""The monitors of all endpoints, and the life of each connection from its dial to its end.

This module finds out and records. It never changes the current connection, and leaves only others that are of no use.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final, Protocol

import trio

from dualmode.client.allowed_addresses import OTHER_CLUSTER_DIALS, EndpointInfo
from dualmode.client.upstream.connection import UpstreamConnection
from dualmode.errors import PeerError
from dualmode.proxy.endpoints.connecting import ProbedConnection
from dualmode.proxy.endpoints.health import Health
from dualmode.proxy.endpoints.health_checks import HealthChecker, Probe
from dualmode.proxy.endpoints.monitor import EndpointMonitor
from dualmode.proxy.endpoints.pool import ConnectionPool
from dualmode.proxy.endpoints.probing import OtherClusterError
from dualmode.proxy.endpoints.selection import EndpointOrder
from dualmode.proxy.endpoints.silence_detector import SilenceDetector
from dualmode.proxy.limits import OVERDUE_SECONDS, PROXY_HEALTH_SECONDS
from dualmode.runtime import log
from dualmode.runtime.waking import Signal
from dualmode.urls import Url

#: How long `finds_leader` waits for results. Clients then get the error that their member gave.
LEADER_SEARCH_SECONDS: Final = 1.0

_log = log.get("proxy")


class Open(Protocol):
    """The signature of `EndpointConnector.open`."""

    async def __call__(self, target: Url, start_task: Callable[..., None], dials: int, /) -> ProbedConnection: ...


class Monitors:
    """The endpoints and what is known about them. `start` must be called first.

    `on_result` receives the record of each probe. `on_change` is also called after each dial and each lost connection.
    """

    def __init__(
        self,
        targets: Sequence[Url],
        open_: Open,
        probe: Probe,
        *,
        failure_wait_seconds: float,
        is_listed: Callable[[Url], bool],
        current: Callable[[], Health | None],
        on_result: Callable[[Health], None],
        on_change: Callable[[], None],
    ) -> None:
        self.order = EndpointOrder(targets, failure_wait_seconds)
        self.pool = ConnectionPool(self._connect_again)
        self.silence_detector = SilenceDetector(self._follow, self.records)
        self._open = open_
        self._checker = HealthChecker(probe, self._probe_elsewhere, self._note_check)
        self._failure_wait_seconds = failure_wait_seconds
        self._is_listed = is_listed
        self._current = current
        self._on_result = on_result
        self._on_change = on_change
        self._nursery: trio.Nursery | None = None
        self._monitors: dict[Url, EndpointMonitor] = {}
        #: When each endpoint was last followed for the sake of calls that are finishing there.
        self._followed_at: dict[Url, float] = {}
        self._changed = Signal()
        self.keeps_connections = False
        #: Incremented at each switch to another cluster.
        self.generation = 0
        #: When all monitors were last asked, and when the latest probe began that has found an endpoint healthy.
        self.asked_at = self.healthy_at = -math.inf

    # --- The endpoints ----------------------------------------------------------------------------------------

    def start(self, nursery: trio.Nursery) -> None:
        """Start the monitors and the periodic probes. No endpoint is dialled before it is asked."""
        self._nursery = nursery
        self.set_targets(list(self.order))
        nursery.start_soon(self._check_periodically)

    def keep_connections(self) -> None:
        """Let every monitor keep a standing connection from now on."""
        self.keeps_connections = True
        for monitor in self._monitors.values():
            monitor.reconsider()

    def set_targets(self, targets: Sequence[Url]) -> None:
        """Replace the endpoints. The calls in flight at one that is removed may finish."""
        self.order.replace(targets)
        for target in [target for target in self._monitors if target not in targets]:
            self._remove(target)
        if self._nursery is not None:
            for target in targets:
                self._monitor(target)

    def _monitor(self, target: Url) -> EndpointMonitor:
        assert self._nursery is not None, "start() has been called"
        if target not in self._monitors:
            self._monitors[target] = EndpointMonitor(target, self, self._failure_wait_seconds)
            self._nursery.start_soon(self._monitors[target].run)
        return self._monitors[target]

    def _follow(self, target: Url) -> EndpointMonitor:
        """Return the monitor of `target`. That of a removed endpoint runs for as long as this is called regularly."""
        self._followed_at[target] = trio.current_time()
        return self._monitor(target)

    def _remove(self, target: Url) -> None:
        self._monitors.pop(target).stop()
        self._followed_at.pop(target, None)
        self.pool.leave(target)

    def leave_cluster(self) -> None:
        """Abort every connection and dial, because they lead to the previous cluster."""
        self.generation += 1
        self.pool.abort_all("the proxy has switched to another cluster")
        for monitor in self._monitors.values():
            monitor.cancel_dials()

    def endpoint_count(self) -> int:
        """Return the number of endpoints."""
        return len(list(self.order))

    def is_listed(self, target: Url) -> bool:
        """Return False if the member list is known, and lacks `target`."""
        return self._is_listed(target)

    # --- Their results ----------------------------------------------------------------------------------------

    def records(self, target: Url) -> list[Health]:
        """Return the records of the open connections to `target`."""
        return self.pool.records(target)

    def by_preference(self, now: float) -> list[EndpointMonitor]:
        """Return the endpoints' monitors in their order, with those that failed recently last."""
        return [self._monitors[target] for target in self.order.to_try(now) if target in self._monitors]

    def standing(self, now: float) -> list[Health]:
        """Return the records of the standing connections, in the order of their endpoints."""
        monitors = [self._monitors[target] for target in self.order if target in self._monitors]
        return [health for monitor in monitors if (health := monitor.standing(now)) is not None]

    def problem(self, target: Url) -> str:
        """Return why `target` has no healthy standing connection, or an empty string if it has."""
        monitor = self._monitors.get(target)
        if monitor is not None and (health := monitor.standing(trio.current_time())) is not None:
            return health.info.problem
        return str(monitor.error) if monitor is not None and monitor.error is not None else "it is not connected"

    def ask(self) -> None:
        """Request a new result from every endpoint."""
        self.asked_at = trio.current_time()
        for monitor in self.by_preference(self.asked_at):
            monitor.ask()

    async def finds_leader(self) -> bool:
        """Return whether any endpoint is healthy. A member ends all its streams together, so callers share probes."""
        if trio.current_time() - self.asked_at >= OVERDUE_SECONDS:
            self.ask()
        since = self.asked_at
        with trio.move_on_after(LEADER_SEARCH_SECONDS):
            while not any(health.has_passed(since) for health in self.pool.records()):
                if all(monitor.has_result(since) for monitor in self.by_preference(since)):
                    return False
                await self._changed.wait()
            return True
        # A probe takes up to three round trips, so that of a distant member may be well under way.
        return any(health.seems_healthy(trio.current_time()) for health in self.standing(trio.current_time()))

    async def _probe_elsewhere(self, target: Url) -> EndpointInfo:
        """Return a new result of the standing connection to `target`, for another that is too busy to be probed."""
        monitor, since = self._monitor(target), trio.current_time()
        monitor.ask()
        while not monitor.has_result(since):
            await self._changed.wait()
        health = monitor.standing(trio.current_time())
        if health is not None and health.was_reached(since):
            return health.info
        return EndpointInfo(problem=str(monitor.error or "no response"), is_silent=True)

    def note_change(self) -> None:
        """Record that a dial, a probe or a connection has ended."""
        self._changed.set()
        self._on_change()

    # --- Their connections ------------------------------------------------------------------------------------

    async def add_connection(
        self, target: Url, dials: int = OTHER_CLUSTER_DIALS, *, is_additional: bool = False
    ) -> Health:
        """Add a connection to `target` to the pool, with at most `dials` dials. Raises PeerError."""
        assert self._nursery is not None, "start() has been called"
        generation, began = self.generation, trio.current_time()
        try:
            opened = await self._open(target, self._nursery.start_soon, dials)
        except PeerError as error:
            self.order.failed(target, trio.current_time())
            if isinstance(error, OtherClusterError) and generation == self.generation:
                self.pool.leave(target)  # its older connections lead to a cluster that it no longer stands for
            raise
        if generation != self.generation or target not in self._monitors:
            opened.connection.abort()
            raise PeerError(f"{target}: the proxy left this endpoint or its cluster while it was connecting")
        if not is_additional:
            self._close_superseded(target)
        now = trio.current_time()
        health = Health(opened.connection, opened.info, now, now, is_additional)
        self.pool.admit(health)
        self._nursery.start_soon(self._supervise, health)
        self._note_result(health, began)
        return health

    def _close_superseded(self, target: Url) -> None:
        """Close the unhealthy standing connections to `target`. A silent one stays until its probes abort it."""
        for health in self._monitors[target].candidates():
            if health.info.problem and not health.info.is_silent and health is not self._current():
                health.connection.close()

    def _connect_again(self, target: Url, then: Callable[[UpstreamConnection | None], None]) -> None:
        assert self._nursery is not None, "start() has been called"

        async def connect() -> None:
            try:
                then((await self.add_connection(target, is_additional=True)).connection)
            except PeerError as error:
                _log.warning(
                    "cannot open an additional connection to an endpoint", endpoint=str(target), error=str(error)
                )
                then(None)

        self._nursery.start_soon(connect)

    async def _supervise(self, health: Health) -> None:
        await self._checker.run(health)
        self._note_change_at(health.connection.target)
        await self.silence_detector.supervise(health.connection)
        self.pool.forget(health.connection)

    async def _check_periodically(self) -> None:
        while True:
            await trio.sleep(PROXY_HEALTH_SECONDS)
            now, current = trio.current_time(), self._current()
            for target in [target for target in self._monitors if target not in self.order]:
                if now - self._followed_at.get(target, -math.inf) > 2 * PROXY_HEALTH_SECONDS:
                    self._remove(target)
            kept = [current, *(monitor.standing(now) for monitor in self._monitors.values())]
            self.pool.close_idle([health.connection for health in kept if health is not None])
            self.pool.retry_stalled()
            for health in self.pool.records():
                health.ask(now)

    def _note_check(self, health: Health, began: float) -> None:
        """Pass on the result of a probe, and leave an unhealthy connection if the current one can take its calls."""
        connection, current = health.connection, self._current()
        if health.info.problem and current and not current.info.problem and current.connection.received_at >= began:
            # A standing connection is kept while it responds. Any other may be silent only because its probe waits
            # behind large requests, so it just gets no new calls until the silence is long.
            is_standing = not health.is_additional and connection.target != current.connection.target
            if is_standing and health.is_silent:
                connection.abort(health.info.problem)
            elif not is_standing and not health.is_silent:
                connection.close()
        self._note_result(health, began)

    def _note_result(self, health: Health, began: float) -> None:
        if not health.info.problem:
            self.healthy_at = max(self.healthy_at, began)
        self._on_result(health)
        self._note_change_at(health.connection.target)

    def _note_change_at(self, target: Url) -> None:
        if target in self._monitors:
            self._monitors[target].reconsider()
        self.note_change()
