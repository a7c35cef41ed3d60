"""Periodic jobs behave alike whether their own task calls them or `IdleWait` does."""

import contextvars
import socket
import time
from collections.abc import AsyncIterator
from itertools import pairwise

import pytest
import trio
import trio.testing

from dualmode.edge.flusher import Flusher
from dualmode.edge.polling import Polling
from dualmode.runtime import periodic

INTERVAL_SECONDS = 0.002


@pytest.fixture
async def poller(nursery: trio.Nursery) -> AsyncIterator[list[trio.lowlevel.Task]]:
    """Run a poller whose socket is always readable, so that it never leaves a deadline to trio for being asleep."""
    polling, tasks = Polling(Flusher()), list[trio.lowlevel.Task]()
    local, remote = socket.socketpair()
    with local, remote:
        remote.send(b"x")
        polling.watch(local, lambda: None if tasks else tasks.append(trio.lowlevel.current_task()))
        nursery.start_soon(polling.run)
        yield tasks
        polling.forget(local)


@pytest.mark.parametrize(("is_aligned", "expected"), [(True, [1.0, 2.0, 5.0]), (False, [1.25, 2.25, 5.75])])
async def test_work_follows_the_interval_and_skips_missed_calls(
    autojump_clock: trio.testing.MockClock, is_aligned: bool, expected: list[float]
) -> None:
    times: list[float] = []

    def work() -> None:
        times.append(trio.current_time())
        if len(times) == 2:
            autojump_clock.jump(2.5)

    await trio.sleep(0.25)
    with trio.move_on_at(5.9):
        await periodic.every(1.0, work, is_aligned)
    assert times == expected
    assert not periodic.current_jobs()


async def test_until_returns_at_the_first_check_that_holds(autojump_clock: trio.testing.MockClock) -> None:
    await periodic.until(1.0, lambda: trio.current_time() > 2.5)
    assert trio.current_time() == 3.0


async def test_the_poller_calls_a_job_in_its_tasks_context_and_never_early(poller: list[trio.lowlevel.Task]) -> None:
    owner = contextvars.ContextVar("owner", default="poller")
    owner.set("job")
    calls: list[tuple[trio.lowlevel.Task, str, float]] = []

    with trio.CancelScope() as scope:

        def work() -> None:
            calls.append((trio.lowlevel.current_task(), owner.get(), trio.current_time()))
            if sum(task in poller for task, _, _ in calls) == 5:
                scope.cancel()

        await periodic.every(INTERVAL_SECONDS, work, is_aligned=False)
    assert {context for _, context, _ in calls} == {"job"}
    times = [at for _, _, at in calls]
    assert all(later >= earlier + INTERVAL_SECONDS for earlier, later in pairwise(times))


async def test_a_condition_that_holds_for_the_poller_is_not_checked_again(poller: list[trio.lowlevel.Task]) -> None:
    results: list[bool] = []

    def condition() -> bool:
        results.append(trio.lowlevel.current_task() in poller)
        return results[-1]

    await periodic.until(INTERVAL_SECONDS, condition)
    assert results.index(True) == len(results) - 1


async def test_an_error_in_the_pollers_call_is_raised_by_the_jobs_task(poller: list[trio.lowlevel.Task]) -> None:
    def work() -> None:
        if trio.lowlevel.current_task() in poller:
            raise OSError("disk")

    with pytest.raises(OSError, match="disk"):
        await periodic.every(INTERVAL_SECONDS, work)


async def test_a_job_is_not_called_after_another_has_cancelled_its_task(poller: list[trio.lowlevel.Task]) -> None:
    late_calls: list[bool] = []
    async with trio.open_nursery() as nursery:

        def work() -> None:
            if nursery.cancel_scope.cancel_called:
                late_calls.append(True)
            elif trio.lowlevel.current_task() in poller:
                nursery.cancel_scope.cancel()

        for _ in range(3):
            nursery.start_soon(periodic.every, INTERVAL_SECONDS, work)
    assert not late_calls


async def test_jobs_that_are_always_due_do_not_starve_other_tasks(
    poller: list[trio.lowlevel.Task], nursery: trio.Nursery
) -> None:
    for _ in range(2):
        nursery.start_soon(periodic.every, INTERVAL_SECONDS, lambda: time.sleep(2 * INTERVAL_SECONDS))
    await trio.sleep(20 * INTERVAL_SECONDS)
    await trio.to_thread.run_sync(int)
