"""A lock that is acquired again on behalf of its former holder never stays held silently."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import dualmode
from tests.client.programs import on_every_loop, run_concurrently
from tests.client.recipes.lasting import unique
from tests.harness.waiting import eventually


@pytest.fixture
def client(shared_member: dualmode.Member) -> Iterator[dualmode.Client]:
    with shared_member.client(namespace=unique("regaining")) as client:
        yield client


@pytest.mark.parametrize("kind", ["acquire", "hold", "with"])
@pytest.mark.parametrize("releases_first", [False, True])
def test_what_on_lost_has_regained_is_released_with_the_original(client, kind: str, releases_first: bool) -> None:
    regained = []

    def regain() -> None:
        if releases_first:
            lock.release()
        regained.append(lock.acquire())

    def lose_twice() -> None:
        for count in (1, 2):
            client.delete_prefix("name/")
            eventually(lambda count=count: regained == [True] * count, "the lock is regained")

    lock = client.lock("name", on_lost=regain)
    if kind == "with":
        with lock:
            lose_twice()
    else:
        held = lock.hold() if kind == "hold" else lock.acquire() and lock
        lose_twice()
        held.release()
    assert client.count("name/") == 0


def test_a_release_ends_the_wait_of_on_lost(client) -> None:
    has_ended = threading.Event()

    def regain() -> None:
        with suppress(dualmode.EtcdError):
            lock.acquire()
        has_ended.set()

    lock = client.lock("name", on_lost=regain)
    lock.acquire()
    client.put("name/other", "")
    client.delete(lock.key)
    eventually(lambda: client.count("name/") == 2, "on_lost waits")
    lock.release()
    assert has_ended.wait(60)
    assert [kv.name for kv in client.get_prefix("name/")] == ["name/other"]


def test_the_end_of_a_block_releases_what_the_block_has_acquired_again(client) -> None:
    with (lock := client.lock("name")):
        lock.release()
        lock.acquire()
        client.delete(lock.key)
        assert lock.wait_lost(60)
        lock.acquire()
    assert client.count("name/") == 0
    assert lock.acquire(timeout=0)


def test_a_lock_that_a_block_has_regained_twice_can_be_acquired_again(client) -> None:
    with (lock := client.lock("name")):
        for _ in range(2):
            client.delete(lock.key)
            assert lock.wait_lost(60)
            lock.acquire()
    for _ in range(3):
        assert lock.acquire(timeout=0)
        lock.release()


def test_a_failed_attempt_does_not_hide_what_on_lost_has_regained(client) -> None:
    regained = []
    with (lock := client.lock("name", on_lost=lambda: regained.append(lock.acquire()))):
        client.delete(lock.key)
        eventually(lambda: regained, "the lock is regained")
        assert not lock.acquire(timeout=0)
    assert client.count("name/") == 0


def test_on_lost_cannot_regain_a_lock_whose_block_has_ended(client, caplog) -> None:
    is_called, has_left = threading.Event(), threading.Event()
    with (lock := client.lock("name", on_lost=lambda: (is_called.set(), has_left.wait(60), lock.acquire()))):
        client.delete(lock.key)
        assert is_called.wait(60)
    has_left.set()
    eventually(lambda: "the program has released it" in caplog.text, "on_lost is refused")
    assert client.count("name/") == 0


def test_a_holder_that_may_be_unrelated_is_only_logged_and_only_once(client, caplog) -> None:
    lock = client.lock("name")
    with ThreadPoolExecutor(1) as pool:
        for _ in range(2):
            with lock:
                lock.release()
                pool.submit(lock.acquire).result()
            assert caplog.text.count("is still held") == 1
            pool.submit(lock.release).result()


@pytest.mark.parametrize("kind", ["with", "acquire"])
def test_a_release_raises_if_a_helper_thread_has_regained_the_lock(client, kind: str) -> None:
    lock = client.lock("name")
    lock.__enter__() if kind == "with" else lock.acquire()
    client.delete(lock.key)
    assert lock.wait_lost(60)
    (helper := threading.Thread(target=lock.acquire)).start()
    helper.join()
    with pytest.raises(RuntimeError, match="is still held"):
        lock.__exit__(None, None, None) if kind == "with" else lock.release()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(lock.release).result()
    assert client.count("name/") == 0


def test_a_block_that_raises_keeps_its_error_and_logs_its_helper_each_time(client, caplog) -> None:
    lock = client.lock("name")
    for count in (1, 2):
        with suppress(ZeroDivisionError), lock:
            lock.release()
            (helper := threading.Thread(target=lock.acquire)).start()
            helper.join()
            raise ZeroDivisionError
        assert caplog.text.count("is still held") == count
        lock.release()


def test_a_block_leaves_a_further_permit_alone(client) -> None:
    with (semaphore := client.semaphore("name", 2)):
        semaphore.acquire()
    assert client.count("name/") == 1


def test_a_slow_on_lost_does_not_release_what_the_block_has_regained(client) -> None:
    is_regained, has_ended = threading.Event(), threading.Event()
    lock = client.lock("name", on_lost=lambda: (is_regained.wait(60), lock.release(), has_ended.set()))
    with lock:
        client.delete(lock.key)
        assert lock.wait_lost(60)
        lock.acquire()
        is_regained.set()
        assert has_ended.wait(60)
        assert client.transact(lock.condition)


@on_every_loop
def test_the_end_of_a_block_raises_if_a_helper_task_has_acquired_it_again(run, shared_member) -> None:
    async def program() -> None:
        async with shared_member.async_client(namespace=unique("regaining")) as client:
            lock = client.lock("name")

            async def block() -> None:
                async with lock:
                    await lock.release()
                    await run_concurrently(lock.acquire)

            with pytest.raises(RuntimeError, match=r"is still held.*let helpers call hold"):
                await block()
            await run_concurrently(lock.release)
            assert await client.count("name/") == 0

    run(program)
