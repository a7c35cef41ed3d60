"""A holder learns of its loss, whatever the cause, and no background job dies silently."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from typing import Any

import pytest

import dualmode
from dualmode.client.core.renewals import Renewals
from dualmode.client.recipes import leases, locks
from tests.client.programs import OpenClient, on_every_driver
from tests.client.relay import Relay
from tests.harness.servers import Server
from tests.harness.waiting import sleep, until


@pytest.fixture
def name() -> str:
    return f"loss-{os.urandom(4).hex()}"


@on_every_driver
def test_a_holder_learns_of_its_deleted_key_without_waiting_for_the_ttl(run, url: str, name: str) -> None:
    async def program(open_client: OpenClient) -> None:
        lost: list[bool] = []
        async with open_client(url) as client:
            options: dict[str, Any] = {"ttl": 3600, "on_lost": lambda: lost.append(True)}
            claims = [
                client.lock(f"{name}-1", **options),
                client.campaign(f"{name}-2", "me", **options),
                client.semaphore(f"{name}-3", 2, **options),
                client.read_write_lock(f"{name}-4", **options).read(),
            ]
            for claim in claims:
                await claim.take()
            await client.delete_prefix(name)
            for claim in claims:
                assert await claim.wait_lost(60)
                assert not claim.is_held
                await claim.release()
            await until(lambda: len(lost) >= 4)
        assert len(lost) == 4

    run(program)


@pytest.mark.slow
@pytest.mark.parametrize("failure", ["silent watch", "crashed guard"])
def test_a_holder_learns_of_its_deleted_key_even_if_the_watch_on_it_fails(
    etcd: Server, name: str, failure: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`_KeyGuard` is the background job that watches the holder's key. Here its watch sees nothing, or raises."""

    async def watch(*_: object) -> bool:
        await sleep(0.05)
        if failure == "crashed guard":
            raise ZeroDivisionError
        return True

    monkeypatch.setattr(locks._KeyGuard, "_watch", watch)
    with dualmode.Client(etcd.target) as client, client.lock(name, ttl=2) as lock:
        client.delete(lock.key)
        assert lock.wait_lost(60)


@pytest.mark.slow
@on_every_driver
def test_a_partitioned_holder_considers_its_lock_lost_before_another_client_acquires_it(
    run, url: str, name: str
) -> None:
    async def program(open_client: OpenClient) -> None:
        lost: list[bool] = []
        with Relay(url) as relay:
            async with open_client(relay.url) as client, open_client(url) as other:
                lock = client.lock(name, ttl=2, on_lost=lambda: lost.append(True))
                await lock.take()
                relay.is_partitioned = True
                async with other.lock(name, timeout=60):
                    assert not lock.is_held
                await until(lambda: lost)

    run(program)


@pytest.mark.slow
@on_every_driver
def test_a_held_lock_is_reported_lost_after_its_client_closes(run, etcd: Server, name: str) -> None:
    async def program(open_client: OpenClient) -> None:
        lost: list[bool] = []
        async with open_client(etcd.target) as client:
            lock = client.lock(name, ttl=2, on_lost=lambda: lost.append(lock.is_held))
            await lock.take()
        assert await lock.wait_lost(60)
        await until(lambda: lost)
        assert lost == [False]

    run(program)


@on_every_driver
def test_renewal_continues_after_an_unexpected_exception(
    run, etcd: Server, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The first lease renewal raises MemoryError. It is logged, and a later one, due every 60 ms, succeeds."""
    outcomes: list[float | None] = []
    failures = [MemoryError()]
    renew = Renewals.renew

    async def fail_once(renewals: Renewals, deadline: float) -> float | None:
        if failures:
            raise failures.pop()
        outcomes.append(await renew(renewals, deadline))
        return outcomes[-1]

    monkeypatch.setattr(leases, "RENEWALS_PER_TTL", 1000)
    monkeypatch.setattr(leases, "Renewals", type("FailingOnce", (Renewals,), {"renew": fail_once}))

    async def program(open_client: OpenClient) -> None:
        async with open_client(etcd.target) as client, client.lease(60):
            await until(lambda: any(outcomes))

    run(program)
    assert "MemoryError" in caplog.text


WITHOUT_DESCRIPTORS = """
import contextlib, os, resource, sys, time
import dualmode
from dualmode.client.recipes import leases

leases.RENEWALS_PER_TTL = 300
resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
with dualmode.Client(sys.argv[1]) as etcd, etcd.lock("descriptors", ttl=60) as lock:
    files = []
    with contextlib.suppress(OSError):
        while True:
            files.append(os.open(os.devnull, os.O_RDONLY))
    time.sleep(0.6)
    for file in files:
        os.close(file)
    grant, freed_at = lock._inner.lease._grant, leases.now()
    while grant.expires_at < freed_at + 60:
        assert lock.is_held
        time.sleep(0.05)
"""


@pytest.mark.slow
def test_renewal_resumes_after_the_process_has_run_out_of_descriptors(etcd: Server) -> None:
    """The program holds a lock, uses up its descriptors for 0.6 s, frees them and waits for a lease renewal."""
    result = subprocess.run([sys.executable, "-c", WITHOUT_DESCRIPTORS, etcd.target], capture_output=True, timeout=120)
    assert (result.returncode, result.stderr) == (0, b"")


@pytest.mark.slow
def test_a_held_lock_is_reported_lost_after_its_background_tasks_are_cancelled(etcd: Server, name: str) -> None:
    async def program() -> None:
        lost = asyncio.Event()
        async with dualmode.AsyncClient(etcd.target) as client, client.lock(name, ttl=2, on_lost=lost.set) as lock:
            for task in asyncio.all_tasks() - {asyncio.current_task()}:
                task.cancel()
            await asyncio.wait_for(lost.wait(), 60)
            assert not lock.is_held

    asyncio.run(program())
