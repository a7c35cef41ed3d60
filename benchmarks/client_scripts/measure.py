"""Measure a Python client library inside its own environment: `measure.py CLIENT HOST PORT`.

Prints one line of JSON with the sequential rate and the CPU microseconds per put, get and watch event. The watch
replays existing events under `history/`, starting at the key `bench/start`. There are enough of them to hide a server's
delay before the first one. The script imports dualmode only if CLIENT is a dualmode client.
"""

import asyncio
import json
import sys
import time

CALLS = 2000
EVENTS = 40_000


def timed(work, count=CALLS):
    """Run `work`, and return its operations per second and CPU microseconds per operation."""
    wall, cpu = time.perf_counter(), time.process_time()
    work()
    wall, cpu = time.perf_counter() - wall, time.process_time() - cpu
    return round(count / wall), round(cpu / count * 1e6, 1)


async def timed_async(work, count=CALLS):
    wall, cpu = time.perf_counter(), time.process_time()
    await work()
    wall, cpu = time.perf_counter() - wall, time.process_time() - cpu
    return round(count / wall), round(cpu / count * 1e6, 1)


def blocking(put, get, watch):
    """Measure a blocking client. `watch(prefix)` returns an event iterator and a function that cancels it."""

    def puts():
        for _ in range(CALLS):
            put("bench/a", "x" * 32)

    def gets():
        for _ in range(CALLS):
            get("bench/a")

    get("bench/a")
    found = {"put": timed(puts), "get": timed(gets)}
    events, cancel = watch("history/")

    def reads():
        for _, _event in zip(range(EVENTS), events, strict=False):
            pass

    found["watch"] = timed(reads, EVENTS)
    cancel()
    return found


def etcd3(host, port):
    import etcd3

    client = etcd3.client(host=host, port=port)
    start = client.get("bench/start")[1].mod_revision
    return blocking(client.put, client.get, lambda prefix: client.watch_prefix(prefix, start_revision=start))


def etcd3gw(host, port):
    import etcd3gw

    client = etcd3gw.client(host=host, port=port, api_path="/v3/")
    start = client.get("bench/start", metadata=True)[0][1]["mod_revision"]
    return blocking(client.put, client.get, lambda prefix: client.watch_prefix(prefix, start_revision=int(start)))


def dualmode_blocking(host, port):
    import dualmode

    client = dualmode.Client(f"{host}:{port}")
    start = client.get("bench/start").mod_revision

    def watch(prefix):
        events = client.watch(prefix, prefix=True, from_revision=start)
        return events, events.close

    return blocking(client.put, client.get, watch)


async def asynchronous(client, start, watch):
    async def puts():
        for _ in range(CALLS):
            await client.put(b"bench/a", b"x" * 32)

    async def gets():
        for _ in range(CALLS):
            await client.get(b"bench/a")

    await client.get(b"bench/a")
    found = {"put": await timed_async(puts), "get": await timed_async(gets)}
    events = await watch(b"history/", start)

    async def reads():
        seen = 0
        async for _event in events:
            seen += 1
            if seen == EVENTS:
                return

    found["watch"] = await timed_async(reads, EVENTS)
    return found


async def aetcd(host, port):
    import aetcd

    async with aetcd.Client(host=host, port=port) as client:
        start = (await client.get(b"bench/start")).mod_revision

        def watch(prefix, start):
            return client.watch_prefix(prefix, start_revision=start)

        return await asynchronous(client, start, watch)


async def dualmode_asyncio(host, port):
    import dualmode

    async with dualmode.AsyncClient(f"{host}:{port}") as client:
        start = (await client.get("bench/start")).mod_revision

        async def watch(prefix, start):
            # Wait for the server to confirm the watch, as the other clients do.
            return await client.watch(prefix, prefix=True, from_revision=start).__aenter__()

        return await asynchronous(client, start, watch)


if __name__ == "__main__":
    chosen, host, port = globals()[sys.argv[1]], sys.argv[2], int(sys.argv[3])
    result = chosen(host, port)
    print(json.dumps(asyncio.run(result) if asyncio.iscoroutine(result) else result))
