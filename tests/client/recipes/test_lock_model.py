"""A seeded model of workers that share one lock object while it is acquired, lost, cancelled and released.

DUALMODE_LOCK_SEEDS sets the number of seeds.
"""

from __future__ import annotations

import asyncio
import os
import random
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any

import pytest
import trio

import dualmode
from dualmode.client.core.link import finish
from tests.client.programs import OpenClient, blocking, on_every_driver, run_concurrently
from tests.harness.waiting import sleep, until
from tests.tiers import full_except

SEEDS = int(os.environ.get("DUALMODE_LOCK_SEEDS", "3"))
STEPS = 30
POLL_SECONDS = 0.001
#: Kind -> how many workers it admits.
LIMITS = {"lock": 1, "election": 1, "semaphore": 2, "reader": 4, "writer": 1}

Step = Callable[[], Awaitable[Any]]
eventually = partial(until, interval_seconds=POLL_SECONDS)


class Worker:
    """A thread or task that runs the model's steps. A pooled one passes a handle between pool jobs or tasks."""

    def __init__(self, style: str, pool: ThreadPoolExecutor | None) -> None:
        self.style = style
        self.state = "idle"
        self.key = b""
        #: What the worker observes and releases: its handle, or the shared object.
        self.subject: Any = None
        self._pool = pool
        self._steps: deque[tuple[Step, Future[Any]] | None] = deque()

    def start(self, step: Step) -> Future[Any]:
        self._steps.append((step, result := Future()))
        return result

    async def do(self, step: Step) -> Any:
        result = self.start(step)
        await eventually(result.done)
        return result.result()

    def stop(self) -> None:
        self._steps.append(None)

    async def serve(self) -> None:
        while True:
            while not self._steps:
                await sleep(POLL_SECONDS)
            if (item := self._steps.popleft()) is None:
                return
            if self.style != "pooled":
                await self._run(*item)
            elif self._pool is None:
                await run_concurrently(partial(self._run, *item))
            else:
                self._pool.submit(finish, self._run(*item)).result()

    async def _run(self, step: Step, result: Future[Any]) -> None:
        try:
            result.set_result(await step())
        except Exception as error:
            result.set_exception(error)


