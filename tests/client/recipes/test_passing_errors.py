"""Each long-running recipe outlasts an outage that begins at any of its calls, and errors that no member has sent.

A scenario starts a recipe on `client`, calls `begin`, and makes it use each of its calls. `other` has no outage.
"""

import asyncio
import itertools

import pytest

import dualmode
from dualmode.client import status
from dualmode.client.core import cluster
from tests.client.balancer import RESPONSES, balancer
from tests.client.recipes.lasting import LONG_TTL, unique
from tests.client.relay import Relay
from tests.harness.waiting import until

pytestmark = pytest.mark.slow


async def register(client, other, name, begin):
    async with client.register(name, "up", ttl=LONG_TTL) as registration:

        async def is_back():
            return registration.is_registered and await other.get(name)

        await begin()
        await other.revoke_lease((await other.get(name)).lease)
        await until(is_back)


async def lead(client, other, name, begin):
    handles = []

    async def work(held):
        await client.transact(held.condition)
        handles.append(held)
        await held.wait_lost()

    async with client.lead(name, "a", work, ttl=LONG_TTL) as loop:
        await until(lambda: handles)
        await begin()
        await other.revoke_lease(handles[0].lease)
        await until(lambda: loop.is_leading and len(handles) > 1)


async def observe(client, other, name, begin):
    await other.put(f"{name}/1", "first")
    await other.put(f"{name}/2", "second")
    async with client.observe(name) as leaders:
        await begin()
        await other.delete(f"{name}/1")
        await other.put(f"{name}/2", "third")
        assert [(await leaders.next(60)).text for _ in range(3)] == ["first", "second", "third"]


async def watch(client, other, name, begin):
    async with client.watch(name) as events:
        await begin()
        await other.put(name, "new")
        assert (await events.next(60)).text == "new"


async def mirror(client, other, name, begin):
    async with client.mirror(name) as keys:
        await begin()
        revision = (await other.put(name, "new")).revision
        assert await keys.wait_for(revision, 60)


async def reload_mirror(client, other, name, begin):
    async def after_a_compaction():
        await other.put("elsewhere", "1")
        await other.compact((await other.put("elsewhere", "2")).revision)
        await begin()

    await mirror(client, other, name, after_a_compaction)


async def wait_for_lock(client, other, name, begin):
    lock = client.lock(name, ttl=LONG_TTL)
    async with other.lock(name, ttl=LONG_TTL):
        acquiring = asyncio.create_task(lock.hold())
        await until(lambda: any(owner.acquisition.wake for owner in lock._owners._all))
        await begin()
    held = await acquiring
    await other.revoke_lease(held.lease)
    assert await held.wait_lost(60)


SCENARIOS = [register, lead, observe, watch, mirror, wait_for_lock]
ERRORS = {"refused": lambda: status.lost("refused", False), "404": lambda: status.from_trailers(404, (), ())}


@pytest.mark.parametrize("error", ERRORS)
@pytest.mark.parametrize("scenario", [*SCENARIOS, reload_mirror])
def test_an_outage_that_outlasts_the_timeout_may_begin_at_any_call(shared_member, monkeypatch, scenario, error):
    monkeypatch.setattr(cluster, "CLIENT_RETRY_SECONDS", 0.002)

    async def reaches(point):
        calls, failed = itertools.count(), []

        def failing(method):
            async def call(path, *arguments, **named):
                if point <= next(calls) < point + 2:
                    failed.append(path)
                    raise ERRORS[error]()
                return await method(path, *arguments, **named)

            return call

        async def begin():
            calling = client._get_cluster()
            calling.call_raw, calling.stream = failing(calling.call_raw), failing(calling.stream)
            calling.link.shared_connection(calling.servers[0]).close()

        async with shared_member.async_client(timeout=60) as client, shared_member.async_client(timeout=60) as other:
            await scenario(client, other, unique("recipe"), begin)
        return failed

    assert next(point for point in itertools.count() if not asyncio.run(reaches(point))) > 0


@pytest.mark.parametrize("kind", RESPONSES)
def test_the_recipes_outlast_a_server_that_is_no_member(shared_member, kind):
    async def outlast(scenario, other):
        async def end():
            await until(lambda: calls.total() >= 3)
            relay.redirect(shared_member.url)  # The client must leave its connection to the balancer by itself.
            if kind == "reset":  # A member may reset a stream too.
                relay.inject("reset", "idle")

        async def begin():
            relay.redirect(url)
            calling = client._get_cluster()
            calling.link.shared_connection(calling.servers[0]).close()
            tasks.create_task(end())

        with balancer(kind) as (url, calls), Relay(shared_member.url) as relay:
            async with dualmode.AsyncClient(relay.url, timeout=60) as client, asyncio.TaskGroup() as tasks:
                await scenario(client, other, unique("recipe"), begin)

    async def program():
        async with shared_member.async_client(timeout=60) as other:
            await asyncio.gather(*(outlast(scenario, other) for scenario in SCENARIOS))

    asyncio.run(program())


def test_after_a_balancers_error_a_read_fails_over_but_a_write_is_not_repeated(shared_member):
    key = unique("key")
    with balancer("404") as (url, calls):
        with dualmode.Client(url, timeout=60) as client, pytest.raises(dualmode.EtcdError, match="404") as raised:
            client.put(key, "once")
        assert (raised.value.code, raised.value.is_outage) == (dualmode.Code.UNIMPLEMENTED, True)
        assert calls["Put"] == 1
        with dualmode.Client(url, shared_member.url, timeout=60) as client:
            assert client.get(key) is None
