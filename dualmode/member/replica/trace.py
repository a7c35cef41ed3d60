"""Step timings for the log message about a slow request, like etcd's traces."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any


class Trace:
    """The timed steps of one operation. Each step costs a clock read, and formatting happens only on request."""

    __slots__ = ("_now", "_started", "_steps")

    def __init__(self, now: Callable[[], float] = time.perf_counter) -> None:
        self._now = now
        self._started = now()
        self._steps: list[tuple[str, float]] = []

    def step(self, name: str) -> None:
        """Record that the step `name` has ended."""
        self._steps.append((name, self._now()))

    def took_seconds(self) -> float:
        """Return the time from the start to the end of the last step."""
        return self._steps[-1][1] - self._started if self._steps else 0.0

    def lines(self) -> list[str]:
        """Format each step with its duration, as etcd does."""
        lines, before = [], self._started
        for name, at in self._steps:
            lines.append(f"{name} (duration: {(at - before) * 1000:.3f}ms)")
            before = at
        return lines


def log_slow(logger: Any, took_seconds: float, expected_seconds: float, **facts: Any) -> None:
    """Log etcd's warning about an operation that exceeded --warning-apply-duration."""
    logger.warning(
        "apply request took too long",
        took=f"{took_seconds * 1000:.3f}ms",
        expected_duration=f"{expected_seconds * 1000:g}ms",
        **facts,
    )
