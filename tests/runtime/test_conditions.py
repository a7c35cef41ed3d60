"""A component's report reaches its own member, and is shown for as long as the condition lasts."""

import pytest
import trio

from dualmode.runtime import conditions
from dualmode.runtime.conditions import Conditions, Problem

#: The times at which a gRPC client reconnects.
BACKOFF = (0, 1, 3, 5, 9, 16, 26, 43, 70, 113, 182, 291)


@pytest.mark.parametrize(
    ("times", "asked_at", "is_shown"),
    [
        ((0, 4), 20, False),
        ((0, 4, 12), 12, True),
        ((0, 12), 41, True),
        ((0, 12), 42, False),
        ((0, 30), 30, False),
        (BACKOFF, 410, True),
        (BACKOFF, 441, False),
    ],
)
def test_a_recurring_condition_is_shown_once_it_has_lasted_and_until_it_stops(times, asked_at, is_shown):
    now = [0]
    with Conditions(lambda: now[0]).collecting():
        for now[0] in times:
            conditions.recur(Problem.LOGINS, "evidence", "remedy", after_seconds=10)
        now[0] = asked_at
        assert bool(conditions.current()) == is_shown


async def test_a_report_from_a_thread_reaches_only_its_own_member_until_it_is_released():
    first, second = Conditions(lambda: 0), Conditions(lambda: 0)
    conditions.hold(Problem.BUG, "outside any member", "remedy")
    with first.collecting():
        await trio.to_thread.run_sync(conditions.hold, Problem.BUG, "evidence", "remedy")
        with second.collecting():
            conditions.release(Problem.BUG)
        assert ([one.evidence for one in first.current()], second.current()) == (["evidence"], ())
        conditions.release(Problem.BUG)
    assert not first.current()
