"""Retry delays double, stay within their limit and can be spread out."""

import pytest

from dualmode.runtime.backoff import Backoff


def delays(backoff, count):
    return [backoff.next_delay_seconds() for _ in range(count)]


def test_delays_double_up_to_the_maximum():
    assert delays(Backoff(1, 5), 5) == [1, 2, 4, 5, 5]  # from 1 s, up to 5 s


def test_reset_returns_to_the_initial_delay():
    backoff = Backoff(1, 5)  # from 1 s, up to 5 s
    delays(backoff, 3)
    backoff.reset()
    assert delays(backoff, 2) == [1, 2]


@pytest.mark.parametrize(("jitter", "expected"), [(0, [1, 2, 2]), (0.5, [1.5, 3, 3]), (1, [2, 4, 4])])
def test_jitter_scales_a_delay_to_between_half_and_all(jitter, expected):
    """The nominal delays are 2, 4 and 4 s. `jitter` stands in for the result of `random.random`."""
    assert delays(Backoff(2, 4, lambda: jitter), 3) == expected
