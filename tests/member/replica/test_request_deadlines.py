"""Requests expire on ticks, possibly late but never early."""

from dualmode.member.replica.pending_requests import RequestDeadlines


def test_requests_expire_never_early_and_at_most_one_tick_late() -> None:
    """The timeout is 7 s, the clock starts at 100, and ticks are 0.1 s apart.

    A request is stamped with `deadline`, and has expired once `tick` returns at least that value.
    """
    deadlines = RequestDeadlines(7.0, 100.0)
    deadline_by_arrival = {}
    for tick in range(1, 200):
        now = 100.0 + tick / 10
        deadline_by_arrival[now - 0.05] = deadlines.deadline  # a request arrives between two ticks
        expired_until = deadlines.tick(now)
        for arrived_at, deadline in deadline_by_arrival.items():
            waited = now - arrived_at
            if waited < 7.0:
                assert deadline > expired_until
            elif waited > 7.1:
                assert deadline <= expired_until


def test_a_request_that_arrives_during_a_loop_stall_gets_its_full_timeout() -> None:
    """The timeout is 7 s, and the loop stalls from time 100 to 110.

    A request is stamped with `deadline`, and has expired once `tick(now)` returns at least that value.
    """
    deadlines = RequestDeadlines(7.0, 100.0)
    before = deadlines.deadline
    assert deadlines.tick(110.0) < before  # the request may have arrived at 109.9
    after = deadlines.deadline
    assert deadlines.tick(116.9) < before
    assert before <= deadlines.tick(117.0) < after
    assert deadlines.tick(124.0) >= after
