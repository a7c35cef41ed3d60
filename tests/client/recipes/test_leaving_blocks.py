"""However a recipe's block is left, its keys, leases, jobs and function have ended when the next statement runs."""

import asyncio
from contextlib import nullcontext

import pytest
import trio

from dualmode.client.core import link
from dualmode.client.recipes import keeping, leases
from tests.client.programs import blocking, on_asyncio, on_trio
from tests.client.recipes.lasting import LONG_TTL, Work, leaving_nothing, unique
from tests.harness.waiting import sleep, until

RECIPES = {
    "register": lambda client, name: client.register(name, "up", ttl=LONG_TTL),
    "lead": lambda client, name: client.lead(name, "a", Work(), ttl=LONG_TTL),
    "lease": lambda client, name: client.lease(ttl=LONG_TTL),
    "lock": lambda client, name: client.lock(name, ttl=LONG_TTL),
    "campaign": lambda client, name: client.campaign(name, "a", ttl=LONG_TTL),
    "semaphore": lambda client, name: client.semaphore(name, limit=2, ttl=LONG_TTL),
    "read": lambda client, name: client.read_write_lock(name, ttl=LONG_TTL).read(),
    "write": lambda client, name: client.read_write_lock(name, ttl=LONG_TTL).write(),
    "mirror": lambda client, name: client.mirror(name),
    "watch": lambda client, name: client.watch(name),
    "observe": lambda client, name: client.observe(name),
}
EXITS = [None, ValueError, KeyboardInterrupt, SystemExit, GeneratorExit]
CANCELLATIONS = ["cancelled", "cancelled-while-leaving"]
in_every_way = pytest.mark.parametrize(
    ("run", "way"),
    [(blocking, way) for way in EXITS] + [(run, way) for run in (on_asyncio, on_trio) for way in EXITS + CANCELLATIONS],
)


async def leave(block, way, is_ready):
    """Enter a block, wait until `is_ready()`, and leave it."""

    async def use(cancel):
        async with block:
            await until(is_ready, interval_seconds=0.001)
            if way in CANCELLATIONS:
                cancel()
            elif way:
                raise way
            if way == "cancelled":
                await sleep(LONG_TTL)

    if way in EXITS:
        with pytest.raises(way) if way else nullcontext():
            await use(None)
    elif trio.lowlevel.in_trio_run():
        with trio.CancelScope() as scope:
            await use(scope.cancel)
    else:
        with pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(use(lambda: asyncio.current_task().cancel()))


@in_every_way
def test_nothing_is_left(shared_member, monkeypatch, run, way):
    for module in (keeping, leases, link):  # The revocation may take longer on a busy machine.
        monkeypatch.setattr(module, "CLEANUP_SECONDS", 60)

    async def check(client, recipe):
        name = unique(recipe)
        block = RECIPES[recipe](client, name)
        async with leaving_nothing(client, name):
            await leave(block, way, lambda: recipe != "lead" or block.is_leading)
        if recipe in ("watch", "observe"):
            assert await block.next(60) is None

    async def program(open_client):
        async with open_client(shared_member.url, timeout=60) as client:
            for recipe in RECIPES:
                await check(client, recipe)

    run(program)


@in_every_way
def test_the_block_waits_for_a_function_that_is_slower_than_the_time_for_cleaning_up(shared_member, run, way):
    async def program(open_client):
        work, ended = Work(), []

        async def time_is_up(timeout):
            return False

        async def stop_slowly(held):
            loop._job.ended.wait = time_is_up
            try:
                await work(held)
            finally:
                with trio.CancelScope(shield=True) if run is on_trio else nullcontext():
                    await sleep(0.03)
                ended.append(held)

        async with open_client(shared_member.url, timeout=60) as client:
            loop = client.lead(unique("election"), "a", stop_slowly, ttl=LONG_TTL)
            await leave(loop, way, lambda: work.begun)
            assert ended == work.begun
            await until(loop._job.ended.is_set, interval_seconds=0.001)

    run(program)