class Model:
    """What each worker has done, and what it may therefore observe."""

    def __init__(self, client: Any, kind: str, rng: random.Random, workers: list[Worker]) -> None:
        self._client = client
        self._rng = rng
        self._workers = workers
        self._limit = LIMITS[kind]
        self._name = f"model-{os.urandom(4).hex()}"
        options = {"ttl": 600, "timeout": 60, "on_lost": self._on_lost}
        self._lock = {
            "lock": client.lock(self._name, **options),
            "election": client.campaign(self._name, "me", **options),
            "semaphore": client.semaphore(self._name, self._limit, **options),
            "reader": client.read_write_lock(self._name, **options).read(),
            "writer": client.read_write_lock(self._name, **options).write(),
        }[kind]
        self._waiter: tuple[Worker, Future[Any]] | None = None
        #: The keys that were in the queue when the waiter arrived.
        self._taken_keys: set[bytes] = set()
        self._callback_action = ""
        self._callbacks: list[tuple[bytes, bool, bool]] = []
        self.trace: list[str] = []

    async def run(self) -> None:
        for _ in range(STEPS):
            worker = self._rng.choice(self._workers)
            choices = {
                "idle": (self._acquire, self._acquire, self._cancel, self._release_again),
                "waiting": (self._check,),
                "holding": (self._release, self._lose),
                "lost": (self._release, self._check, self._check),
            }[worker.state]
            action = self._rng.choice(choices)
            self.trace.append(f"{action.__name__} {self._workers.index(worker)} ({worker.style}, {worker.state})")
            await action(worker)
            await self._admit_waiter()
            for other in self._workers:
                await self._check(other)
        while self._in("holding", "lost", "waiting"):
            for worker in self._in("holding", "lost"):
                await self._release(worker)
            await self._admit_waiter()
        assert await self._keys() == []

    def _in(self, *states: str) -> list[Worker]:
        return [worker for worker in self._workers if worker.state in states]

    async def _keys(self) -> list[bytes]:
        return [kv.key for kv in await self._client.get_prefix(self._name, sort_by="create_revision")]

    async def _observe(self, subject: Any) -> tuple[bytes, bool, bool]:
        return subject.key, subject.is_held, bool(await self._client.transact(subject.condition))

    async def _on_lost(self) -> None:
        observed = await self._observe(self._lock)
        if "release" in self._callback_action:
            await self._lock.release()
        if "borrow" in self._callback_action and await self._lock.acquire(blocking=False):
            await self._lock.release()
        self._callbacks.append(observed)

    async def _acquire(self, worker: Worker) -> None:
        async def take() -> bytes:
            if worker.style == "pooled":
                worker.subject = await self._lock.hold()
            else:
                worker.subject = self._lock
                await (self._lock.__aenter__() if worker.style == "block" else self._lock.take(60))
            return worker.subject.key

        if self._waiter is None:
            self._taken_keys = set(await self._keys())
            worker.state, self._waiter = "waiting", (worker, worker.start(take))

    async def _admit_waiter(self) -> None:
        """Wait for the waiter to acquire, unless earlier keys still fill the limit."""
        if self._waiter is not None and len(self._taken_keys.intersection(await self._keys())) < self._limit:
            (worker, result), self._waiter = self._waiter, None
            await eventually(result.done)
            worker.state, worker.key = "holding", result.result()
        assert len(self._in("holding")) <= min(self._limit, len(await self._keys()))

    async def _cancel(self, worker: Worker) -> None:
        seconds = self._rng.choice((0.0005, 0.002, 0.02))

        async def wait() -> None:
            if trio.lowlevel.in_trio_run():
                with trio.move_on_after(seconds):
                    await self._lock.take()
            elif asyncio._get_running_loop() is not None:
                with suppress(TimeoutError):
                    async with asyncio.timeout(seconds):
                        await self._lock.take()
            else:
                assert not await self._lock.acquire(timeout=seconds)

        async def has_left() -> bool:
            return await self._keys() == keys

        if self._waiter is None and len(keys := await self._keys()) == self._limit:
            await worker.do(wait)
            await eventually(has_left)

    async def _release(self, worker: Worker) -> None:
        await worker.do(partial(self._lock.__aexit__, None) if worker.style == "block" else worker.subject.release)
        worker.state = "idle"

    async def _release_again(self, worker: Worker) -> None:
        if worker.style == "pooled" and worker.subject is not None:
            await worker.do(worker.subject.release)

    async def _lose(self, worker: Worker) -> None:
        self._callback_action = self._rng.choice(("", "release", "borrow", "release and borrow"))
        revokes = self._rng.random() < 0.5
        kv = await self._client.get(worker.key)
        await (self._client.revoke_lease(kv.lease) if revokes else self._client.delete(kv.key))
        await eventually(lambda: self._callbacks)
        assert self._callbacks.pop() == (worker.key, False, False)
        worker.state = "lost"

    async def _check(self, worker: Worker) -> None:
        if worker.state in ("holding", "lost"):
            is_held = worker.state == "holding"
            assert await worker.do(partial(self._observe, worker.subject)) == (worker.key, is_held, is_held)


@pytest.mark.slow
@on_every_driver
@pytest.mark.parametrize("kind", full_except(LIMITS, "lock", "semaphore"))
def test_each_worker_sees_only_its_own_acquisition(run, kind: str, shared_member: dualmode.Member) -> None:
    """Four workers randomly acquire, lose, cancel and release one lock object, and `Model` checks every step."""

    async def program(seed: int, open_client: OpenClient) -> None:
        rng = random.Random(f"{seed} {kind} {run.__name__}")
        styles = (("block", "call"), ("pooled",), ("block", "call", "pooled"))[seed % 3]
        with ThreadPoolExecutor(2) as pool:
            workers = [Worker(rng.choice(styles), pool if run is blocking else None) for _ in range(4)]
            async with open_client(shared_member.url) as client:
                model = Model(client, kind, rng, workers)

                async def run_model() -> None:
                    try:
                        await model.run()
                    except BaseException as error:
                        error.add_note("\n".join([f"seed {seed}", *model.trace]))
                        await client.aclose()
                        raise
                    finally:
                        for worker in workers:
                            worker.stop()

                if run is blocking:
                    for worker in workers:
                        threading.Thread(target=finish, args=(worker.serve(),), daemon=True).start()
                    await run_model()
                else:
                    await run_concurrently(run_model, *(worker.serve for worker in workers))

    for seed in range(SEEDS):
        run(partial(program, seed))
