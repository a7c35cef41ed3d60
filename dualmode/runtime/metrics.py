"""Counters and histograms as plain numbers, so that recording a value costs little more than an addition.

Storage, replica and rpc record values without depending on Prometheus. `status/` names and formats them on each scrape.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence


def exponential_buckets(start: float, factor: float, count: int) -> tuple[float, ...]:
    """Return `count` upper bounds that begin at `start` and grow by `factor`, as etcd declares its histograms."""
    return tuple(start * factor**power for power in range(count))


class Counter:
    """A number that only increases. Hot paths write `counter.value += 1` directly."""

    __slots__ = ("value",)

    def __init__(self) -> None:
        self.value = 0


class Histogram:
    """The number of observed values in each bucket.

    The caller chooses the unit; Prometheus expects seconds for times.
    """

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: Sequence[float]) -> None:
        assert list(bounds) == sorted(set(bounds)), "bounds must grow"
        self.bounds = tuple(bounds)
        #: Not cumulative. The last count is for values above all bounds.
        self.counts = [0] * (len(self.bounds) + 1)
        self.total = 0.0

    def observe(self, value: float) -> None:
        """Record a value. Upper bounds are inclusive, as Prometheus' `le` is."""
        self.counts[bisect_left(self.bounds, value)] += 1
        self.total += value

    @property
    def count(self) -> int:
        """The number of observed values."""
        return sum(self.counts)

    def cumulative(self) -> list[tuple[str, int]]:
        """Return each upper bound, formatted as etcd does, with the number of values up to it. The last is "+Inf"."""
        result = []
        sum_so_far = 0
        for bound, count in zip((*self.bounds, float("inf")), self.counts, strict=True):
            sum_so_far += count
            result.append(("+Inf" if bound == float("inf") else repr(bound).removesuffix(".0"), sum_so_far))
        return result
