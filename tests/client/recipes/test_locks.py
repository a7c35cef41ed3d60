"""Mutual exclusion between processes, threads and tasks, and fenced writes."""

from __future__ import annotations

import asyncio
import threading
import time
from pathlib import Path

import pytest

import dualmode
from dualmode.client.recipes import locks
from dualmode.embed.member import wait_until
from tests.client.programs import OpenClient, on_every_driver, run_in_fork
from tests.client.relay import Relay
from tests.harness.servers import Server

#: How long a holder keeps the lock, so that others contend for it.
HELD_SECONDS = 0.02


@on_every_driver
def test_a_transaction_guarded_by_a_lock_succeeds_only_while_it_is_held(run, etcd: Server) -> None:
    async def program(open_client: OpenClient) -> None:
        async with open_client(etcd.target) as client:
            for claim in (client.lock("guarded"), client.campaign("guarded", "me")):

                async def writes(condition: dualmode.Condition) -> bool:
                    return bool(await client.transact(condition, then=[dualmode.Put("report", "x")]))

                assert not await writes(claim.condition)
                async with claim:
                    during = claim.condition
                    assert await writes(during)
                assert not await writes(during)
                assert not await writes(claim.condition)
                async with client.lock("guarded"):
                    assert not await writes(claim.condition)

    run(program)


