"""One process of the benchmark in `contention.py`. It uses only the public API, so that any release can run it.

It takes a URL, a scenario, the index of its first contender, its number of contenders and the total. It prints a line
when it is ready. Three lines of input then start the contenders, begin the measurement and print its results as JSON.
"""

from __future__ import annotations

import asyncio
import json
import random
import sys
import time
from contextlib import nullcontext

import dualmode


class Contender:
    """The operations of one task. Each method with the name of a scenario is one operation."""

    def __init__(self, etcd: dualmode.AsyncClient, index: int, total: int) -> None:
        self.etcd, self.index, self.total = etcd, index, total
        self.group = None

    async def transaction(self) -> None:
        """Increment one shared key."""

        async def increment(stm: dualmode.AsyncSTM) -> None:
            found = await stm.get("n")
            stm.put("n", str(int(found.text) + 1 if found else 1))

        await self.etcd.run_transaction(increment)

    async def transfer(self) -> None:
        """Increment two of 20 keys, with 5 ms of other work."""
        keys = random.sample("abcdefghijklmnopqrst", 2)

        async def increment(stm: dualmode.AsyncSTM) -> None:
            for key in keys:
                found = await stm.get(key)
                stm.put(key, str(int(found.text) + 1 if found else 1))
            await asyncio.sleep(0.005)

        await self.etcd.run_transaction(increment)

    async def readers(self) -> None:
        """Copy a shared key, which changes twice per second, to a key of one's own."""

        async def copy(stm: dualmode.AsyncSTM) -> None:
            found = await stm.get("prices")
            stm.put(f"orders/{self.index}", found.value if found else b"")

        await self.etcd.run_transaction(copy)

    async def counter(self) -> None:
        await self.etcd.counter("n").add()

    async def lock(self) -> None:
        async with self.etcd.lock("lock", ttl=60):
            pass

    async def election(self) -> None:
        async with self.etcd.campaign("election", "value", ttl=60):
            pass

    async def semaphore(self) -> None:
        async with self.etcd.semaphore("semaphore", 2, ttl=60):
            pass

    async def read_write_lock(self) -> None:
        """Take the lock. Every third contender is a writer."""
        lock = self.etcd.read_write_lock("schema", ttl=60)
        async with lock.read() if self.index % 3 else lock.write():
            pass

    async def idle_queue(self) -> None:
        """Take an item and put its successor, so that the queue has one item and all other workers wait."""
        queue = self.etcd.queue("jobs", ttl=60)
        await (await queue.take()).finish()
        await queue.put("job")

    #: The same with an item for every worker.
    busy_queue = idle_queue

    async def enter_barrier(self) -> None:
        self.group = await self.etcd.barrier("phases", self.total, ttl=60).__aenter__()

    async def barrier(self) -> None:
        await self.group.wait()


async def _change_prices(etcd: dualmode.AsyncClient) -> None:
    while True:
        await asyncio.sleep(0.5)
        await etcd.put("prices", "1")


async def main(url: str, scenario: str, first: int, count: int, total: int) -> None:
    """Run the contenders, and measure them from the second line of input to the third."""
    requests, timeouts, done, began_at, slowest = [0], [0], [0] * count, [0.0] * count, [0.0]

    def trace(call: dualmode.Call) -> nullcontext[None]:
        requests[0] += 1
        return nullcontext()

    async def contend(number: int) -> None:
        operation = getattr(contenders[number], scenario)
        while True:
            began_at[number] = time.monotonic()
            try:
                await operation()
                done[number] += 1
            except (TimeoutError, dualmode.EtcdError):
                timeouts[0] += 1
            slowest[0] = max(slowest[0], time.monotonic() - began_at[number])

    etcd = dualmode.AsyncClient(url, trace=trace)
    if scenario in ("counter", "idle_queue", "busy_queue", "barrier") and not hasattr(etcd, "queue"):
        print("missing", flush=True)
        return
    for _ in range({"idle_queue": not first, "busy_queue": 2 * count}.get(scenario, 0)):
        await etcd.queue("jobs").put("job")
    contenders = [Contender(etcd, first + number, total) for number in range(count)]
    if scenario == "barrier":
        await asyncio.gather(*(one.enter_barrier() for one in contenders))
    print("ready", flush=True)
    await asyncio.to_thread(sys.stdin.readline)
    tasks = [asyncio.create_task(contend(number)) for number in range(count)]
    if scenario == "readers" and not first:
        tasks.append(asyncio.create_task(_change_prices(etcd)))
    await asyncio.to_thread(sys.stdin.readline)
    requests[0], done[:], cpu_seconds = 0, [0] * count, time.process_time()
    await asyncio.to_thread(sys.stdin.readline)
    result = {"requests": requests[0], "done": done, "failed": timeouts[0], "cpu": time.process_time() - cpu_seconds}
    print(json.dumps(result | {"slowest": max(slowest[0], time.monotonic() - min(began_at))}), flush=True)
    await asyncio.to_thread(sys.stdin.readline)  # The others may still be measuring.


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], *map(int, sys.argv[3:6])))
