"""Counters and histograms follow Prometheus's definitions."""

import pytest

from dualmode.runtime.metrics import Counter, Histogram, exponential_buckets


def test_exponential_buckets_match_etcd() -> None:
    """The arguments are the start, factor and count, as in Prometheus's ExponentialBuckets."""
    assert exponential_buckets(0.001, 2, 4) == (0.001, 0.002, 0.004, 0.008)
    assert len(exponential_buckets(0.001, 2, 14)) == 14


def test_bucket_bounds_are_inclusive() -> None:
    histogram = Histogram([1, 2.0])
    for value in (0.5, 1, 1.5, 2, 3):
        histogram.observe(value)
    assert histogram.cumulative() == [("1", 2), ("2", 4), ("+Inf", 5)]
    assert histogram.count == 5
    assert histogram.total == 8


def test_non_increasing_bounds_fail_an_assertion() -> None:
    with pytest.raises(AssertionError):
        Histogram([2, 1])


def test_a_counter_counts() -> None:
    counter = Counter()
    counter.value += 2
    assert counter.value == 2
