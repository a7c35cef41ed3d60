"""Disconnected clients and expired leases leak no memory. `python -m tests.campaigns.soak` simulates a whole day."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.campaigns.soak.measure import growth
from tests.campaigns.soak.run import run_with_idle_periods

ROUNDS = 9
MINUTES = 10
#: Each round grants 300 leases and opens 40 streams with 440 watches. Idle usage varies by about 300 objects and 1,200
#: blocks; leaking one object per lease would add 1,800 in total.
ALLOWED_GROWTH = {"objects": 900, "blocks": 3000}


@pytest.mark.full
def test_leases_and_watches_do_not_leak(tmp_path: Path) -> None:
    """Load alternates with idle periods. When idle, no lease or watch remains, and memory use does not keep growing."""
    result = run_with_idle_periods(tmp_path, ROUNDS, MINUTES, seed=7)
    assert result.operations > 20_000
    assert result.event_bytes > 10_000_000
    for sample in result.samples:
        assert (sample.leases, sample.watchers, sample.streams) == (0, 0, 0)
    # The first round fills caches and pools.
    for name, allowed_growth in ALLOWED_GROWTH.items():
        idle_values = [getattr(sample, name) for sample in result.samples[1:]]
        assert min(idle_values[-2:]) - min(idle_values[:2]) < allowed_growth, idle_values


@pytest.mark.parametrize(
    ("values", "expected"),
    [([1, 9, 9, 9, 9, 9, 9, 9], 0.0), ([1, 10, 10, 10, 10, 10, 11, 11], 0.1), ([5, 10, 10, 5], -0.5)],
)
def test_relative_growth_of_a_series_ignores_its_warm_up_samples(values: list[float], expected: float) -> None:
    """Growth compares the median of the last third with that of the first third, after dropping the warm-up samples."""
    assert growth(values) == pytest.approx(expected)
