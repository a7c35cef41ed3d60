"""The longest event-loop iteration is reported together with its cause."""

from __future__ import annotations

from typing import Any

import structlog

from dualmode.rpc.loop_monitor import LOGGED_EVERY_SECONDS, LONGEST_OF_SECONDS, LoopMonitor


class FakeLoop:
    """A fake event loop whose clock and iterations the test controls."""

    def __init__(self) -> None:
        self.now = 0.0
        self.monitor = LoopMonitor(lambda: self.now)

    def iterate(self, seconds: float, **work: Any) -> None:
        self.monitor.after_io_wait(0)
        self.now += seconds
        if work:
            self.monitor.note(seconds / 2, **work)
        self.monitor.before_io_wait(0)


def test_the_longest_recent_iteration_is_reported() -> None:
    """An event-loop iteration stays in the metric for one to two periods of `LONGEST_OF_SECONDS`."""
    loop = FakeLoop()
    loop.iterate(5.0)  # iterations before `begin` are ignored
    loop.monitor.begin()
    loop.iterate(0.02)
    loop.iterate(0.01)
    assert round(loop.monitor.longest_seconds(), 3) == 0.02
    loop.now += LONGEST_OF_SECONDS + 1
    loop.iterate(0.005)
    assert round(loop.monitor.longest_seconds(), 3) == 0.02
    loop.now += LONGEST_OF_SECONDS + 1
    assert round(loop.monitor.longest_seconds(), 3) == 0.005
    loop.now += 3 * LONGEST_OF_SECONDS
    assert loop.monitor.longest_seconds() == 0


def test_slow_iterations_are_logged_with_their_method_and_rate_limited() -> None:
    """`iterate` simulates an event-loop iteration of that many seconds. Quick is too short to log, and Put too soon."""
    loop = FakeLoop()
    loop.monitor.begin()
    with structlog.testing.capture_logs() as logged:
        loop.iterate(0.09, method="Quick")
        loop.iterate(0.2, method="Range")
        loop.iterate(0.2, method="Put")
        loop.now += LOGGED_EVERY_SECONDS
        loop.iterate(0.3)
    assert [(line["took"], line.get("method")) for line in logged] == [("200ms", "Range"), ("300ms", None)]
