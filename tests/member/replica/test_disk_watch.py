"""A hanging disk is logged while it hangs, and again when it recovers."""

from __future__ import annotations

import threading
import time

from structlog.testing import capture_logs

from dualmode.member.replica.disk_watch import DiskWatch


def test_a_disk_stall_and_its_recovery_are_each_logged_once() -> None:
    """`since` is the time at which the current disk operation began, which a watchdog thread polls."""
    since = 0.0
    logged: list[str] = []

    def wait_for(text: str) -> None:
        until = time.monotonic() + 10
        while not (logged and text in logged[-1]):
            assert time.monotonic() < until, logged
            logged[:] = [line["event"] for line in lines]
            threading.Event().wait(0.005)

    with capture_logs() as lines:
        watch = DiskWatch(lambda: since, timeout_seconds=0.02)
        since = time.perf_counter()
        wait_for("the disk has not responded for 0.02 s")
        since = time.perf_counter() + 100  # other work, which has just begun
        wait_for("the disk is responding again")
        watch.close()
    assert len(logged) == 2
