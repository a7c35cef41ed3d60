"""The order of the endpoints, and the choice of the next current connection. Times are seconds on any one clock."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from dualmode.proxy.endpoints.health import Health
from dualmode.urls import Url

#: How long a connection that has passed its probe waits for the probe of a preferred one.
PATIENCE_SECONDS: Final = 0.25


class Choice(NamedTuple):
    """The result of `choose`."""

    #: The connection to use, or None if there is none yet.
    best: Health | None = None
    #: When the same records would give another result.
    expires_at: float = math.inf


def choose(current: Health | None, others: Sequence[Health], since: float, now: float, *, is_complete: bool) -> Choice:
    """Choose the first connection that has passed a probe at the time `since` or later. `others` are by preference.

    An earlier result does not count, because one fault can take several members. If there is no current connection, an
    unhealthy one is chosen as a last resort, but only once every endpoint has a result (`is_complete`).
    """
    for health in others if current is None else (current, *others):
        if health.has_passed(since):
            return Choice(health)
        # After an election, the current member is about to pass its probe too, and its calls need not move.
        is_promising = not health.is_silent if health is current else not health.info.problem
        if is_promising and health.asked_at is not None and now < health.asked_at + PATIENCE_SECONDS:
            return Choice(expires_at=health.asked_at + PATIENCE_SECONDS)
    reached = [health for health in others if health.was_reached(since)] if is_complete and current is None else []
    return Choice(min(reached, key=lambda health: health.info.is_silent, default=None))


class EndpointOrder:
    """A ring of endpoints that is rotated so that the current one is first."""

    def __init__(self, targets: Sequence[Url], failure_wait_seconds: float = 0.0) -> None:
        self._targets = deque(targets)
        self._failure_wait_seconds = failure_wait_seconds
        self._failed_at: dict[Url, float] = {}

    def __iter__(self) -> Iterator[Url]:
        return iter(self._targets)

    def replace(self, targets: Sequence[Url]) -> None:
        """Replace the endpoints, keeping the order of those that remain."""
        kept = [target for target in self._targets if target in targets]
        self._targets = deque([*kept, *(target for target in targets if target not in kept)])
        self._failed_at = {target: moment for target, moment in self._failed_at.items() if target in kept}

    def put_first(self, target: Url) -> None:
        """Rotate the ring so that `target` is first, if it is still an endpoint."""
        if target in self._targets:
            self._targets.rotate(-self._targets.index(target))

    def move_past(self, target: Url) -> None:
        """Move `target` to the end if it is first."""
        if self._targets and self._targets[0] == target:
            self._targets.rotate(-1)

    def to_try(self, now: float) -> list[Url]:
        """Return all endpoints, with those that failed recently last."""
        return sorted(self._targets, key=lambda target: self._has_failed_recently(target, now))

    def _has_failed_recently(self, target: Url, now: float) -> bool:
        return now - self._failed_at.get(target, -math.inf) < self._failure_wait_seconds

    def failed(self, target: Url, now: float) -> None:
        """Record that `target` is unreachable or that its connection was lost."""
        self._failed_at[target] = now
