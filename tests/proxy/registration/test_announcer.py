"""A proxy stays registered across lost leases and outages."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

from dualmode.client.status import CallError
from dualmode.errors import Code
from dualmode.proxy.registration.announcer import ProxyAnnouncer
from tests.proxy.registration.cluster import FakeCluster

KEYS = [(b"p/a:1", b"value"), (b"p/a:2", b"value 2")]
TTL_SECONDS = 9
UNAVAILABLE = CallError(Code.UNAVAILABLE, "no endpoint is available")


@asynccontextmanager
async def announcing(cluster: FakeCluster) -> AsyncIterator[ProxyAnnouncer]:
    numbers = iter(range(1, 1000))
    announcer = ProxyAnnouncer(cluster, KEYS, TTL_SECONDS, draw=lambda: 1.0, new_lease_id=lambda: next(numbers))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(announcer.run)
        await trio.testing.wait_all_tasks_blocked()
        yield announcer
        nursery.cancel_scope.cancel()


async def test_a_registration_is_created_renewed_and_removed(autojump_clock: trio.testing.MockClock) -> None:
    """The announcer writes the proxy's addresses (`KEYS`) under a lease. `cluster.keys` maps to (value, lease ID)."""
    cluster = FakeCluster()
    async with announcing(cluster) as announcer:
        assert announcer.is_registered
        assert cluster.keys == {key: (value, 1) for key, value in KEYS}
        await trio.sleep(10 * TTL_SECONDS)
        assert cluster.keys.keys() == dict(KEYS).keys()
        assert cluster.calls.count("LeaseGrant") == 1
        assert all(stream.is_cancelled for stream in cluster.streams)
        await announcer.withdraw()
        assert not announcer.is_registered
        assert (cluster.keys, cluster.leases) == ({}, {})
        await trio.sleep(10 * TTL_SECONDS)
        assert cluster.keys == {}
    assert set(cluster.metadata) == {()}


async def test_a_lost_lease_is_granted_again(autojump_clock: trio.testing.MockClock) -> None:
    """The next renewal, after a third of the TTL, finds lease 1 gone and writes the keys again under lease 2."""
    cluster = FakeCluster()
    async with announcing(cluster) as announcer:
        cluster.end_lease(1)
        await trio.sleep(TTL_SECONDS / 3 + 0.1)
        assert cluster.keys == {key: (value, 2) for key, value in KEYS}
        assert announcer.is_registered


async def test_a_short_outage_keeps_the_lease(autojump_clock: trio.testing.MockClock) -> None:
    cluster = FakeCluster()
    async with announcing(cluster):
        cluster.problem = UNAVAILABLE
        await trio.sleep(TTL_SECONDS - 2)
        cluster.problem = None
        await trio.sleep(TTL_SECONDS * 3)
        assert cluster.calls.count("LeaseGrant") == 1
        assert cluster.keys == {key: (value, 1) for key, value in KEYS}


async def test_the_proxy_registers_again_after_a_long_outage(autojump_clock: trio.testing.MockClock) -> None:
    cluster = FakeCluster()
    async with announcing(cluster) as announcer:
        cluster.problem = UNAVAILABLE
        await trio.sleep(TTL_SECONDS + 4)
        assert not announcer.is_registered
        attempts = cluster.calls.count("LeaseGrant")
        await trio.sleep(100)
        assert 8 <= cluster.calls.count("LeaseGrant") - attempts <= 13  # back-off up to ten seconds
        cluster.problem = None
        await trio.sleep(11)
        assert announcer.is_registered
        assert cluster.keys.keys() == dict(KEYS).keys()


async def test_a_refused_registration_leaks_no_leases(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = FakeCluster()

    def refuse(message: bytes) -> None:
        raise CallError(Code.PERMISSION_DENIED, "etcdserver: permission denied")

    monkeypatch.setattr(cluster, "_Put", refuse)
    async with announcing(cluster) as announcer:
        await trio.sleep(TTL_SECONDS / 2)
        assert not announcer.is_registered
        assert cluster.calls.count("LeaseGrant") > 1
        assert cluster.leases == {}


async def test_shutting_down_without_an_endpoint_is_not_an_error(autojump_clock: trio.testing.MockClock) -> None:
    cluster = FakeCluster()
    async with announcing(cluster) as announcer:
        cluster.problem = UNAVAILABLE
        await announcer.withdraw()
        await announcer.withdraw()


async def test_each_outage_is_retried_as_promptly_as_the_first(autojump_clock: trio.testing.MockClock) -> None:
    cluster, attempts = FakeCluster(), []
    async with announcing(cluster) as announcer:
        for _ in range(3):
            cluster.calls.clear()
            cluster.problem = UNAVAILABLE
            await trio.sleep(TTL_SECONDS + 10)
            attempts.append(cluster.calls.count("LeaseGrant"))
            cluster.problem = None
            await trio.sleep(30)
            assert announcer.is_registered
    assert attempts == [4, 4, 4]  # after 0, 1, 3 and 7 s
