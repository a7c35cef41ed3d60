"""The result of one run of a load generator."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass


class LoadFailedError(Exception):
    """A request failed, or a response was wrong."""


@dataclass(frozen=True, slots=True)
class Result:
    """The number of operations in a run, its duration, its latencies and the number of calls that failed."""

    operations: int
    seconds: float
    p50_ms: float = 0.0
    p99_ms: float = 0.0
    failed: int = 0

    @property
    def per_second(self) -> float:
        """The throughput."""
        return self.operations / self.seconds


def percentile(ordered: Sequence[float], fraction: float) -> float:
    """Return the nearest-rank percentile of sorted values, or 0 if there are none. `fraction` is from 0 to 1."""
    return ordered[min(len(ordered) - 1, int(fraction * len(ordered)))] if ordered else 0.0
