"""The choice between the event loop and the sync thread, and the reports of that thread."""

from __future__ import annotations

import contextlib
import itertools
import threading
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from dualmode.edge.flusher import Flusher
from dualmode.edge.polling import Polling
from dualmode.member.replica import disk_sync
from dualmode.member.replica.disk_sync import DiskSync


@contextlib.asynccontextmanager
async def running_disk(**options):
    with contextlib.closing(DiskSync(lambda _: None, Polling(Flusher()), **options)) as disk:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(disk.run)
            yield disk
            nursery.cancel_scope.cancel()


async def outcome_of(disk: DiskSync, sync) -> BaseException | None:
    outcomes = []
    disk.start_sync(sync, outcomes.append)
    while not outcomes:
        await disk.let_finish()
    return outcomes[0]


async def test_each_sync_reports_its_own_outcome() -> None:
    async with running_disk() as disk:
        assert isinstance(await outcome_of(disk, lambda: 1 / 0), ZeroDivisionError)
        assert await outcome_of(disk, lambda: None) is None


async def test_a_sync_is_reported_only_after_its_end_even_if_a_busy_poller_calls_early() -> None:
    has_begun, may_finish, outcomes = threading.Event(), threading.Event(), []
    async with running_disk() as disk:
        disk.start_sync(lambda: has_begun.set() or may_finish.wait(20), outcomes.append)
        has_begun.wait(20)
        disk._report_end()
        early = list(outcomes)
        may_finish.set()
        while not outcomes:
            await disk.let_finish()
    assert (early, outcomes) == ([], [None])


async def test_a_shutdown_waits_for_the_thread_without_blocking_the_event_loop(nursery: trio.Nursery) -> None:
    may_finish, results = threading.Event(), []

    async def finish_later() -> None:
        await trio.testing.wait_all_tasks_blocked()
        may_finish.set()

    async with running_disk() as disk:
        disk.start(lambda: results.append(may_finish.wait(20)), results.append)
        nursery.start_soon(finish_later)
    assert results == [True]


async def test_let_finish_waits_only_briefly_for_a_busy_sync_thread(autojump_clock: trio.testing.MockClock) -> None:
    """`let_finish` pauses other work during a disk sync, but for at most LET_FINISH_SECONDS."""
    may_finish = threading.Event()
    async with running_disk() as disk:
        await disk.let_finish()  # no sync is in progress
        disk.start(may_finish.wait, lambda failure: None)
        await disk.let_finish()
        may_finish.set()
        assert trio.current_time() == disk_sync.LET_FINISH_SECONDS


@pytest.mark.parametrize(("processor_wait_seconds", "is_quick"), [(0, False), (3600, True)])
def test_time_spent_waiting_for_a_cpu_does_not_count_as_disk_latency(
    processor_wait_seconds: int, is_quick: bool
) -> None:
    """Every sync exceeds the 1 ns threshold, so the disk counts as fast only if CPU waits explain the time."""
    waited_seconds = itertools.count(step=processor_wait_seconds)
    waits = SimpleNamespace(seconds=lambda: float(next(waited_seconds)), close=lambda: None)
    disk = DiskSync(lambda _: None, Polling(Flusher()), quick_seconds=1e-9, processor_waits=waits)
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
    async with running_disk(processor_waits=SimpleNamespace(seconds=lambda: 0.0, close=lambda: None)) as disk:
        while disk.is_quick:
            disk.sync_inline(lambda: sync_for(0.008))
        for _ in range(disk_sync.SYNCS_BETWEEN_PROBES):
            await outcome_of(disk, lambda: sync_for(sync_seconds))
    assert disk.is_quick == is_quick
