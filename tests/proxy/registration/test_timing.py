"""The renewal and expiry times of a registration's lease."""

from __future__ import annotations

import pytest

from dualmode.proxy.registration.announcer import (
    PROXY_REGISTER_PAUSE_SECONDS,
    LeaseTimer,
)


def test_each_renewal_extends_the_lease() -> None:
    """A lease with a TTL of 9 s is granted at time 100, and is renewed after a third of its TTL."""
    timer = LeaseTimer(9, 100.0)
    assert timer.pause_seconds(True) == 3
    assert not timer.is_lost(108.9)
    assert timer.is_lost(109.0)
    timer.record_renewal(9, 103.0)
    assert not timer.is_lost(111.9)
    assert timer.is_lost(112.0)


def test_a_lease_unknown_to_the_member_is_lost_immediately() -> None:
    """A member reports an unknown lease as a renewal with a TTL of 0."""
    timer = LeaseTimer(9, 100.0)
    timer.record_renewal(0, 101.0)
    assert timer.is_lost(101.0)


def test_a_failed_renewal_is_retried_sooner() -> None:
    """`pause_seconds(False)` is the pause after a failure. It never exceeds the usual third of the TTL."""
    assert LeaseTimer(60, 0.0).pause_seconds(False) == PROXY_REGISTER_PAUSE_SECONDS
    assert LeaseTimer(1, 0.0).pause_seconds(False) == pytest.approx(1 / 3)
