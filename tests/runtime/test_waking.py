"""Events that can be awaited repeatedly."""

import ast
import math
from pathlib import Path

import pytest
import trio
import trio.testing

import dualmode
from dualmode.runtime.waking import MovableDeadline, Signal, WakeUp, next_multiple


async def test_all_waiters_are_woken_each_time(nursery: trio.Nursery) -> None:
    signal, woken = Signal(), []

    async def wait_twice(name: str) -> None:
        for number in range(2):
            await signal.wait()
            woken.append((name, number))

    signal.set()  # no waiters yet, and later ones do not see it
    for name in "ab":
        nursery.start_soon(wait_twice, name)
    await trio.testing.wait_all_tasks_blocked()
    assert woken == []
    signal.set()
    signal.set()  # no waiter has run yet, so there is no second wake-up
    await trio.testing.wait_all_tasks_blocked()
    assert sorted(woken) == [("a", 0), ("b", 0)]
    signal.set()
    await trio.testing.wait_all_tasks_blocked()
    assert sorted(woken) == [("a", 0), ("a", 1), ("b", 0), ("b", 1)]


async def test_a_cancelled_waiter_is_removed() -> None:
    """`Signal.set` wakes only current waiters, so a `set` after the cancellation does not affect the next wait."""
    signal = Signal()
    with trio.move_on_after(0):
        await signal.wait()
    signal.set()
    with trio.move_on_after(0) as scope:
        await signal.wait()
    assert scope.cancelled_caught


async def test_a_wakeup_while_the_task_is_busy_is_not_lost() -> None:
    """`WakeUp` is a flag that `wait` consumes. Two `set` calls without a waiter satisfy exactly one later wait."""
    wake = WakeUp()
    wake.set()
    wake.set()
    with trio.fail_after(5):
        await wake.wait()
    with trio.move_on_after(0) as scope:
        await wake.wait()
    assert scope.cancelled_caught
    wake.set()  # the waiter was cancelled, so the next one is woken
    with trio.fail_after(5):
        await wake.wait()


async def test_a_waiting_task_is_woken_once(nursery: trio.Nursery) -> None:
    wake, woken = WakeUp(), []

    async def work() -> None:
        while True:
            await wake.wait()
            woken.append(len(woken))

    nursery.start_soon(work)
    await trio.testing.wait_all_tasks_blocked()
    for expected in ([0], [0, 1]):
        wake.set()
        wake.set()
        await trio.testing.wait_all_tasks_blocked()
        assert woken == expected
    wake.set()
    wake.clear()  # the task is about to check anyway
    nursery.cancel_scope.cancel()


@pytest.mark.slow
def test_no_module_resets_a_trio_event_by_replacing_it() -> None:
    """Replacing an event loses any wake-up in between, and strands its other waiters."""
    offenders = []
    for path in Path(dualmode.__file__).parent.rglob("*.py"):
        text = path.read_text()
        if path.name == "waking.py" or "trio.Event()" not in text:
            continue
        for function in ast.walk(ast.parse(text)):
            if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef) and function.name != "__init__":
                offenders += [
                    f"{path}:{node.lineno}"
                    for node in ast.walk(function)
                    if isinstance(node, ast.Assign | ast.AnnAssign)
                    and node.value is not None
                    and ast.unparse(node.value) == "trio.Event()"
                    and "self." in ast.unparse(node).partition("=")[0]
                ]
    assert offenders == [], "use dualmode.runtime.waking.WakeUp or Signal"


@pytest.mark.parametrize("deadlines", [(5,), (2, 5), (9, 5), (2, math.inf, 5)])
async def test_a_movable_deadline_wakes_its_waiter_once_at_the_most_recently_set_deadline(
    deadlines, nursery, autojump_clock
) -> None:
    movable, rang_at = MovableDeadline(), []

    async def listen() -> None:
        while True:
            await movable.wait()
            rang_at.append(trio.current_time())

    nursery.start_soon(listen)
    for deadline in deadlines:
        movable.set(deadline)
        await trio.sleep(0.5)
    await trio.sleep(20)
    assert rang_at == [5]


@pytest.mark.parametrize("interval_seconds", [0.1, 0.5, 5 / 3])
async def test_periodic_tasks_wake_together_once_per_interval(autojump_clock, interval_seconds: float) -> None:
    """The two tasks start at different times."""
    woken: dict[float, list[float]] = {0.01: [], 0.07: []}

    async def repeat(delay_seconds: float) -> None:
        await trio.sleep(delay_seconds)
        for _ in range(50):
            await trio.sleep_until(next_multiple(interval_seconds))
            woken[delay_seconds].append(trio.current_time())

    async with trio.open_nursery() as nursery:
        for delay_seconds in woken:
            nursery.start_soon(repeat, delay_seconds)
    assert woken[0.01] == woken[0.07] == pytest.approx([number * interval_seconds for number in range(1, 51)])
