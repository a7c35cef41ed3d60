"""One step of incremental work runs per event-loop iteration, however many tasks have work."""

from __future__ import annotations

from collections import Counter

import trio
import trio.lowlevel
import trio.testing

from dualmode.rpc.step_scheduler import StepScheduler
from dualmode.runtime.fair_queue import Party
from tests.rpc.iterations import IterationCounter


async def test_one_step_runs_per_iteration_and_no_task_starves() -> None:
    """A step is one slice of a long job. Users alternate, so one with 1 connection finishes before one with 20."""
    scheduler, iterations, steps, done = StepScheduler(), IterationCounter(), Counter[int](), list[str]()
    trio.lowlevel.add_instrument(iterations)

    async def run_steps(party: Party, count: int) -> None:
        for _ in range(count):
            await scheduler.step(party)
            steps[iterations.number] += 1
        done.append(party.user)

    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            for connection in range(20):
                nursery.start_soon(run_steps, Party("greedy", str(connection)), 50)
            nursery.start_soon(run_steps, Party("modest", "1"), 50)
    assert set(steps.values()) == {1}
    assert done[0] == "modest"


async def test_a_task_cancelled_while_it_waits_for_a_step_does_not_block_later_steps() -> None:
    """`step` waits for the caller's turn to do one slice of a long job. The last call would hang if a turn leaked."""
    scheduler, party = StepScheduler(places=1), Party("", "")
    with trio.fail_after(20):
        for _ in range(3):
            async with trio.open_nursery() as nursery:
                for _ in range(3):
                    nursery.start_soon(scheduler.step, party)
                nursery.cancel_scope.cancel()
        await scheduler.step(party)


async def test_no_other_step_starts_while_the_before_step_callback_is_awaited() -> None:
    """`step` waits for the caller's turn to do one slice of a long job. A cancelled call must not block the next."""
    events: list[str] = []

    async def before_step() -> None:
        events.append("waits")
        await trio.lowlevel.checkpoint()
        events.append("resumes")

    scheduler = StepScheduler(before_step=before_step)

    async def run_steps(party: Party) -> None:
        for _ in range(3):
            await scheduler.step(party)
            events.append("step")

    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            for number in range(3):
                nursery.start_soon(run_steps, Party(str(number), ""))
        assert events == ["waits", "resumes", "step"] * 9
        with trio.CancelScope() as scope:
            scope.cancel()
            await scheduler.step(Party("", ""))
        await scheduler.step(Party("", ""))


async def test_concurrent_jobs_are_limited_and_cancelled_jobs_release_their_slots() -> None:
    """`place` holds one of 2 job slots. The last block takes both, and would hang if a slot had leaked."""
    scheduler, active, max_active = StepScheduler(places=2), 0, 0

    async def hold_place(number: int) -> None:
        nonlocal active, max_active
        async with scheduler.place(Party(str(number), "")):
            active += 1
            max_active = max(max_active, active)
            await trio.testing.wait_all_tasks_blocked()
            active -= 1

    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            for number in range(6):
                nursery.start_soon(hold_place, number)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(hold_place, 1)
            nursery.start_soon(hold_place, 2)
            nursery.start_soon(hold_place, 3)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        async with scheduler.place(Party("a", "")), scheduler.place(Party("b", "")):
            pass
    assert max_active == 2
