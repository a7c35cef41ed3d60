"""Semaphores and read-write locks."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest

import dualmode
from dualmode.client.core import watching
from tests.client.programs import OpenClient, on_every_driver, run_concurrently
from tests.client.recipes.lasting import LONG_TTL, unique
from tests.harness.servers import Server
from tests.harness.waiting import eventually, sleep, until


@pytest.fixture
def name() -> str:
    return f"shared-{os.urandom(4).hex()}"


@on_every_driver
def test_a_semaphore_admits_exactly_its_limit(run, url: str, name: str) -> None:
    inside, counts = [], []

    async def program(open_client: OpenClient) -> None:
        async with open_client(url) as client:

            async def work() -> None:
                async with client.semaphore(name, 3, ttl=600):
                    inside.append(1)
                    counts.append(len(inside))
                    await until(lambda: max(counts) == 3)
                    await sleep(0.01)
                    inside.pop()

            await run_concurrently(*[work] * 8)

    run(program)
    assert (len(counts), max(counts)) == (8, 3)


@on_every_driver
def test_a_semaphore_waiter_acquires_when_a_holder_other_than_its_predecessor_releases(
    run, etcd: Server, name: str
) -> None:
    async def program(open_client: OpenClient) -> None:
        async with open_client(etcd.target) as client:
            oldest, newest, waiter = (client.semaphore(name, 2, ttl=600) for _ in range(3))
            assert [await claim.acquire(blocking=False) for claim in (oldest, newest, waiter)] == [True, True, False]

            async def release() -> None:
                await until(partial(has_keys, client, name, 3))
                await oldest.release()

            async def wait() -> None:
                await waiter.take(60)
                assert waiter.is_held

            await run_concurrently(release, wait)
            assert newest.is_held

    run(program)


def test_a_conflicting_or_invalid_semaphore_limit_is_refused(etcd: Server, name: str) -> None:
    with dualmode.Client(etcd.target) as client, client.semaphore(name, 1):
        with pytest.raises(ValueError, match="another client uses it with limit=1"):
            client.semaphore(name, 5).acquire()
        assert client.count(name) == 1
        for limit in (0, 1.5, True):
            with pytest.raises(ValueError, match="positive integer"):
                client.semaphore(name, limit)


async def has_keys(client: Any, name: str, count: int) -> bool:
    return bool(await client.count(name) == count)


@on_every_driver
def test_readers_share_and_do_not_overtake_a_writer(run, url: str, name: str) -> None:
    async def program(open_client: OpenClient) -> None:
        async with open_client(url) as client:
            lock = client.read_write_lock(name, ttl=600)
            readers, writer = [lock.read(), lock.read()], lock.write()
            assert [await claim.acquire(blocking=False) for claim in (*readers, writer)] == [True, True, False]
            assert not await client.lock(name).acquire(blocking=False)

            async def release() -> None:
                await until(partial(has_keys, client, name, 3))
                assert not await lock.read().acquire(blocking=False)
                await readers[1].release()
                await sleep(0.05)
                assert not written
                await readers[0].release()

            async def write() -> None:
                written.append(await writer.hold(60))

            written: list[dualmode.AsyncHold] = []
            await run_concurrently(release, write)
            assert not await lock.read().acquire(blocking=False)
            await written[0].release()
            async with lock.read() as reader:
                assert await client.transact(reader.condition)

    run(program)


def test_a_reader_behind_readers_finds_its_writer_with_one_read(url: str, requests) -> None:
    with ThreadPoolExecutor(3) as pool, dualmode.Client(url, namespace=unique("readers"), trace=requests) as client:
        lock = client.read_write_lock("schema", ttl=LONG_TTL)
        with lock.write():
            for count in (1, 2, 3):
                requests.clear()
                pool.submit(lock.read().hold, 60)
                eventually(lambda: requests.count("Txn") >= 2 and "Watch" in requests, "the reader waits")
                assert (requests.count("Txn"), client.count("schema/")) == (2, count + 1)


def test_a_release_makes_only_the_nearest_waiters_of_a_semaphore_read_again(url: str, requests) -> None:
    with ThreadPoolExecutor(8) as pool, dualmode.Client(url, namespace=unique("permits"), trace=requests) as client:
        holds = [pool.submit(client.semaphore("name", 2, ttl=600).hold) for _ in range(2)]
        assert all(hold.result() for hold in holds)
        for count in range(3, 11):
            holds.append(pool.submit(client.semaphore("name", 2, ttl=600).hold))
            eventually(lambda count=count: requests.count("Txn") >= 2 * count, "the waiter has read the queue")
        for hold in holds:
            hold.result(60).release()
    assert requests.count("Txn") <= (2 + 2) * len(holds)


@pytest.mark.parametrize("limit", [1, 2])
def test_a_waiter_for_a_permit_notices_at_once_that_its_key_is_deleted(url: str, requests, limit: int) -> None:
    with ThreadPoolExecutor(1) as pool, dualmode.Client(url, namespace=unique("permits"), trace=requests) as client:
        held = {client.semaphore("name", limit, ttl=LONG_TTL).hold().key for _ in range(limit)}
        waiting = pool.submit(client.semaphore("name", limit, ttl=LONG_TTL).hold)
        eventually(lambda: requests.count("Watch") == limit + 1, "the holders and the waiter watch")
        client.delete(next(kv.key for kv in client.get_prefix("name/") if kv.key not in held))
        assert waiting.exception(10).code == dualmode.Code.NOT_FOUND


def test_a_released_permit_is_reported_only_to_the_nearest_waiters(url: str, requests, monkeypatch) -> None:
    events, event_of = [], watching.event_of
    monkeypatch.setattr(watching, "event_of", lambda message: events.append(message) or event_of(message))
    with ThreadPoolExecutor(10) as pool, dualmode.Client(url, namespace=unique("permits"), trace=requests) as client:
        semaphore, waiters = client.semaphore("name", 2, ttl=LONG_TTL), []
        first, _ = semaphore.hold(), semaphore.hold()
        for count in range(3, 13):
            waiters.append(pool.submit(semaphore.hold))
            eventually(lambda count=count: requests.count("Watch") == count, "the next waiter watches")
        first.release()
        waiters[0].result(60).release()
        assert waiters[1].result(60).is_held
        assert len(events) <= 6


@pytest.mark.slow
def test_a_reader_waits_behind_more_writers_than_a_range_may_return() -> None:
    with dualmode.Member(max_range_keys=2) as member, member.client() as client:
        for number in range(3):
            client.put(f"table/writer-{number}", "", ttl=60)
        assert not client.read_write_lock("table").read().acquire(timeout=0)
        client.delete_prefix("table/")
        assert client.read_write_lock("table").read().acquire(timeout=0)
