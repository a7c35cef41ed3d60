"""One process of `tests.client.contention`. It imports little, because it is killed and restarted often."""

from __future__ import annotations

import json
import os
import random
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, suppress
from typing import Any

import dualmode

TTL_SECONDS = 3
#: The name of each queue -> how many holders it allows.
LIMITS = {"lock": 1, "election": 1, "semaphore": 3}
_WRITE_INTERVAL_SECONDS = 0.3
_WRITES_AFTER_LOSS = 2
#: How the workers of a process use their claim. In a pool, each step of a worker is a separate job of a thread pool.
_STYLES = ("shared object", "thread pool", "own object")

Sleep = Callable[[float], Awaitable[None]]
InThread = Callable[[Callable[[], Any]], Awaitable[Any]]


class Contender:
    """The workers of one process."""

    def __init__(self, client: Any, name: str, style: str, sleep: Sleep, in_thread: InThread, log: int) -> None:
        self._client = client
        self._name = name
        self._style = style
        self._sleep = sleep
        self._in_thread = in_thread
        self._log = log
        self._acquisitions = 0
        self._shared = self._create()
        self.worker_count = 1 if style == "own object" else 2

    async def work(self) -> None:
        while True:
            with suppress(dualmode.EtcdError):
                await self._hold_once(self._create() if self._style == "own object" else self._shared)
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
        result = await self._in_thread(step) if self._style == "thread pool" else step()
        return await result if isinstance(result, Awaitable) else result

    async def _hold_once(self, claim: Any) -> None:
        async with AsyncExitStack() as stack:
            if self._style == "thread pool":
                key = await self._step(lambda: claim.acquire() and claim.key)
                stack.push_async_callback(self._step, claim.release)
            else:
                key = (await stack.enter_async_context(claim)).key
            self._acquisitions += 1
            acquisitions = self._acquisitions
            # Most holds outlast a TTL, so that an unreported loss would show.
            until, stale_writes = time.monotonic() + random.uniform(0.5, 3) * TTL_SECONDS, 0
            while stale_writes < _WRITES_AFTER_LOSS and (now := time.monotonic()) < until:
                if await self._step(lambda: claim.is_held):
                    self._report("held", key, now)
                else:
                    stale_writes += 1
                await self._write(claim, key)
                await self._sleep(_WRITE_INTERVAL_SECONDS)
            if stale_writes and self.worker_count > 1 and not await self._step(lambda: claim.is_held):
                # The former holder stays until the other worker has the same object, and then writes once more.
                while self._acquisitions == acquisitions:
                    await self._sleep(0.05)
                await self._write(claim, key)
                self._report("overlapped", key)
            self._report("released", key)

    async def _write(self, claim: Any, key: bytes) -> None:
        """Attempt a fenced write that names the acquisition of its author."""
        put = dualmode.Put(f"writes/{self._name}", key)
        with suppress(dualmode.EtcdError):
            await self._step(lambda: self._client.transact(claim.condition, then=[put], timeout=1))


def main(number: int, endpoints: str, options: dict[str, Any], log: int) -> None:
    name, driver = list(LIMITS)[number % 3], (number + number // 3) % 3
    style = _STYLES[(number // 3 + number // 9) % 3]
    if (name, style) == ("semaphore", "thread pool"):
        style = "shared object"  # pool jobs may release each other's permits, so a write would have no known author
    is_pooled = style == "thread pool"
    if driver == 0:
        _on_threads(dualmode.Client(endpoints, **options), is_pooled, name, style, log)
        return
    client = (dualmode.Client if is_pooled else dualmode.AsyncClient)(endpoints, **options)
    if driver == 1:
        import asyncio

        async def on_asyncio(contender: Contender) -> None:
            await asyncio.gather(*(contender.work() for _ in range(contender.worker_count)))

        asyncio.run(on_asyncio(Contender(client, name, style, asyncio.sleep, asyncio.to_thread, log)))
    else:
        import trio

        async def on_trio(contender: Contender) -> None:
            async with trio.open_nursery() as nursery:
                for _ in range(contender.worker_count):
                    nursery.start_soon(contender.work)

        trio.run(on_trio, Contender(client, name, style, trio.sleep, trio.to_thread.run_sync, log))


def _on_threads(client: dualmode.Client, is_pooled: bool, name: str, style: str, log: int) -> None:
    from dualmode.client.core.link import finish

    pool, crashed = ThreadPoolExecutor(2), threading.Event()

    async def in_pool(step: Callable[[], Any]) -> Any:
        return pool.submit(step).result()

    def work() -> None:
        try:
            finish(contender.work())
        finally:
            crashed.set()

    inner = client._inner
    contender = Contender(client if is_pooled else inner, name, style, inner.cluster.link.pause, in_pool, log)
    for _ in range(contender.worker_count):
        threading.Thread(target=work, daemon=True).start()
    crashed.wait()


def _exit_with_parent() -> None:
    os.read(0, 1)
    os._exit(0)


if __name__ == "__main__":
    threading.Thread(target=_exit_with_parent, daemon=True).start()
    main(int(sys.argv[1]), sys.argv[2], json.loads(sys.argv[3]), os.open(sys.argv[4], os.O_WRONLY | os.O_APPEND))
