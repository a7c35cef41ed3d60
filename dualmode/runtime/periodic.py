"""Periodic work that needs no pass through trio's scheduler while the process is idle.

Waking a task from a sleep costs an idle process several times as much as most periodic checks do. A task that calls
`every` or `until` therefore sleeps as usual, but also offers its function as a *job*. If the job falls due while
`edge/idle_wait.py` waits in trio's place, that calls the function and moves the task's deadline. Otherwise, as on a
busy process or a simulated clock, the task wakes and calls it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from dualmode.runtime.waking import next_multiple


class Job:
    """The function of a task that sleeps in `every` or `until`."""

    __slots__ = ("_context", "_function", "_interval_seconds", "_is_aligned", "due_at", "error", "is_over", "scope")

    def __init__(self, interval_seconds: float, function: Callable[[], object], is_aligned: bool) -> None:
        self._interval_seconds = interval_seconds
        self._function = function
        self._is_aligned = is_aligned
        self._context = trio.lowlevel.current_task().context
        self.due_at = self._next_time()
        #: The task's current sleep.
        self.scope = trio.CancelScope()
        #: Whether the function has returned True or raised, and the exception that the task has to raise.
        self.is_over = False
        self.error: Exception | None = None

    def _next_time(self) -> float:
        interval_seconds = self._interval_seconds
        return next_multiple(interval_seconds) if self._is_aligned else trio.current_time() + interval_seconds

    def run(self) -> None:
        """Call the function, and schedule the next call. Calls that a stall has missed are skipped."""
        self.is_over = self._function() is True
        self.due_at = self._next_time()

    def run_for_task(self) -> None:
        """Call `run` in the place of the sleeping task, and wake that only if the job is over."""
        try:
            self._context.run(self.run)
        except Exception as error:
            self.is_over, self.error = True, error
        if self.is_over:
            self.scope.cancel()
        else:
            self.scope.deadline = self.due_at


_JOBS: Final[trio.lowlevel.RunVar[list[Job]]] = trio.lowlevel.RunVar("periodic jobs")


def current_jobs() -> list[Job]:
    """Return the list in which this event loop keeps its jobs."""
    jobs = _JOBS.get([])
    _JOBS.set(jobs)
    return jobs


async def every(interval_seconds: float, work: Callable[[], None], is_aligned: bool = True) -> None:
    """Call `work` after each interval until cancelled, and raise what it raises.

    Aligned calls happen at the multiples of the interval, so that several jobs share one wake-up. The others happen one
    interval after the previous call has ended.
    """
    await _sleep_through(Job(interval_seconds, work, is_aligned))


async def until(interval_seconds: float, condition: Callable[[], bool]) -> None:
    """Call `condition` at each multiple of the interval, and return once it holds."""
    await _sleep_through(Job(interval_seconds, condition, True))


async def _sleep_through(job: Job) -> None:
    jobs = current_jobs()
    jobs.append(job)
    try:
        while not job.is_over:
            with trio.CancelScope(deadline=job.due_at) as job.scope:
                await trio.sleep_forever()
            if not job.is_over:
                job.run()
    finally:
        jobs.remove(job)
    if job.error is not None:
        raise job.error
