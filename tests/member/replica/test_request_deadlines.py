"""Requests expire on ticks, possibly late but never early."""

from dualmode.member.replica.pending_requests import RequestDeadlines


def test_nobody_is_late_before_their_time_and_everybody_a_tick_behind_it() -> None:
    deadlines = RequestDeadlines(7.0, 100.0)
    marks = {}
    for tick in range(1, 200):
        now = 100.0 + tick / 10
        marks[now - 0.05] = deadlines.deadline  # somebody comes between two ticks
        over = deadlines.tick(now)
        for came_at, deadline in marks.items():
            waited = now - came_at
            if waited < 7.0:
                assert deadline > over
            elif waited > 7.1:
                assert deadline <= over


def test_who_comes_while_the_loop_is_held_up_has_all_of_the_time() -> None:
    deadlines = RequestDeadlines(7.0, 100.0)
    before = deadlines.deadline
    assert deadlines.tick(110.0) < before  # it may have come at 109.9
    behind = deadlines.deadline
    assert deadlines.tick(116.9) < before
    assert before <= deadlines.tick(117.0) < behind
    assert deadlines.tick(124.0) >= behind
