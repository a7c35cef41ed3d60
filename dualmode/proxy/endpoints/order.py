"""Decides: in which order the endpoints of a proxy are tried, and why one is not in use.

They stand in a ring that is turned: the one in use comes first, and who has failed last.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterator, Sequence

from dualmode.urls import Url


class EndpointOrder:
    """Seconds are those of one clock, whichever it is."""

    def __init__(self, targets: Sequence[Url], failure_wait_seconds: float = 0.0) -> None:
        self._targets = deque(targets)
        self._failure_wait_seconds = failure_wait_seconds
        #: What was last wrong with each endpoint; empty: nothing. And when each has failed last.
        self._problems: dict[Url, str] = {}
        self._failed_at: dict[Url, float] = {}

    def __iter__(self) -> Iterator[Url]:
        return iter(self._targets)

    def replace(self, targets: Sequence[Url]) -> None:
        """The endpoints are these from now on; those that were known keep their order."""
        kept = [target for target in self._targets if target in targets]
        self._targets = deque([*kept, *(target for target in targets if target not in kept)])

    def put_first(self, target: Url) -> None:
        """Turns the ring to it, if it is still there."""
        if target in self._targets:
            self._targets.rotate(-self._targets.index(target))

    def move_past(self, target: Url) -> None:
        """Turns the ring away from it, if it is the first."""
        if self._targets and self._targets[0] == target:
            self._targets.rotate(-1)

    def to_try(self, now: float) -> list[Url]:
        """All of them, those last that failed of late: they are left alone where there is another one."""
        return sorted(self._targets, key=lambda target: self._has_failed_recently(target, now))

    def _has_failed_recently(self, target: Url, now: float) -> bool:
        return now - self._failed_at.get(target, -math.inf) < self._failure_wait_seconds

    def failed(self, target: Url, problem: str, now: float) -> None:
        """It cannot be reached, or was lost."""
        self._problems[target] = problem
        self._failed_at[target] = now

    def note(self, target: Url, problem: str) -> None:
        """It answers; `fault` is why it is not fit, if it is not."""
        self._problems[target] = problem

    def reason(self, target: Url) -> str:
        """Why it takes no calls now."""
        return self._problems.get(target) or "another one is in use"
