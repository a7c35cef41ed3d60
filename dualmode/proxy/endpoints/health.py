"""The one record of a connection's health. `health_checks.py` writes it, and the rest of the package reads it."""

from __future__ import annotations

from dataclasses import dataclass, field

from dualmode.client.allowed_addresses import EndpointInfo
from dualmode.client.upstream.connection import UpstreamConnection
from dualmode.proxy.limits import OVERDUE_SECONDS
from dualmode.runtime.waking import WakeUp


@dataclass(slots=True, eq=False)
class Health:
    """What is known about one connection. Times are seconds on any one clock."""

    connection: UpstreamConnection
    #: The result of the last probe.
    info: EndpointInfo
    #: When the first probe ended, and when the last one did.
    opened_at: float
    reported_at: float
    #: Whether the pool has opened it for a surplus of calls. Such a connection never becomes a standing one, because
    #: it would keep the proxy on a cluster that a load balancer has replaced.
    is_additional: bool = False
    #: Whether the connection is too busy to be probed, so that `info` comes from another one to the same endpoint.
    is_busy: bool = False
    #: When the unfinished probe was requested, or None if there is none.
    asked_at: float | None = None
    wake: WakeUp = field(default_factory=WakeUp)

    def ask(self, now: float) -> None:
        """Request a probe, unless one is unfinished."""
        if self.asked_at is None:
            self.asked_at = now
            self.wake.set()

    @property
    def is_silent(self) -> bool:
        """Whether the last probe got no response, and nothing has arrived since."""
        return self.info.is_silent and self.connection.received_at <= self.reported_at

    def hangs(self, now: float) -> bool:
        """Return whether the connection is silent, or the response to its probe is overdue."""
        if self.is_silent:
            return True
        return self.asked_at is not None and now >= max(self.asked_at, self.connection.received_at) + OVERDUE_SECONDS

    def seems_healthy(self, now: float) -> bool:
        """Return whether the connection has passed its last probe, and the next one is not overdue."""
        return not (self.info.problem or self.hangs(now))

    def has_passed(self, since: float) -> bool:
        """Return whether the connection has passed its last probe, and that was no earlier than `since`."""
        return not self.info.problem and self.reported_at >= since

    def was_reached(self, since: float) -> bool:
        """Return whether the connection has responded to a probe, or was opened, no earlier than `since`."""
        return (self.opened_at if self.info.is_silent else self.reported_at) >= since
