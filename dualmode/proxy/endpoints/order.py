"""The order in which endpoints are tried, and the last problem of each."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterator, Sequence

from dualmode.urls import Url


class EndpointOrder:
    """A ring of endpoints that is rotated so that the current one is first. Times are seconds on any one clock."""

    def __init__(self, targets: Sequence[Url], failure_wait_seconds: float = 0.0) -> None:
        self._targets = deque(targets)
        self._failure_wait_seconds = failure_wait_seconds
        #: The last problem of each endpoint (empty if none), and the time of its last failure.
        self._problems: dict[Url, str] = {}
        self._failed_at: dict[Url, float] = {}

    def __iter__(self) -> Iterator[Url]:
        return iter(self._targets)

    def replace(self, targets: Sequence[Url]) -> None:
        """Replace the endpoints, keeping the order of those that remain."""
        kept = [target for target in self._targets if target in targets]
        self._targets = deque([*kept, *(target for target in targets if target not in kept)])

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

    def failed(self, target: Url, problem: str, now: float) -> None:
        """Record that `target` is unreachable or that its connection was lost."""
        self._problems[target] = problem
        self._failed_at[target] = now

    def note(self, target: Url, problem: str) -> None:
        """Record the result of a probe. `problem` is empty if `target` is healthy."""
        self._problems[target] = problem

    def reason(self, target: Url) -> str:
        """Return why `target` currently receives no calls."""
        return self._problems.get(target) or "another one is in use"
