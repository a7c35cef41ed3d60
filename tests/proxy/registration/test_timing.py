"""The renewal and expiry times of a registration's lease."""

from __future__ import annotations

import pytest

from dualmode.proxy.registration.announcer import (
    PROXY_REGISTER_PAUSE_SECONDS,
    LeaseTimer,
)


def test_a_lease_lives_from_one_answer_to_the_next() -> None:
    life = LeaseTimer(9, 100.0)
    assert life.pause_seconds(True) == 3
    assert not life.is_lost(108.9)
    assert life.is_lost(109.0)
    life.answered(9, 103.0)
    assert not life.is_lost(111.9)
    assert life.is_lost(112.0)


def test_a_lease_that_the_member_does_not_know_is_lost_at_once() -> None:
    life = LeaseTimer(9, 100.0)
    life.answered(0, 101.0)
    assert life.is_lost(101.0)


def test_a_renewal_that_failed_is_tried_again_sooner() -> None:
    assert LeaseTimer(60, 0.0).pause_seconds(False) == PROXY_REGISTER_PAUSE_SECONDS
    assert LeaseTimer(1, 0.0).pause_seconds(False) == pytest.approx(1 / 3)
