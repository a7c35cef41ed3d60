"""The step timings of a slow operation."""

import pytest

from dualmode.member.replica.trace import Trace


def test_each_step_is_reported_with_its_duration() -> None:
    times = iter((10.0, 10.5, 10.52))
    trace = Trace(lambda: next(times))
    assert trace.took_seconds() == 0.0
    trace.step("wrote the log")
    trace.step("applied")
    assert trace.took_seconds() == pytest.approx(0.52)
    assert trace.lines() == ["wrote the log (duration: 500.000ms)", "applied (duration: 20.000ms)"]
