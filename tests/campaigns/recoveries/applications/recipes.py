"""A program for each Python recipe, written as the manual says. `running.py` repeats each of them."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import count

import dualmode
from tests.campaigns.recoveries.applications.holders import Holder
from tests.campaigns.recoveries.applications.running import POLL_SECONDS, TTL_SECONDS

#: So many that some workers of a queue sleep behind others.
_WORKERS = 6
_DATA = "app/data/"
_NUMBERS = count()


#: The applications of which a sequence runs some. `keys` are writers, mirrors, watches and serializable reads.
RECIPES = ("lock", "election", "semaphore", "shared", "lead", "barrier", "registration", "queue", "keys")


def start_recipe(applications, name, route, client):
    """Start one client's programs of an application. Those of the other route contend with them."""
    start, key, options = applications.start, f"app/{name}", {"ttl": TTL_SECONDS}
    match name:
        case "lock":
            start(name, route, _hold, applications, client, client.lock(key, **options))
        case "election":
            start(name, route, _hold, applications, client, client.campaign(key, route, **options))
            start("observer", route, _observe, client)
        case "semaphore":
            for number in (1, 2):
                start(name, f"{route} {number}", _hold, applications, client, client.semaphore(key, 2, **options), 2)
        case "shared":
            both = client.read_write_lock(key, **options)
            start(name, f"{route} reader", _hold, applications, client, both.read(), 1, True)
            start(name, f"{route} writer", _hold, applications, client, both.write())
        case "lead":
            start(name, route, _lead, applications, client)
        case "barrier":
            start(name, route, _meet, client)
        case "registration":
            start(f"{name}/{route}", route, _register, client)
        case "queue":
            start(f"{name}/{route}", route, _produce, client)
            for _ in range(_WORKERS):
                start(f"{name}/{route}", route, _work, applications, client, is_awaited=False)
        case "keys":
            start("writer", route, _write, client)
            start("mirror", route, _mirror, client)
            start("watch", route, _watch, client)
            start("serializable read", route, _read_serializably, client)


async def _agree(application, progress, seen, actual):
    """Keep comparing what a program has derived from the store with the store."""
    while True:
        with suppress(dualmode.EtcdError):  # An outage must not make the program start afresh.
            if await actual() == seen():
                progress()
        await application.dwell()


async def _hold(application, progress, applications, client, claim, limit=1, is_reader=False):
    async with await claim.hold() as held:
        condition = held.condition
        with applications.holders.holding(
            application.name, Holder(held.revision, lambda: held.is_held, is_reader), limit
        ):
            progress()
            await application.dwell()
    result = await client.transact(condition)
    if not result.succeeded:  # In an outage, the key outlasts the block.
        applications.former_conditions.append((application.name, result.revision, condition))


async def _lead(application, progress, applications, client):
    async def work(held):
        with applications.holders.holding(application.name, Holder(held.revision, lambda: held.is_held)):
            progress()
            await application.dwell()

    async with client.lead(application.key, "", work, ttl=TTL_SECONDS) as loop:
        await loop.wait()
    raise AssertionError("the leader loop has ended")


async def _observe(application, progress, client):
    latest = None

    async def follow():
        nonlocal latest
        async for leader in client.observe("app/election", vacancies=True):
            latest = leader or None

    await _beside(follow(), _agree(application, progress, lambda: latest, lambda: client.leader("app/election")))


async def _meet(application, progress, client):
    async with client.barrier(application.key, 2, ttl=TTL_SECONDS) as barrier:
        for _ in range(3):
            await barrier.wait()
            progress()
            await application.dwell()


async def _register(application, progress, client):
    async with client.register(application.key, value := "first", ttl=TTL_SECONDS) as registration:
        while True:
            await application.dwell()
            with suppress(dualmode.EtcdError):
                if (found := await client.get(application.key)) and found.text == value and registration.is_registered:
                    progress()
                    await registration.update(value := str(next(_NUMBERS)))


async def _produce(application, progress, client):
    """Put one item into an empty queue, because further items could hide that one is stranded."""
    queue = client.queue(application.key, ttl=TTL_SECONDS)
    await _drained(queue)
    await application.dwell()
    await queue.put(str(next(_NUMBERS)))
    await _drained(queue)
    progress()


async def _drained(queue):
    while await queue.count():  # noqa: ASYNC110 - the queue is in the cluster
        await asyncio.sleep(2 * POLL_SECONDS)


async def _work(application, _, applications, client):
    async with await client.queue(application.key, ttl=TTL_SECONDS).take() as item:
        with applications.holders.holding(f"item {item.text}", Holder(item._revision, lambda: item.is_held)):
            await application.dwell()
        await item.finish()


async def _write(application, progress, client):
    """Move a unit between two accounts, and count that in a key that no later write corrects."""

    async def transfer(stm):
        balances = [int(kv.text) if (kv := await stm.get(f"{_DATA}{name}")) else 0 for name in "ab"]
        assert sum(balances) == 0, f"a transaction has read the balances {balances}"
        stm.put(f"{_DATA}a", str(balances[0] - 1))
        stm.put(f"{_DATA}b", str(balances[1] + 1))

    await client.run_transaction(transfer)
    await client.counter(f"{_DATA}{next(_NUMBERS)}").add()
    progress()
    await application.dwell()


async def _data(client, **options):
    return {kv.key: kv for kv in await client.get_prefix(_DATA, **options)}


async def _mirror(application, progress, client):
    async with client.mirror(_DATA) as mirror:
        await _agree(application, progress, mirror.copy, lambda: _data(client))


async def _watch(application, progress, client):
    """Follow the rule in the manual: read again when the watch fails as compacted."""
    keys = {}

    async def follow():
        while True:
            found = await client.get_prefix(_DATA)
            keys.clear()
            keys.update((kv.key, kv) for kv in found)
            with suppress(dualmode.CompactedError):
                async for event in client.watch(_DATA, prefix=True, from_revision=found.revision + 1):
                    keys[event.key] = event.kv

    await _beside(follow(), _agree(application, progress, lambda: keys, lambda: _data(client)))


async def _read_serializably(application, progress, client):
    if await _data(client, serializable=True) == await _data(client):
        progress()
    await application.dwell()


async def _beside(*coroutines):
    """Run coroutines until the first one ends, and raise its error."""
    tasks = [asyncio.create_task(one) for one in coroutines]
    try:
        (await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED))[0].pop().result()
    finally:
        for task in tasks:
            task.cancel()