def test_threads_that_share_a_lock_wait_for_each_other(etcd: Server) -> None:
    with dualmode.Client(etcd.target) as client:
        lock, inside, holder_counts = client.lock("shared"), [], []

        def work() -> None:
            for _ in range(5):
                with lock:
                    inside.append(1)
                    holder_counts.append(len(inside))
                    time.sleep(HELD_SECONDS)
                    inside.pop()

        threads = [threading.Thread(target=work) for _ in range(3)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(60)
        assert holder_counts == [1] * 15
        assert client.count("shared/") == 0
        with lock:
            taken = []
            late = threading.Thread(target=lambda: taken.append(lock.acquire(blocking=False)))
            late.start()
            late.join(60)
            assert taken == [False]
            assert lock.is_held


def test_tasks_that_share_a_lock_wait_for_each_other(etcd: Server) -> None:
    async def program() -> None:
        async with dualmode.AsyncClient(etcd.target) as client:
            lock, inside, holder_counts = client.lock("shared"), [], []

            async def work() -> None:
                async with lock:
                    inside.append(1)
                    holder_counts.append(len(inside))
                    await asyncio.sleep(HELD_SECONDS)
                    inside.pop()

            async with asyncio.timeout(60):
                await asyncio.gather(*(work() for _ in range(8)))
                assert holder_counts == [1] * 8
                waiting = asyncio.create_task(work())
                async with lock:
                    await asyncio.sleep(HELD_SECONDS)
                    waiting.cancel()
                    await asyncio.wait({waiting})
                    assert lock.is_held

    asyncio.run(program())


def test_a_former_holder_does_not_release_the_lock_of_another_thread(etcd: Server) -> None:
    with dualmode.Client(etcd.target) as client:
        lock, is_taken, may_release = client.lock("shared", ttl=2), threading.Event(), threading.Event()

        def take() -> None:
            with lock:
                is_taken.set()
                may_release.wait(60)

        other = threading.Thread(target=take)
        with lock:
            other.start()
            client.revoke_lease(lock.lease)
            assert is_taken.wait(60)
        assert not lock.is_held
        assert client.count("shared/") == 1
        may_release.set()
        other.join(60)
        assert client.count("shared/") == 0


def test_releasing_in_on_lost_does_not_affect_another_thread(etcd: Server) -> None:
    with dualmode.Client(etcd.target) as client:
        is_taken, is_released = threading.Event(), threading.Event()

        def release() -> None:
            assert is_taken.wait(60)
            lock.release()
            is_released.set()

        lock = client.lock("lost", ttl=2, on_lost=release)
        lock.acquire()
        client.revoke_lease(lock.lease)

        def take() -> None:
            with lock:
                is_taken.set()
                assert is_released.wait(60)
                assert lock.is_held
                assert client.count("lost/") == 1
                held.append(True)

        held: list[bool] = []
        other = threading.Thread(target=take)
        other.start()
        other.join(60)
        lock.release()
        assert held == [True]


def test_another_thread_may_release_a_lock(etcd: Server) -> None:
    with dualmode.Client(etcd.target) as client:
        lock = client.lock("handed over")
        for _ in range(2):
            assert lock.acquire(timeout=60)
            other = threading.Thread(target=lock.release)
            other.start()
            other.join(60)
            assert not lock.is_held
            assert client.count("handed over/") == 0


def acquire_in_thread(lock: dualmode.Lock) -> tuple[threading.Thread, list[object]]:
    """Start a thread that acquires `lock`, and return it with the list that receives the outcome."""
    outcomes: list[object] = []

    def wait() -> None:
        try:
            outcomes.append(lock.acquire(timeout=60))
        except dualmode.EtcdError as error:
            outcomes.append(error.message)

    thread = threading.Thread(target=wait, daemon=True)
    thread.start()
    return thread, outcomes


@pytest.mark.slow
def test_a_waiter_survives_a_restart_and_a_compaction(tmp_path: Path) -> None:
    with dualmode.Member(data_dir=tmp_path / "data") as member, member.client() as holder, member.client() as other:
        with holder.lock("compacted"):
            thread, outcomes = acquire_in_thread(other.lock("compacted"))
            wait_until(lambda: holder.count("compacted/") == 2, 10, "the second claim is queued")
            holder.compact([holder.put("a", str(number)).revision for number in range(3)][-1])
            member.kill()
            member.start()
            holder.put("a", "b")
            assert outcomes == []
        thread.join(30)
        assert outcomes == [True]


@pytest.mark.slow
def test_a_waiter_stops_when_its_lease_is_revoked(etcd: Server) -> None:
    with dualmode.Client(etcd.target) as client, client.lock("displaced"):
        lock = client.lock("displaced", ttl=2)
        thread, outcomes = acquire_in_thread(lock)
        wait_until(lambda: client.count("displaced/") == 2, 10, "the second claim is queued")
        client.revoke_lease(client.get_prefix("displaced/", sort_by="create_revision")[1].lease)
        thread.join(30)
        assert outcomes == ["the lease expired or the key was deleted while waiting in the queue"]


def test_a_forked_child_does_not_inherit_its_parents_lock_and_must_wait_for_it(etcd: Server) -> None:
    with dualmode.Client(etcd.target) as client:
        lock = client.lock("inherited", ttl=60)
        lock.acquire()

        def take() -> None:
            assert (lock.is_held, lock.lease.is_alive) == (False, False)
            with pytest.raises(RuntimeError, match="forked from"):
                lock.lease.wait_lost()
            assert not lock.acquire(blocking=False)
            client.put("child", "waits")
            assert lock.acquire(timeout=30)
            assert lock.is_held
            lock.release()

        def release() -> None:
            wait_until(lambda: client.get("child"), 30, "the child waits")
            lock.release()

        parent = threading.Thread(target=release)
        parent.start()
        run_in_fork(take)
        parent.join(30)
        assert not lock.is_held


def test_a_lock_or_election_is_independent_of_those_nested_under_its_name(etcd: Server) -> None:
    """The keys of `jobs/1` and `jobs/2` share the prefix `jobs/`, but do not count as contenders for `jobs`."""
    with dualmode.Client(etcd.target) as client, client.campaign("jobs/1", "nested"):
        assert client.leader("jobs") is None
        with client.observe("jobs") as leaders, client.campaign("jobs", "outer", timeout=0):
            with client.lock("jobs/2", timeout=0):
                assert not client.lock("jobs").acquire(blocking=False)
            assert client.leader("jobs").text == leaders.next(30).text == "outer"


def test_a_timeout_of_minus_one_waits_without_limit(etcd: Server) -> None:
    with dualmode.Client(etcd.target) as client:
        acquired: list[bool] = []
        with client.lock("minus-one"):
            thread = threading.Thread(target=lambda: acquired.append(client.lock("minus-one").acquire(timeout=-1)))
            thread.start()
            wait_until(lambda: client.count("minus-one/") == 2, 60, "the thread did not queue")
        thread.join(60)
        assert acquired == [True]


@pytest.mark.parametrize("options", [{"blocking": False, "timeout": -1}, {"timeout": 0}, {"timeout": -0.5}])
def test_acquire_with_no_time_to_wait_still_makes_one_attempt(etcd: Server, options: dict[str, float]) -> None:
    with dualmode.Client(etcd.target) as client:
        lock = client.lock("one attempt")
        assert lock.acquire(**options)
        assert not client.lock("one attempt").acquire(**options)
        lock.release()


@pytest.mark.slow
def test_acquire_on_a_frozen_member_returns_false_and_raises_only_after_the_client_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """`acquire(timeout=...)` returns False, until the member has been silent for the client's own timeout."""
    with (
        dualmode.Member() as member,
        member.client(timeout=60) as long_timeout_client,
        member.client(timeout=1) as short_timeout_client,
    ):
        long_timeout_client.get("connects")
        with monkeypatch.context() as patch:
            patch.setattr(locks, "_SHORTEST_CALL_SECONDS", 0.1)
            member.freeze()
            lock, other = long_timeout_client.lock("paused", ttl=600), short_timeout_client.lock("paused")
            assert not lock.acquire(timeout=0.1)
            with pytest.raises(dualmode.EtcdError):
                any(other.acquire(timeout=0.1) for _ in range(50))
            member.thaw()
        assert lock.acquire(timeout=60)


@pytest.mark.slow
def test_an_acquire_whose_response_is_lost_leaves_no_key_that_blocks_the_retry(etcd: Server) -> None:
    with Relay(etcd.url) as relay, dualmode.Client(relay.url, timeout=60) as client:
        lock = client.lock("late response", ttl=600)
        # The request that reads the queue is the first to contain the end of its range.
        relay.inject("drop", "response", b"late response0")
        if not lock.acquire(timeout=0.01):
            assert lock.acquire(timeout=60)
        assert (relay.was_injected, client.count("late response/")) == (True, 1)
