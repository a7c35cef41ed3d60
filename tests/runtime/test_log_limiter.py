"""The rate limit for log lines, and its count of suppressed lines."""

from dualmode.runtime.log_limiter import LogLimiter


def test_lines_are_limited_per_period() -> None:
    """`take` returns None to suppress a line, and otherwise the number suppressed since the last logged line."""
    limiter = LogLimiter(lines=2, period_seconds=10)
    assert [limiter.take(now, "") for now in (0, 1, 2, 3, 9.9)] == [0, 0, None, None, None]
    assert [limiter.take(now, "") for now in (10, 11, 12)] == [3, 0, None]
    assert limiter.take(100, "") == 1


def test_one_reason_does_not_hide_the_others() -> None:
    """One reason gets at most 3 of the 5 lines. `take` returns None to suppress a line, or the suppressed count."""
    limiter = LogLimiter(lines=5)
    assert [limiter.take(0, reason) for reason in "aaaab"] == [0, 0, 0, None, 1]
    assert [limiter.take(0, reason) for reason in "cd"] == [0, None]
