"""One process of `tests.client.contention`. It imports little, because it is killed and restarted often."""

from __future__ import annotations

import json
import os
import random
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import dualmode

TTL_SECONDS = 3
#: The name of each queue -> how many holders it allows.
LIMITS = {"lock": 1, "election": 1, "semaphore": 3}
_WRITE_INTERVAL_SECONDS = 0.3
_WRITES_AFTER_LOSS = 2


async def contend(client: Any, name: str, sleep: Callable[[float], Awaitable[None]], log: int) -> None:
    while True:
        with suppress(dualmode.EtcdError):
            await hold_once(client, name, sleep, log)
        await sleep(0.1)


async def hold_once(client: Any, name: str, sleep: Callable[[float], Awaitable[None]], log: int) -> None:
    def report(what: str, at: float) -> None:
        if claim.key:
            os.write(log, f"{what} {claim.key.decode()} {os.getpid()} {at}\n".encode())

    arguments = {"lock": (), "election": (str(os.getpid()),), "semaphore": (LIMITS[name],)}[name]
    create = getattr(client, "campaign" if name == "election" else name)
    claim = create(name, *arguments, ttl=TTL_SECONDS, on_lost=lambda: report("lost", time.monotonic()))
    async with claim:
        # Most holds outlast a TTL, so that an unreported loss would show.
        until, stale_writes = time.monotonic() + random.uniform(0.5, 3) * TTL_SECONDS, 0
        while stale_writes < _WRITES_AFTER_LOSS and (now := time.monotonic()) < until:
            if claim.is_held:
                report("held", now)
            else:
                stale_writes += 1
            with suppress(dualmode.EtcdError):
                await client.transact(claim.condition, then=[dualmode.Put(f"writes/{name}", claim.key)], timeout=1)
            await sleep(_WRITE_INTERVAL_SECONDS)
        report("released", time.monotonic())


def main(number: int, endpoints: str, options: dict[str, Any], log: int) -> None:
    name, driver = list(LIMITS)[number % 3], (number + number // 3) % 3
    if driver == 0:
        from dualmode.client.core.link import finish
        from dualmode.client.drivers.blocking import BlockingLink

        link = BlockingLink()
        finish(contend(dualmode.AsyncClient(endpoints, link=link, **options), name, link.pause, log))
    elif driver == 1:
        import asyncio

        asyncio.run(contend(dualmode.AsyncClient(endpoints, **options), name, asyncio.sleep, log))
    else:
        import trio

        trio.run(contend, dualmode.AsyncClient(endpoints, **options), name, trio.sleep, log)


def _exit_with_parent() -> None:
    os.read(0, 1)
    os._exit(0)


if __name__ == "__main__":
    threading.Thread(target=_exit_with_parent, daemon=True).start()
    main(int(sys.argv[1]), sys.argv[2], json.loads(sys.argv[3]), os.open(sys.argv[4], os.O_WRONLY | os.O_APPEND))
