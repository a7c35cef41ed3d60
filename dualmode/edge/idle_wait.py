"""Waiting for a descriptor without a pass through trio's scheduler.

One iteration of trio's loop costs more CPU time than handling a small request, and a replicated write wakes the three
members seven times in all. While trio has nothing to do, it makes no difference whether trio or a task sleeps in the
kernel, provided that the task wakes for everything that would wake trio: its sockets, other threads, deadlines and
cancellation. A deadline of a periodic job (`runtime/periodic.py`) is served here, and does not end the wait.

trio has no public way to get its epoll descriptor or, cheaply, its next deadline. This module is the only one that
reads trio's internals. If they are missing, as on systems without epoll, `IdleWait.wait` always returns False,
which is slower but correct.
"""

from __future__ import annotations

import select
from typing import Any, Final

import trio

from dualmode.runtime.periodic import current_jobs

#: Upper limit of one wait, which keeps the timeout within the range of poll(2).
_LONGEST_WAIT_SECONDS: Final = 60.0


class _RunnableTasks:
    """A trio instrument that tracks the tasks that are scheduled and have not run yet.

    The runner's own queue omits the tasks of the batch that is being run.
    """

    def __init__(self) -> None:
        self.tasks: set[trio.lowlevel.Task] = set()
        self.task_scheduled = self.tasks.add
        self.before_task_step = self.tasks.discard


class IdleWait:
    """A blocking wait for `descriptor` that ends as soon as trio has work.

    Use it as a context manager inside a task, and pass a checkpoint before the first `wait`.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._jobs = current_jobs()
        self._poll: Any = None
        self._runnable: Any = _RunnableTasks()
        self._runner: Any = None
        self._task: Any = trio.lowlevel.current_task()

    def __enter__(self) -> IdleWait:
        found = _find_runner()
        if found is not None and hasattr(select, "poll"):
            self._poll = select.poll()
            self._runner, trio_descriptor = found
            self._poll.register(self._descriptor, select.POLLIN)
            self._poll.register(trio_descriptor, select.POLLIN)
            self._runnable.tasks.update(self._runner.runq)
            trio.lowlevel.add_instrument(self._runnable)
        return self

    def __exit__(self, *_: object) -> None:
        if self._runner is not None:
            self._runner.instruments.remove_instrument(self._runnable)
            self._runner = None

    @trio.lowlevel.enable_ki_protection
    def wait(self) -> bool:
        """Return True when the descriptor is readable, or False when the caller must yield to trio."""
        runner, has_run_jobs = self._runner, False
        while runner is not None and not (
            self._runnable.tasks or runner.waiting_for_idle or self._task._cancel_status.effectively_cancelled
        ):
            now = runner.clock.current_time()
            timeout_seconds = min(runner.deadlines.next_deadline() - now, _LONGEST_WAIT_SECONDS)
            if timeout_seconds <= 0:
                if has_run_jobs:  # The deadline is a task's, or the jobs are so slow that they would starve the rest.
                    return False
                has_run_jobs = True
                self._run_due_jobs(now)
                continue
            # Instruments that time the loop's iterations must not count the sleep.
            hooks = runner.instruments.data
            for instrument in hooks.get("before_io_wait", ()):
                instrument.before_io_wait(timeout_seconds)
            ready = self._poll.poll(timeout_seconds * 1000)
            for instrument in hooks.get("after_io_wait", ()):
                instrument.after_io_wait(timeout_seconds)
            if ready:
                return len(ready) == 1 and ready[0][0] == self._descriptor
            has_run_jobs = False
        return False

    def _run_due_jobs(self, now: float) -> None:
        for job in self._jobs:
            if job.due_at <= now:
                job.run_for_task()
                if self._runnable.tasks:  # The job may have cancelled the task of another.
                    return


def _find_runner() -> tuple[Any, int] | None:
    """Return trio's runner and its epoll descriptor, or None if a task must not sleep in trio's place.

    A guest run shares its thread with another event loop, and a mock clock does not measure real time.
    """
    try:
        core: Any = vars(trio)["_core"]._run
        runner = core.GLOBAL_RUN_CONTEXT.runner
        if runner.is_guest or type(runner.clock) is not core.SystemClock:
            return None
        _ = runner.runq, runner.waiting_for_idle, runner.deadlines.next_deadline, runner.instruments.data
        _ = core.GLOBAL_RUN_CONTEXT.task._cancel_status.effectively_cancelled
        return runner, runner.io_manager._epoll.fileno()
    except (AttributeError, KeyError):
        return None
