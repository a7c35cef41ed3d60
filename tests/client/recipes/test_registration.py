"""A registration keeps its key present, and never disturbs another instance's."""

import asyncio
import subprocess
import sys
import threading

import pytest
import trio

import dualmode
from dualmode.client.recipes.registration import _Registrar
from tests.client.programs import on_every_driver, run_in_fork
from tests.client.recipes.lasting import LONG_TTL, SHORT_TTL, leaving_nothing, unique
from tests.client.relay import Relay
from tests.harness.waiting import until


async def text_of(client, key):
    return found.text if (found := await client.get(key)) else None


async def becomes(client, key, text):
    async def is_there():
        return await text_of(client, key) == text

    await until(is_there)


@on_every_driver
def test_the_key_exists_for_the_block_with_its_latest_value(run, url):
    async def program(open_client):
        async with open_client(url, namespace=unique("space")) as client:
            registration = client.register("web", "starting", ttl=LONG_TTL)
            for first in ("starting", "ready"):
                async with leaving_nothing(client, "web"), registration:
                    assert registration.is_registered
                    assert await text_of(client, "web") == first
                    assert await registration.update("ready")
                    assert await text_of(client, "web") == "ready"
                    assert not await registration.wait(0)
                assert not registration.is_registered
                assert not await registration.update("ready")

    run(program)


@on_every_driver
def test_the_key_returns_after_any_damage(run, url):
    async def program(open_client):
        key = unique("web")
        async with open_client(url) as client, leaving_nothing(client, key), client.register(key, "up", ttl=LONG_TTL):
            await client.delete(key)
            await becomes(client, key, "up")
            await client.revoke_lease((await client.get(key)).lease)
            await becomes(client, key, "up")
            await client.put(key, "changed", ignore_lease=True)
            await becomes(client, key, "up")

    run(program)


@on_every_driver
def test_the_later_of_two_instances_has_the_key_and_the_earlier_returns(run, url):
    async def program(open_client):
        key = unique("web")
        async with open_client(url) as client, client.register(key, "old", ttl=LONG_TTL) as old:
            async with client.register(key, "new", ttl=LONG_TTL) as new:
                await until(lambda: old.is_taken_over)
                assert (old.is_registered, new.is_registered) == (False, True)
                assert not await old.update("older")
                found = await client.get(key)
                assert (found.text, found.version) == ("new", 2)
            await until(lambda: old.is_registered)
            assert not old.is_taken_over
            assert await text_of(client, key) == "older"

    run(program)


@pytest.mark.parametrize("has_lease", [True, False])
def test_the_end_of_the_block_leaves_a_key_that_was_taken_over(url, has_lease):
    key = unique("web")
    with dualmode.Client(url) as client, client.lease(LONG_TTL) as lease:
        with client.register(key, "old", ttl=LONG_TTL):
            client.put(key, "theirs", lease=lease if has_lease else None)
        assert client.delete(key, previous=True).previous[0].text == "theirs"


@pytest.mark.slow
@on_every_driver
def test_the_key_returns_after_a_partition_with_the_value_set_meanwhile(run, url):
    async def program(open_client):
        key = unique("web")
        with Relay(url) as relay:
            async with (
                open_client(url) as direct,
                open_client(relay.url) as client,
                client.register(key, "before", ttl=SHORT_TTL) as registration,
            ):
                relay.is_partitioned = True
                await becomes(direct, key, None)
                assert not registration.is_registered
                assert not await registration.update("during", timeout=0.1)
                relay.is_partitioned = False
                await until(lambda: registration.is_registered)
                await becomes(direct, key, "during")

    run(program)


@pytest.mark.slow
@pytest.mark.parametrize("stage", ["request", "response"])
@on_every_driver
def test_a_write_of_unknown_outcome_is_applied_once(run, url, stage):
    async def program(open_client):
        key = unique("web")
        with Relay(url) as relay:
            async with open_client(relay.url, timeout=60) as client, leaving_nothing(client, key):
                relay.inject("reset", stage, b"first value")
                async with client.register(key, "first value", ttl=LONG_TTL) as registration:
                    assert relay.was_injected
                    relay.inject("reset", stage, b"second value")
                    assert await registration.update("second value")
                    assert relay.was_injected
                    assert (await client.get(key)).version == 2

    run(program)


@on_every_driver
def test_entering_raises_what_retrying_cannot_cure(run, url):
    async def program(open_client):
        async with open_client(url) as client, leaving_nothing(client, "large"):
            for key, value, message in [("", "x", "key is not provided"), ("large", "x" * 3_000_000, "large")]:
                with pytest.raises(dualmode.EtcdError, match=message):
                    async with client.register(key, value, ttl=LONG_TTL):
                        pass

    run(program)


