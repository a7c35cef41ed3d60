"""The task that keeps a standing connection to one endpoint.

Left alone, it dials only while no connection to the endpoint responds, and the longer that lasts, the more rarely.
`ask` requests a new result: the connections are probed, and the endpoint is dialled without delay unless one of them
passes. An unhealthy member is thus dialled again, because its name may now resolve to another address, or a load
balancer may choose another member.

Asking repeats no probe or dial that is under way, so it cannot swamp a busy member. `_dial_limit` has the exceptions.
"""

from __future__ import annotations

import math
import random
from typing import Final, Protocol

import trio

from dualmode.client.allowed_addresses import A_LEARNER, OTHER_CLUSTER_DIALS
from dualmode.errors import PeerError
from dualmode.proxy.endpoints.health import Health
from dualmode.proxy.endpoints.probing import RefusedEndpointError
from dualmode.proxy.limits import CALL_TIMEOUT_SECONDS, OVERDUE_SECONDS, RETRY_SECONDS
from dualmode.runtime.waking import WakeUp
from dualmode.urls import Url

#: The longest delay before an unreachable endpoint is dialled again, so that it is used soon after it has recovered.
PROXY_LONGEST_RETRY_SECONDS: Final = 15.0
#: The delay for a learner, an endpoint that the rule refuses, and one that the member list lacks.
PROXY_UNSUITABLE_RETRY_SECONDS: Final = 30.0
#: Each delay is lengthened by up to this share, so that the proxies of a fleet do not dial together.
_JITTER: Final = 0.2
#: How many members a search tries to reach at the same time. Two of them can then be frozen.
_SEARCHED_MEMBERS: Final = 3
#: How often a monitor that has been asked checks whether a probe or a dial has begun to hang.
_POLL_SECONDS: Final = 0.1


class MonitorOwner(Protocol):
    """The part of `Monitors` that one monitor uses."""

    #: Whether endpoints are dialled even if no result has been requested.
    keeps_connections: bool

    def endpoint_count(self) -> int: ...

    def is_listed(self, target: Url) -> bool: ...

    def records(self, target: Url) -> list[Health]: ...

    async def add_connection(self, target: Url, dials: int) -> Health: ...

    def note_change(self) -> None: ...


class EndpointMonitor:
    """Dials `target` whenever that is necessary. `run` must be running."""

    def __init__(self, target: Url, owner: MonitorOwner, failure_wait_seconds: float) -> None:
        self.target = target
        self._owner = owner
        self._shortest_delay_seconds = max(failure_wait_seconds, RETRY_SECONDS)
        self._jitter = 1 + _JITTER * random.random()  # noqa: S311
        self._scope = trio.CancelScope()
        self._wake = WakeUp()
        #: The dials in flight, with the time at which each began.
        self._dials: dict[trio.CancelScope, float] = {}
        #: When the last dial ended, and its error if it has failed.
        self._dialled_at = -math.inf
        self.error: PeerError | None = None
        self._failing_since = math.inf
        self._is_unsuitable = False
        self.asked_at = -math.inf
        #: Whether neither a healthy result nor a new dial has followed the last `ask`.
        self._is_asked = False

    def candidates(self) -> list[Health]:
        """Return the records of the connections that can be the standing one, the oldest first."""
        return [one for one in self._owner.records(self.target) if not (one.is_additional or one.is_busy)]

    def standing(self, now: float) -> Health | None:
        """Return the record of the endpoint's best connection, or None if it has none."""
        return min(self.candidates(), key=lambda one: (one.hangs(now), bool(one.info.problem)), default=None)

    def has_result(self, since: float) -> bool:
        """Return whether a connection has passed a probe, or a dial has ended, no earlier than `since`."""
        return self._dialled_at >= since or any(one.has_passed(since) for one in self.candidates())

    def ask(self) -> None:
        """Probe the endpoint now, and dial it unless that finds a healthy connection."""
        self.asked_at, self._is_asked = trio.current_time(), True
        for health in self.candidates():
            health.ask(self.asked_at)
        self._wake.set()

    def reconsider(self) -> None:
        """Let the monitor notice that its endpoint's connections or their records have changed."""
        self._wake.set()

    def cancel_dials(self) -> None:
        """Cancel the dials in flight."""
        for scope in self._dials:
            scope.cancel()

    def stop(self) -> None:
        """End `run`."""
        self._scope.cancel()

    async def run(self) -> None:
        """Dial whenever that is due, until stopped or cancelled."""
        with self._scope:
            async with trio.open_nursery() as nursery:
                while True:
                    with trio.move_on_at(self._start_dials(nursery, trio.current_time())):
                        await self._wake.wait()

    def _start_dials(self, nursery: trio.Nursery, now: float) -> float:
        """Start the dials that are due, and return when to look again at the latest."""
        candidates = self.candidates()
        if any(one.has_passed(self.asked_at) and not one.hangs(now) for one in candidates):
            self._is_asked = False
            self.cancel_dials()
        elif self._is_asked:
            if not any(one.seems_healthy(now) for one in candidates):
                for _ in range(self._dial_limit(now) - len(self._dials)):
                    self._is_asked = False
                    self._start_dial(nursery, now, OTHER_CLUSTER_DIALS)
            if self._is_asked:
                return now + _POLL_SECONDS
        elif self._owner.keeps_connections and not self._dials and all(one.is_silent for one in candidates):
            if now < (due_at := self._dialled_at + self._delay_seconds()):
                return due_at
            self._start_dial(nursery, now, 1 if self._is_unsuitable else OTHER_CLUSTER_DIALS)
        return math.inf

    def _dial_limit(self, now: float) -> int:
        """Return how many dials may be in flight for a request."""
        waited_seconds = now - min(self._dials.values(), default=now)
        hangs = waited_seconds >= OVERDUE_SECONDS or any(one.hangs(now) for one in self.candidates())
        if hangs and self._owner.endpoint_count() < _SEARCHED_MEMBERS:
            return _SEARCHED_MEMBERS  # This may be a load balancer, which sends some dials to the frozen members.
        # A dial with a long timeout may be slow to notice that its endpoint is back.
        return 2 if waited_seconds >= CALL_TIMEOUT_SECONDS else 1

    def _delay_seconds(self) -> float:
        """Return the pause after the last dial. It equals the length of the outage, within bounds."""
        if self._is_unsuitable or (self.error is not None and not self._owner.is_listed(self.target)):
            seconds = PROXY_UNSUITABLE_RETRY_SECONDS
        else:
            seconds = min(self._dialled_at - self._failing_since, PROXY_LONGEST_RETRY_SECONDS)
        return max(seconds, self._shortest_delay_seconds) * self._jitter

    def _start_dial(self, nursery: trio.Nursery, now: float, dials: int) -> None:
        # Only the first dial gets the whole dial timeout. The others would otherwise all end up at frozen members.
        scope = trio.CancelScope(deadline=now + CALL_TIMEOUT_SECONDS if self._dials else math.inf)
        self._dials[scope] = now
        nursery.start_soon(self._dial, scope, dials)

    async def _dial(self, scope: trio.CancelScope, dials: int) -> None:
        with scope:
            try:
                health = await self._owner.add_connection(self.target, dials)
            except PeerError as error:
                self.error, self._is_unsuitable = error, isinstance(error, RefusedEndpointError)
                self._failing_since = min(self._failing_since, trio.current_time())
            else:
                self.error, self._is_unsuitable = None, health.info.problem == A_LEARNER
                self._failing_since = math.inf
            self._dialled_at = trio.current_time()
        del self._dials[scope]
        self._wake.set()
        self._owner.note_change()
