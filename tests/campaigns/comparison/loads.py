"""Steps that test a limit. Days name them explicitly; they are not drawn at random."""

from __future__ import annotations

import asyncio
import time
from statistics import median
from typing import Final

from tests.campaigns.comparison.activities import connected, meanwhile, under
from tests.campaigns.comparison.cold_stores import COLD_LOADS
from tests.campaigns.comparison.site import Site

_RECIPES: Final = ("Mutex", "Election", "STM", "RWMutex", "Queue", "PriorityQueue", "Barrier", "DoubleBarrier")


async def _leader_changes(site: Site) -> list[float | None]:
    return [await site.metric(member, "etcd_server_leader_changes_seen_total") for member in site.members]


async def flood(site: Site, load: str, connections: int, copies: int, size_bytes: int, excess: int = 0) -> None:
    """Start `copies` of a put, a get or a watch on each connection together, while a light client keeps reading.

    Meanwhile, `excess` further clients try to connect. They may be refused.
    """
    (bystander,) = await connected(site, site.reader, "grpcio", 1)
    key, clients, writer = site.prefix, await connected(site, site.reader, "go", connections), await site.writer("go")
    await writer.load(site.outcome, "put", key, 1, size_bytes)
    changes, created, latencies = await _leader_changes(site), asyncio.Semaphore(0), [0.0]

    async def write_when_watched() -> None:
        for _ in range(connections * copies):
            await created.acquire()
        await writer.load(site.outcome, "put", key, 1, size_bytes)

    async def read_lightly() -> None:
        with site.outcome.recording():
            while True:
                began = time.monotonic()
                await bystander.call("Range", key=b"/probe", serializable=True)
                latencies.append(time.monotonic() - began)
                await asyncio.sleep(0.1)

    async def try_to_connect() -> None:
        await (await site.reader("go")).call("Range", key=b"/probe")

    site.start_measuring()
    async with meanwhile([write_when_watched(), read_lightly(), *(try_to_connect() for _ in range(excess))]):
        await site.together(one.load(site.outcome, load, key, copies, size_bytes, created.release) for one in clients)
    site.outcome.check(await _leader_changes(site) == changes, "the leader changes")
    site.outcome.notes.append(f"slowest small read {max(latencies):.2f} s")


async def latency(site: Site, size_bytes: int, count: int = 30) -> None:
    """Note the median time of a put."""
    writer, seconds = await site.writer("go"), []
    for _ in range(count):
        began = time.monotonic()
        await writer.load(site.outcome, "put", site.prefix, 1, size_bytes)
        seconds.append(time.monotonic() - began)
    site.outcome.notes.append(f"median put {1000 * median(seconds):.1f} ms")


async def recipes(site: Site, count: int) -> None:
    """Use each recipe of etcd's Go client from `count` sessions together. None may fail or leave a key."""
    writer = await site.writer("go")
    await site.together(writer.load(site.outcome, name, site.prefix + name.encode(), count) for name in _RECIPES)
    left = (await writer.call("Range", **under(site.prefix))).kvs
    site.outcome.check(not left, "a recipe leaves a key", str([kv.key for kv in left]))


LOADS: Final = {function.__name__: function for function in (flood, latency, recipes)} | COLD_LOADS
