"""A wait that is cancelled, times out or is interrupted leaves no key, lease or stream behind."""

from __future__ import annotations

import gc
import os
import signal
import threading
from collections.abc import Callable, Iterator

import pytest

import dualmode
from dualmode.embed.member import wait_until
from tests.client.programs import Program, cancel_when, on_every_loop

#: Longer than any test runs, so that a test cannot pass by waiting for a lease to expire.
TTL_SECONDS = 60


@pytest.fixture(scope="module")
def member() -> Iterator[dualmode.Member]:
    with dualmode.Member() as member:
        yield member


@pytest.fixture
def etcd(member: dualmode.Member) -> Iterator[dualmode.Client]:
    with member.client() as etcd:
        etcd.delete_prefix("")
        yield etcd


@on_every_loop
@pytest.mark.parametrize("kind", ["lock", "campaign"])
def test_a_cancelled_lock_or_election_waiter_removes_its_key_and_lease(
    kind: str, run: Callable[[Program], None], member: dualmode.Member, etcd: dualmode.Client
) -> None:
    async def program() -> None:
        async with member.async_client() as client:

            def new_claim() -> dualmode.AsyncLock | dualmode.AsyncLeadership:
                return (
                    client.lock("a", ttl=TTL_SECONDS) if kind == "lock" else client.campaign("a", "me", ttl=TTL_SECONDS)
                )

            async def wait() -> None:
                async with new_claim():
                    raise AssertionError("acquired although another claim holds it")

            async with new_claim():
                await cancel_when(wait, lambda: etcd.count("a/") == 2)
                assert etcd.count("a/") == 1
            assert len(await client.leases()) == 0

    run(program)


@on_every_loop
def test_a_cancelled_with_block_releases_its_lock_lease_and_leadership(
    run: Callable[[Program], None], member: dualmode.Member, etcd: dualmode.Client
) -> None:
    async def program() -> None:
        async with member.async_client() as client:

            async def hold() -> None:
                async with (
                    client.lock("a", ttl=TTL_SECONDS),
                    client.lease(TTL_SECONDS) as lease,
                    client.campaign("b", "me", ttl=TTL_SECONDS),
                ):
                    await client.put("held", "x", lease=lease)
                    await client.watch("nothing", from_revision=1).next()

            await cancel_when(hold, lambda: etcd.count("held") == 1)
            assert (etcd.count(""), etcd.leases()) == (0, [])

    run(program)


@on_every_loop
def test_a_lock_is_released_before_its_cancelled_client_closes(
    run: Callable[[Program], None], member: dualmode.Member, etcd: dualmode.Client
) -> None:
    """Cancelled from outside of the client's own block."""

    async def program() -> None:
        async def hold() -> None:
            async with member.async_client() as client, client.lock("a", ttl=TTL_SECONDS):
                await client.watch("nothing", from_revision=1).next()

        await cancel_when(hold, lambda: etcd.count("a/") == 1)
        assert (etcd.count(""), etcd.leases()) == (0, [])

    run(program)


def test_a_lock_waiter_interrupted_by_sigint_removes_its_key(etcd: dualmode.Client) -> None:
    def interrupt() -> None:
        wait_until(lambda: etcd.count("a/") == 2, 30, "the second claim is queued")
        os.kill(os.getpid(), signal.SIGINT)

    with etcd.lock("a", ttl=TTL_SECONDS):
        thread = threading.Thread(target=interrupt)
        thread.start()
        with pytest.raises(KeyboardInterrupt), etcd.lock("a", ttl=TTL_SECONDS):
            pass
        thread.join()
        assert etcd.count("a/") == 1


def test_a_lock_waiter_that_times_out_removes_its_key_and_lease(etcd: dualmode.Client) -> None:
    with etcd.lock("a", ttl=TTL_SECONDS) as held:
        other = etcd.lock("a", ttl=TTL_SECONDS)
        assert not other.acquire(timeout=0.01)
        assert not other.acquire(blocking=False)
        with pytest.raises(TimeoutError):
            other.take(timeout=0.01)
        assert (etcd.count("a/"), etcd.leases()) == (1, [held.lease.id])


@on_every_loop
def test_breaking_out_of_a_watch_loop_closes_its_stream(
    run: Callable[[Program], None], member: dualmode.Member, etcd: dualmode.Client
) -> None:
    async def program() -> None:
        async with member.async_client() as client:
            etcd.put("a", "1")

            async def first() -> None:
                async for _ in client.watch("a", from_revision=1):
                    break

            for _ in range(3):
                await first()
            gc.collect()
            await client.get("a")
            await client.get("a")
            assert _open_calls(client) == 0

    run(program)


def _open_calls(client: dualmode.AsyncClient) -> int:
    return sum(connection.session.call_count for pool in client.cluster.link._shared.values() for connection in pool)


@pytest.mark.slow
def test_a_released_lock_leaves_no_background_thread(etcd: dualmode.Client) -> None:
    for _ in range(20):
        with etcd.lock("a"):
            pass
    wait_until(lambda: not etcd._inner.cluster.link._jobs, 10, "the background threads exit")
