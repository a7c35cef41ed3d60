"""The bounds on the calls that are held while no endpoint is reachable."""

import pytest

from dualmode.proxy.endpoints.waiting_calls import HELD_CALLS, WaitingCalls
from dualmode.runtime.memory_budget import MemoryBudget


def test_only_a_call_with_time_left_outlasts_a_failed_round():
    waiting = WaitingCalls(MemoryBudget())
    for call, until in {"not held": None, "expired": 1, "short": 2, "long": 9}.items():
        waiting.add(call, until)
    assert waiting.end_round(1, is_connected=False) == ([], ["not held", "expired"])
    assert waiting.end_round(2, is_connected=False) == ([], ["short"])
    waiting.add("later", None)
    assert waiting.end_round(3, is_connected=True) == (["long", "later"], [])
    assert not waiting


@pytest.mark.parametrize("failed_rounds", [0, 1])
def test_a_cancelled_or_expired_call_does_not_continue(failed_rounds):
    budget = MemoryBudget()
    waiting = WaitingCalls(budget)
    waiting.add("cancelled", 9)
    waiting.add("expired", 2)
    for _ in range(failed_rounds):
        waiting.end_round(1, is_connected=False)
    waiting.discard("cancelled")
    assert waiting.end_round(2, is_connected=True) == ([], ["expired"])
    assert budget.standing.used_bytes == 0


@pytest.mark.parametrize(("limit_bytes", "count"), [(128 << 20, 1024), (0, HELD_CALLS)])
def test_calls_beyond_the_bound_fail(limit_bytes, count):
    waiting = WaitingCalls(MemoryBudget(limit_bytes))
    for call in range(count + 1):
        waiting.add(call, 9)
    assert waiting.end_round(1, is_connected=False) == ([], [count])
    assert waiting.end_round(2, is_connected=True) == (list(range(count)), [])


def test_a_slow_round_does_not_prolong_a_hold():
    waiting = WaitingCalls(MemoryBudget())
    for call, until in {"not held": None, "short": 1, "long": 9}.items():
        waiting.add(call, until)
    assert waiting.take_expired(1) == ["short"]
    assert waiting.end_round(5, is_connected=True) == (["not held", "long"], [])
