"""Workers contend for a lock while real members fail. The simulation runs neither asyncio nor the blocking client."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any

import pytest

import dualmode
from tests.client.programs import OpenClient, blocking, on_asyncio, on_trio, run_concurrently
from tests.harness.waiting import eventually

#: Long enough for a lease to outlast an election, and short enough to wait for one whose revocation has failed.
TTL_SECONDS = 5
#: Several calls in a row may time out at a failed member, after 10 s each, and each election extends the leases.
RECOVERY_SECONDS = 120


async def count_under_lock(endpoints: list[str], done: list[int], stop: threading.Event, connect: OpenClient) -> None:
    """Let two workers share a lock object. Each passes its handle to new tasks or threads, which use and release it."""

    async def increment(held: Any, previous: Any) -> None:
        if previous is not None:
            assert not await client.transact(previous.condition), "a released handle passes for a holder"
            await previous.release()
        value = int((await client.get("counter")).value) + 1
        if await client.transact(held.condition, then=[dualmode.Put("counter", str(value))]):
            done.append(value)

    async def attempt(step: Any, *arguments: Any) -> None:
        with suppress(dualmode.EtcdError):
            await step(*arguments)

    async def work() -> None:
        previous = None
        while not stop.is_set():
            with suppress(dualmode.EtcdError):
                if (held := await lock.hold()) is not None:
                    await run_concurrently(partial(attempt, increment, held, previous))
                    await run_concurrently(partial(attempt, held.release))
                    previous = held if await client.get(held.key) is None else None

    async with connect(*endpoints) as client:
        lock = client.lock("lock", ttl=TTL_SECONDS, timeout=TTL_SECONDS)
        await run_concurrently(work, work)


@pytest.mark.full
def test_workers_on_every_driver_exclude_each_other_while_members_fail() -> None:
    """Holders increment a counter, so an overlap would leave its value behind its version."""
    stop, done = threading.Event(), {driver: [] for driver in (blocking, on_asyncio, on_trio)}
    with dualmode.Cluster() as cluster, cluster.client(timeout=60) as client, ThreadPoolExecutor(len(done)) as pool:
        client.put("counter", "1")
        runs = [pool.submit(run, partial(count_under_lock, cluster.endpoints, done[run], stop)) for run in done]

        def wait_for_every_driver() -> None:
            before = {run: len(values) for run, values in done.items()}
            eventually(
                lambda: any(run.done() for run in runs) or all(len(done[run]) > before[run] + 3 for run in done),
                "every driver holds the lock",
                RECOVERY_SECONDS,
            )

        try:
            for fault in (dualmode.Member.kill, cluster.isolate):
                wait_for_every_driver()
                client.delete_prefix("lock/")
                wait_for_every_driver()
                fault(leader := cluster.leader)
                wait_for_every_driver()
                cluster.heal()
                leader.start()
        finally:
            stop.set()
        for run in runs:
            run.result()
        counter = client.get("counter")
        assert int(counter.value) == counter.version
        eventually(lambda: client.count("lock/") == 0, "the queue is empty", RECOVERY_SECONDS)
