"""One process of `tests.client.contention`. It imports little, because it is killed and restarted often."""

from __future__ import annotations

import json
import os
import random
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import nullcontext, suppress
from typing import Any

import dualmode

TTL_SECONDS = 3
#: The name of each queue -> how many holders it allows.
LIMITS = {"lock": 1, "election": 1, "semaphore": 3}
_WRITE_INTERVAL_SECONDS = 0.3
_WRITES_AFTER_LOSS = 2
_WORKERS = 2
#: How the workers of a process use their claim. With a pool or helpers, each step of a worker gets the handle and runs
#: as a separate pool job, or in a new task or thread.
_STYLES = ("thread pool", "shared object", "helpers")

Sleep = Callable[[float], Awaitable[None]]
Elsewhere = Callable[[Callable[[], Any]], Awaitable[Any]]


class Contender:
    """The workers of one process."""

    def __init__(self, client: Any, name: str, style: str, sleep: Sleep, elsewhere: Elsewhere, log: int) -> None:
        self._client = client
        self._name = name
        self._style = style
        self._sleep = sleep
        self._elsewhere = elsewhere
        self._log = log
        self._acquisitions = self._overlapping = 0
        self._claim = self._create()
        #: A released handle, which is used again while a successor holds the claim.
        self._previous: Any = None

    async def work(self) -> None:
        while True:
            with suppress(dualmode.EtcdError):
                await self._hold_once()
            await self._sleep(0.1)

    def _create(self) -> Any:
        name = self._name
        arguments = {"lock": (), "election": (str(os.getpid()),), "semaphore": (LIMITS[name],)}[name]
        create = getattr(self._client, "campaign" if name == "election" else name)
        claim = create(name, *arguments, ttl=TTL_SECONDS, on_lost=lambda: self._report("lost", claim.key))
        return claim

    def _report(self, action: str, key: bytes, timestamp: float | None = None) -> None:
        if key:
            os.write(self._log, f"{action} {key.decode()} {os.getpid()} {timestamp or time.monotonic()}\n".encode())

    async def _step(self, step: Callable[[], Any]) -> Any:
        return await (_call(step) if self._style == "shared object" else self._elsewhere(step))

    async def _hold_once(self) -> None:
        if self._style == "shared object":
            async with self._claim as held:
                await self._use(self._claim)
        else:
            held = await self._step(self._claim.hold)
            try:
                await self._use(held)
            finally:
                await self._step(held.release)
        self._previous = held
        self._report("kept" if await self._step(lambda: self._client.get(held.key)) else "freed", held.key)

    async def _use(self, held: Any) -> None:
        key = held.key
        self._acquisitions += 1
        acquisitions = self._acquisitions
        if (previous := self._previous) is not None:
            await self._write(previous, previous.key)
            await self._step(previous.release)
        # Most holds outlast a TTL, so that an unreported loss would show.
        until, stale_writes = time.monotonic() + random.uniform(0.5, 3) * TTL_SECONDS, 0
        while stale_writes < _WRITES_AFTER_LOSS and (now := time.monotonic()) < until:
            if await self._step(lambda: held.is_held):
                self._report("held", key, now)
            else:
                stale_writes += 1
            await self._write(held, key)
            await self._sleep(_WRITE_INTERVAL_SECONDS)
        if stale_writes and self._overlapping < _WORKERS - 1:
            # The former holder stays until the other worker has the same object, and then writes and releases.
            self._overlapping += 1
            while self._acquisitions == acquisitions:
                await self._sleep(0.05)
            self._overlapping -= 1
            await self._write(held, key)
            self._report("overlapped", key)
        self._report("released", key)

    async def _write(self, held: Any, key: bytes) -> None:
        """Attempt a fenced write that names the acquisition of its author."""
        put = dualmode.Put(f"writes/{self._name}", key)
        with suppress(dualmode.EtcdError):
            await self._step(lambda: self._client.transact(held.condition, then=[put], timeout=1))


async def _call(step: Callable[[], Any]) -> Any:
    result = step()
    return await result if isinstance(result, Awaitable) else result


def main(number: int, endpoints: str, options: dict[str, Any], log: int) -> None:
    name, driver = list(LIMITS)[number % 3], (number + number // 3) % 3
    style = _STYLES[(number // 3 + number // 9) % 3]
    is_pooled = style == "thread pool"
    if driver == 0:
        _on_threads(dualmode.Client(endpoints, **options), is_pooled, name, style, log)
        return
    client = (dualmode.Client if is_pooled else dualmode.AsyncClient)(endpoints, **options)
    if driver == 1:
        import asyncio

        async def on_asyncio(contender: Contender) -> None:
            await asyncio.gather(*(contender.work() for _ in range(_WORKERS)))

        elsewhere = asyncio.to_thread if is_pooled else lambda step: asyncio.create_task(_call(step))
        asyncio.run(on_asyncio(Contender(client, name, style, asyncio.sleep, elsewhere, log)))
    else:
        import trio

        async def on_trio(contender: Contender) -> None:
            async with trio.open_nursery() as nursery:
                for _ in range(_WORKERS):
                    nursery.start_soon(contender.work)

        async def in_task(step: Callable[[], Any]) -> Any:
            result: Future[Any] = Future()

            async def run() -> None:
                try:
                    result.set_result(await _call(step))
                except dualmode.EtcdError as error:
                    result.set_exception(error)

            async with trio.open_nursery() as nursery:
                nursery.start_soon(run)
            return result.result()

        elsewhere = trio.to_thread.run_sync if is_pooled else in_task
        trio.run(on_trio, Contender(client, name, style, trio.sleep, elsewhere, log))


def _on_threads(client: dualmode.Client, is_pooled: bool, name: str, style: str, log: int) -> None:
    from dualmode.client.core.link import finish

    pool, crashed = ThreadPoolExecutor(2), threading.Event()

    async def in_pool(step: Callable[[], Any]) -> Any:
        with nullcontext(pool) if is_pooled else ThreadPoolExecutor(1) as threads:
            return threads.submit(step).result()

    def work() -> None:
        try:
            finish(contender.work())
        finally:
            crashed.set()

    inner = client._inner
    contender = Contender(
        inner if style == "shared object" else client, name, style, inner.cluster.link.pause, in_pool, log
    )
    for _ in range(_WORKERS):
        threading.Thread(target=work, daemon=True).start()
    crashed.wait()


def _exit_with_parent() -> None:
    os.read(0, 1)
    os._exit(0)


if __name__ == "__main__":
    threading.Thread(target=_exit_with_parent, daemon=True).start()
    main(int(sys.argv[1]), sys.argv[2], json.loads(sys.argv[3]), os.open(sys.argv[4], os.O_WRONLY | os.O_APPEND))
