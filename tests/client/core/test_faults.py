"""The same network faults on every driver, against dualmode and etcd: each kind of fault at each stage of a call."""

from __future__ import annotations

import itertools
import os
import socket
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, get_args

import pytest

import dualmode
from dualmode.client.core import cluster, session
from dualmode.client.recipes import leases
from tests.client.programs import OpenClient, on_every_driver, run_concurrently
from tests.client.relay import Fault, Relay, Stage
from tests.harness.waiting import until

pytestmark = pytest.mark.slow

#: Receives a client that uses the relay, a client that bypasses it, a unique key, and the function that arms the fault.
Scenario = Callable[[Any, Any, str, Fault, Stage, Callable[[bytes], None]], Awaitable[None]]
TIMEOUT_SECONDS = 60


@pytest.fixture(autouse=True)
def short_timers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster, "_FIRST_CONNECT_SECONDS", 0.3)
    monkeypatch.setattr(session, "_LONGEST_SILENCE_SECONDS", 0.3)
    monkeypatch.setattr(session, "IDLE_SECONDS", 0.0)
    options = session._OPTIONS._replace(keepalive_interval_seconds=0.5, keepalive_timeout_seconds=3.0)
    monkeypatch.setattr(session, "_OPTIONS", options)


def under_every_fault(run: Callable[..., None], url: str, scenario: Scenario) -> None:
    """Run a scenario for all faults and stages concurrently. The client has one endpoint, whose connection fails."""

    async def run_one(open_client: OpenClient, direct: Any, fault: Fault, stage: Stage) -> None:
        try:
            with Relay(url) as relay:
                async with open_client(relay.url, timeout=TIMEOUT_SECONDS) as client:
                    key = f"faults/{os.urandom(8).hex()}"
                    await scenario(client, direct, key, fault, stage, partial(relay.inject, fault, stage))
                assert relay.was_injected
        except BaseException as error:
            error.add_note(f"with the fault {fault!r} at the stage {stage!r}")
            raise

    async def program(open_client: OpenClient) -> None:
        async with open_client(url, timeout=TIMEOUT_SECONDS) as direct:
            combinations = itertools.product(get_args(Fault), get_args(Stage))
            await run_concurrently(
                *(partial(run_one, open_client, direct, *combination) for combination in combinations)
            )

    run(program)


@on_every_driver
def test_a_read_succeeds_despite_any_fault(run, url: str) -> None:
    """A relay refuses, resets, stalls or drops the connection at each stage of the call that contains the key.

    `client` goes through the relay, and `direct` bypasses it.
    """

    async def scenario(client: Any, direct: Any, key: str, fault: Fault, stage: Stage, inject: Any) -> None:
        await direct.put(key, "x")
        if stage != "connect":
            await client.get("other")
        inject(key.encode())
        assert (await client.get(key)).text == "x"

    under_every_fault(run, url, scenario)


@on_every_driver
def test_a_write_is_retried_only_if_it_was_never_sent(run, url: str) -> None:
    """A fault before the request is sent, or a mere stall, lets the put succeed. Any other fault raises an error.

    `may_have_left` means that the server may have received it. The key's version shows that it never ran twice.
    """

    async def scenario(client: Any, direct: Any, key: str, fault: Fault, stage: Stage, inject: Any) -> None:
        if stage != "connect":
            await client.get("other")
        inject(key.encode())
        if stage in ("connect", "idle") or fault == "stall":
            await client.put(key, "x")
        else:
            with pytest.raises(dualmode.EtcdError) as raised:
                await client.put(key, "x")
            assert raised.value.may_have_left
        await client.put(f"{key}/next", "x")  # the failure does not affect later calls
        found = await direct.get(key)
        versions = {0} if stage == "request" else {0, 1}
        assert (found.version if found else 0) in (
            {1} if stage in ("connect", "idle") or fault == "stall" else versions
        )

    under_every_fault(run, url, scenario)