@pytest.mark.slow
def test_a_permission_that_is_withdrawn_is_raised_wherever_the_program_looks():
    with dualmode.Member(bcrypt_cost=4) as member:
        with member.client() as etcd:
            for name in ("root", "web"):
                etcd.users.add(name, "secret")
                etcd.users.add_role(name)
                etcd.users.grant_role(name, name)
            etcd.users.grant_permission("web", "web/", access="readwrite", prefix=True)
            etcd.users.enable()
        root, web = (member.client(user=name, password="secret") for name in ("root", "web"))
        with root, web:
            registration = web.register("web/1", "up", ttl=SHORT_TTL).__enter__()
            root.users.revoke_role("web", "web")
            for look in (
                lambda: registration.wait(60),
                lambda: registration.is_registered,
                lambda: registration.update("x"),
                lambda: registration.__exit__(None, None, None),
                web.lead("web/leader", "", print).__enter__().wait,
            ):
                with pytest.raises(dualmode.EtcdError, match="permission denied"):
                    look()


@pytest.mark.slow
def test_entering_waits_through_an_outage_unless_it_has_a_timeout():
    async def program():
        async with member.async_client() as client:  # Its first call outlasts the registration's timeout.
            with pytest.raises(TimeoutError, match=r"could not register 'web'.*Connection refused") as raised:
                await client.register("web", "up", timeout=2).__aenter__()
            assert "No server is listening" in raised.value.__cause__.__notes__[0]
        async with member.async_client() as client, trio.open_nursery() as nursery:
            nursery.start_soon(trio.to_thread.run_sync, member.start)
            async with client.register("web", "up") as registration:
                assert registration.is_registered

    with dualmode.Member() as member:
        member.kill()
        trio.run(program)


@pytest.mark.slow
def test_a_program_without_logging_is_told_why_it_waits():
    with dualmode.Member() as member:
        member.kill()
        program = f"import dualmode\nwith dualmode.Client({member.url!r}, timeout=0.2).register('a', 'b'): pass"
        with subprocess.Popen([sys.executable, "-c", program], stderr=subprocess.PIPE, text=True) as process:
            line = process.stderr.readline()
            process.kill()
    assert "the registration of 'a'" in line


@pytest.mark.slow
def test_misuse_is_refused_and_a_forked_child_leaves_the_key_alone(shared_member):
    key = unique("web")
    with shared_member.client() as client:
        registration = client.register(key, "up", ttl=LONG_TTL)
        with pytest.raises(RuntimeError, match="`with` block"):
            registration.update("x")
        with registration:
            with pytest.raises(RuntimeError, match="already in use"):
                registration.__enter__()
            run_in_fork(lambda: registration.__exit__(None, None, None))
            assert client.get(key)
            registration.close()
            assert registration.wait(60)
            assert not client.get(key)


def test_a_close_just_before_the_key_is_read_again_is_not_missed(shared_member, monkeypatch):
    """Another thread can close the registration after the job has decided to continue."""
    key, attempt, is_due = unique("web"), _Registrar._attempt, threading.Event()

    async def close_and_attempt(job):
        if is_due.is_set():
            registration.close()
        await attempt(job)

    monkeypatch.setattr(_Registrar, "_attempt", close_and_attempt)
    with shared_member.client() as client, client.register(key, "up", ttl=LONG_TTL) as registration:
        is_due.set()
        registration.update("leaving")
        assert registration.wait(30)
        assert not client.get(key)


def test_a_program_that_cancels_all_its_tasks_leaves_no_key(shared_member):
    key = unique("web")

    async def program():
        async with shared_member.async_client() as client, client.register(key, "up", ttl=LONG_TTL):
            for task in asyncio.all_tasks():
                task.cancel()
            await asyncio.sleep(LONG_TTL)

    with shared_member.client() as client, client.watch(key) as events:
        with pytest.raises(asyncio.CancelledError):
            asyncio.run(program())
        assert [events.next(60).is_delete for _ in range(2)] == [False, True]


def test_a_forked_worker_is_not_told_a_state_that_it_cannot_know(shared_member):
    def read():
        for block, name in ((registration, "is_registered"), (registration, "is_taken_over"), (loop, "is_leading")):
            with pytest.raises(RuntimeError, match="after the fork"):
                getattr(block, name)
            assert "of process" in repr(block)

    with (
        shared_member.client() as client,
        client.register(unique("web"), "up", ttl=LONG_TTL) as registration,
        client.lead(unique("election"), "a", lambda held: held.wait_lost(), ttl=LONG_TTL) as loop,
    ):
        run_in_fork(read)
        assert registration.is_registered
