"""Incremental work lets the sync thread finish."""

from __future__ import annotations

import itertools
import threading
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from dualmode.member.replica import disk_sync
from dualmode.member.replica.disk_sync import DiskSync


async def test_let_finish_waits_for_the_sync_thread() -> None:
    """Long-running work on the event loop calls `let_finish` between its steps, so that a disk sync can complete."""
    sync, may_finish, order = DiskSync(lambda _: None), threading.Event(), list[str]()

    async def work() -> None:
        await sync.run(may_finish.wait)
        order.append("thread")

    async def let_finish() -> None:
        while not order:
            await sync.let_finish()
        order.append("others")

    with trio.fail_after(20):
        await sync.let_finish()  # no sync is in progress
        async with trio.open_nursery() as nursery:
            nursery.start_soon(work)
            await trio.testing.wait_all_tasks_blocked()
            nursery.start_soon(let_finish)
            await trio.testing.wait_all_tasks_blocked()
            may_finish.set()
    sync.close()
    assert order == ["thread", "others"]


async def test_let_finish_waits_only_briefly_for_a_busy_sync_thread(autojump_clock: trio.testing.MockClock) -> None:
    """`let_finish` pauses other work during a disk sync, but for at most LET_FINISH_SECONDS."""
    sync = DiskSync(lambda _: None)
    sync._is_busy = True
    began = trio.current_time()
    await sync.let_finish()
    assert trio.current_time() - began == disk_sync.LET_FINISH_SECONDS
    sync.close()


@pytest.mark.parametrize(("processor_wait_seconds", "is_quick"), [(0, False), (3600, True)])
def test_time_spent_waiting_for_a_cpu_does_not_count_as_disk_latency(
    processor_wait_seconds: int, is_quick: bool
) -> None:
    """Every sync exceeds the 1 ns threshold, so the disk counts as fast only if CPU waits explain the time."""
    waited_seconds = itertools.count(step=processor_wait_seconds)
    waits = SimpleNamespace(seconds=lambda: float(next(waited_seconds)), close=lambda: None)
    disk = DiskSync(lambda _: None, quick_seconds=1e-9, processor_waits=waits)
    for _ in range(3):
        disk.sync_inline(lambda: None)
    disk.close()
    assert disk.is_quick == is_quick


@pytest.mark.parametrize(("sync_seconds", "is_quick"), [(0.0, True), (0.008, False)])
async def test_syncs_return_to_the_event_loop_only_once_they_are_fast_in_the_sync_thread(
    monkeypatch, sync_seconds, is_quick
):
    """Syncs run on the event loop while the disk `is_quick`. Syncs of 8 ms first move them to a thread."""
    now = 1.0

    def sync_for(seconds):
        nonlocal now
        now += seconds

    monkeypatch.setattr("time.perf_counter", lambda: now)
    disk = DiskSync(lambda _: None, processor_waits=SimpleNamespace(seconds=lambda: 0.0, close=lambda: None))
    while disk.is_quick:
        disk.sync_inline(lambda: sync_for(0.008))
    for _ in range(disk_sync.SYNCS_BETWEEN_PROBES):
        await disk.sync(lambda: sync_for(sync_seconds))
    disk.close()
    assert disk.is_quick == is_quick
