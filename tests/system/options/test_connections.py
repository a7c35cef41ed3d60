"""The effects of the options for client connections, which members and proxies share."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import h2.connection
import h2.events
import pytest
import trio
from trio.testing import MockClock

from dualmode.edge.flusher import Flusher
from dualmode.errors import StartError
from dualmode.serving import Serving
from tests.edge.peers import H2Peer, dial
from tests.system.options.servers import (
    HTTP2_PING,
    address_of,
    free_url,
    in_background,
    listening,
    proxy_settings,
    seconds_until,
)


@asynccontextmanager
async def connected(directory: Path, *flags: str) -> AsyncIterator[tuple[Serving, H2Peer]]:
    """Yield the listeners and an HTTP/2 client that has completed one request."""
    url = free_url()
    async with listening(proxy_settings(directory, url, *flags)) as serving, await dial(address_of(url)) as stream:
        peer = H2Peer(stream)
        assert await peer.request(b"/") == (200, b"")
        yield serving, peer


async def start_hanging_call(peer: H2Peer) -> None:
    peer.open(b"/hang")
    await peer.flush()
    await trio.sleep(0.1)


async def read_until_closed(peer: H2Peer) -> None:
    while not peer.is_ended:
        await peer.pump()


def goaways(peer: H2Peer) -> list[Any]:
    return [event for event in peer.events if isinstance(event, h2.events.ConnectionTerminated)]


@pytest.mark.parametrize("engine", ["native", "h2"])
async def test_http2_engine_selects_the_server_implementation(
    autojump_clock: MockClock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, engine: str
) -> None:
    """The test's client always uses the h2 library, so a server-side h2 connection shows that the server does too."""
    receive, is_client_side = h2.connection.H2Connection.receive_data, set()

    def record(connection: Any, data: bytes) -> Any:
        is_client_side.add(connection.config.client_side)
        return receive(connection, data)

    monkeypatch.setattr(h2.connection.H2Connection, "receive_data", record)
    async with connected(tmp_path, f"--http2-engine={engine}"):
        assert is_client_side == ({True, False} if engine == "h2" else {True})


async def test_max_concurrent_streams_is_advertised_to_clients(autojump_clock: MockClock, tmp_path: Path) -> None:
    async with connected(tmp_path, "--max-concurrent-streams=7") as (_, peer):
        assert peer.h2.remote_settings.max_concurrent_streams == 7


def test_memory_limit_bytes_sizes_the_budget_of_each_worker(tmp_path: Path) -> None:
    settings = proxy_settings(tmp_path, free_url(), f"--memory-limit-bytes={1 << 30}")
    serving = Serving(settings.serving, tmp_path, Flusher(), processes=2)
    serving.abandon()
    assert serving.bindings()["dualmode_memory_budget_bytes"]()["responses",] == 32 << 20


@pytest.mark.parametrize(
    ("scheme", "flags", "admitted"),
    [("https", ["--auto-tls"], 8), ("http", [], 21), ("http", ["--max-connections=30"], 30)],
)
async def test_the_memory_limit_bounds_connections_unless_max_connections_is_set(
    autojump_clock, monkeypatch, tmp_path, scheme, flags, admitted
):
    monkeypatch.setattr("dualmode.runtime.platform.memory_limit_bytes", lambda: 1 << 20)
    url = free_url()
    settings = proxy_settings(tmp_path, url.replace("http", scheme), *flags)
    async with listening(settings) as serving, AsyncExitStack() as stack:
        streams = [await stack.enter_async_context(await dial(address_of(url))) for _ in range(admitted + 1)]
        with trio.fail_after(1):
            assert await streams[-1].receive_some() == b""
        assert serving.bindings()["dualmode_connections_refused_total"]() == 1


async def test_max_connections_per_address_closes_further_connections(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    url = free_url()
    async with (
        listening(proxy_settings(tmp_path, url, "--max-connections-per-address=1")),
        await dial(address_of(url)) as first,
    ):
        assert await H2Peer(first).request(b"/") == (200, b"")
        async with await dial(address_of(url)) as second:
            with trio.fail_after(1):
                assert await second.receive_some() == b""


async def test_an_old_connection_gets_goaway_and_is_closed_after_the_grace_period(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    async with connected(tmp_path, "--max-connection-age=20s", "--max-connection-age-grace=7s") as (_, peer):
        await start_hanging_call(peer)
        async with in_background(lambda: read_until_closed(peer)):
            assert 17 <= await seconds_until(lambda: goaways(peer)) <= 23  # 20 s with jitter
            assert await seconds_until(lambda: peer.is_ended) == pytest.approx(7, abs=1.5)


async def test_drain_timeout_closes_a_connection_with_a_hanging_call(autojump_clock: MockClock, tmp_path: Path) -> None:
    async with connected(tmp_path, "--drain-timeout=17s") as (serving, peer):
        await start_hanging_call(peer)
        async with in_background(lambda: read_until_closed(peer)), in_background(serving.close):
            assert await seconds_until(lambda: peer.is_ended) == pytest.approx(17, abs=1)


async def test_grpc_keepalive_pings_and_then_closes_a_silent_connection(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    async with connected(tmp_path, "--grpc-keepalive-interval=9s", "--grpc-keepalive-timeout=4s") as (_, peer):
        await start_hanging_call(peer)
        received = bytearray()

        async def read_without_acknowledging() -> None:
            async for data in peer.stream:
                received.extend(data)
            peer.is_ended = True

        async with in_background(read_without_acknowledging):
            assert await seconds_until(lambda: HTTP2_PING in received) == pytest.approx(9, abs=1)
            assert await seconds_until(lambda: peer.is_ended) == pytest.approx(4, abs=1)


@pytest.mark.parametrize(
    ("flags", "has_call", "is_disconnected"),
    [
        ((), True, True),
        (("--grpc-keepalive-min-time=1s",), True, False),
        (("--grpc-keepalive-min-time=1s",), False, True),
        (("--grpc-keepalive-min-time=1s", "--permit-without-stream"), False, False),
    ],
)
async def test_the_keepalive_policy_disconnects_a_client_that_pings_too_often(
    autojump_clock: MockClock, tmp_path: Path, flags: tuple[str, ...], has_call: bool, is_disconnected: bool
) -> None:
    """The client pings every 2 s, which is too often for the default minimum of 5 s but not for 1 s.

    Without an open call, the pings also require --permit-without-stream.
    """
    async with connected(tmp_path, *flags) as (_, peer):
        if has_call:
            await start_hanging_call(peer)
        async with in_background(lambda: read_until_closed(peer)):
            for _ in range(6):
                if not goaways(peer):
                    peer.h2.ping(bytes(8))
                    await peer.flush()
                await trio.sleep(2)
        assert [event.additional_data for event in goaways(peer)] == [b"too_many_pings"] * is_disconnected


async def test_socket_reuse_port_lets_two_servers_share_a_port(autojump_clock: MockClock, tmp_path: Path) -> None:
    url = free_url()
    shared = proxy_settings(tmp_path, url, "--socket-reuse-port")
    async with listening(shared), listening(shared):
        with pytest.raises(StartError, match="in use"):
            async with listening(proxy_settings(tmp_path, url)):
                pass
