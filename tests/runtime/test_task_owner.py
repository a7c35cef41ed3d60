"""Starting tasks while and after their nursery closes."""

from __future__ import annotations

import trio

from dualmode.runtime.task_owner import TaskOwner


async def test_starting_a_task_during_shutdown_returns_false() -> None:
    """`start` returns False unless the owner's nursery is running. Every task that it accepts does run."""
    owner, started, finished = TaskOwner(), 0, 0

    async def count() -> None:
        nonlocal finished
        finished += 1

    async def run_nursery() -> None:
        async with trio.open_nursery() as nursery:
            await nursery.start(owner.run, nursery)
            nursery.cancel_scope.cancel()

    assert not owner.start(count)
    async with trio.open_nursery() as outer:
        outer.start_soon(run_nursery)
        for _ in range(20):  # the nursery closes in one of these iterations
            started += owner.start(count)
            await trio.lowlevel.checkpoint()
    assert not owner.start(count)
    assert started == finished > 0