@on_every_driver
def test_a_watch_neither_misses_nor_repeats_an_event(run, url: str) -> None:
    """`inject(marker)` makes a relay disrupt the request that contains `marker`, or an idle connection at once.

    `client` goes through the relay, and `direct` bypasses it.
    """

    async def scenario(client: Any, direct: Any, key: str, fault: Fault, stage: Stage, inject: Any) -> None:
        first = await direct.put(key, "0")
        if stage != "idle":
            inject(key.encode())
        async with client.watch(key, from_revision=first.revision) as events:
            assert (await events.next(TIMEOUT_SECONDS)).text == "0"
            if stage == "idle":
                inject(b"")
            for value in "123":
                await direct.put(key, value)
            assert [(await events.next(TIMEOUT_SECONDS)).text for _ in range(3)] == list("123")

    under_every_fault(run, url, scenario)


@on_every_driver
def test_a_lease_stays_alive_despite_any_fault(run, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A relay disrupts the keep-alive stream in each way and at each stage. Renewals, due every 0.4 s, continue."""
    monkeypatch.setattr(leases, "RENEWALS_PER_TTL", 150)

    async def scenario(client: Any, direct: Any, key: str, fault: Fault, stage: Stage, inject: Any) -> None:
        async def renewed() -> None:
            since = time.monotonic()
            await until(lambda: lease.remaining_seconds > 60 - (time.monotonic() - since), interval_seconds=0.1)

        if stage != "idle":
            inject(b"LeaseKeepAlive")
        async with client.lease(60) as lease:
            if stage == "idle":
                await renewed()
                inject(b"")
            await renewed()
            await renewed()

    under_every_fault(run, url, scenario)


@on_every_driver
def test_calls_and_watches_fail_over_from_a_partitioned_endpoint(run, url: str) -> None:
    async def program(open_client: OpenClient) -> None:
        with Relay(url) as relay:
            async with open_client(relay.url, url, timeout=TIMEOUT_SECONDS) as client:
                key = f"faults/{os.urandom(8).hex()}"
                async with client.watch(key) as events:
                    await client.get(key)
                    relay.is_partitioned = True
                    await client.put(key, "x")
                    assert (await events.next(TIMEOUT_SECONDS)).text == "x"
                assert client.endpoints[0] == url

    run(program)


@on_every_driver
def test_the_timeout_covers_logging_in_and_connecting(run, monkeypatch: pytest.MonkeyPatch) -> None:
    """Every longer wait is made to last an hour, so only the call's own timeout can end it."""
    monkeypatch.setattr(cluster, "_FIRST_CONNECT_SECONDS", 3600.0)
    monkeypatch.setattr(session, "_OPTIONS", session._OPTIONS._replace(settings_timeout_seconds=3600.0))

    async def program(open_client: OpenClient) -> None:
        with socket.create_server(("127.0.0.1", 0)) as silent:
            address = f"localhost:{silent.getsockname()[1]}"
            for options in ({}, {"user": "root", "password": "x"}):
                async with open_client(address, timeout=3600, **options) as client:
                    for call in (partial(client.put, "a", "b"), partial(client.refresh_lease, 1)):
                        started_at = time.monotonic()
                        with pytest.raises(dualmode.EtcdError):
                            await call(timeout=0.1)
                        assert time.monotonic() - started_at < TIMEOUT_SECONDS

    run(program)


def test_the_timeout_covers_sending_and_name_resolution(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """First a relay swallows a large request, and then `getaddrinfo` hangs. Both calls fail on their timeout."""
    with Relay(url) as relay, dualmode.Client(relay.url) as client:
        client.get("a")
        relay.inject("drop", "request", b"large")
        with pytest.raises(dualmode.EtcdError) as raised:
            client.put("large", bytes(1_000_000), timeout=0.2)
        assert raised.value.code in (dualmode.Code.DEADLINE_EXCEEDED, dualmode.Code.UNAVAILABLE)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: time.sleep(5) or [])
    with pytest.raises(dualmode.EtcdError, match="not resolved in time"):
        dualmode.Client("localhost:1").get("a", timeout=0.1)
