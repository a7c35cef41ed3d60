"""The traffic that each listener serves, and draining."""

from __future__ import annotations

import resource
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import h2.events
import pytest
import trio
import trio.testing
from structlog.testing import capture_logs

from dualmode.edge.flusher import Flusher
from dualmode.edge.mux import MuxBuilder
from dualmode.http.interface import Fields, RequestHead
from dualmode.http.routing import Link
from dualmode.serving import Serving
from dualmode.urls import parse_url
from tests.edge.fakes import BufferedRoute
from tests.edge.peers import H2Peer, dial, dial_tls, get
from tests.harness.processes import free_port
from tests.harness.servers import make_certificates
from tests.proxy.settings import proxy_settings

GRPC = (b"content-type", b"application/grpc")


def respond_ok(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
    link.respond(stream_id, Fields((b":status", b"200")), b"")


async def statuses(directory: Path, *urls: str) -> dict[str, tuple[int, int]]:
    """Return the statuses of a gRPC call and an HTTP request at each client address."""
    mux = MuxBuilder().grpc(b"/a/b", BufferedRoute(respond_ok)).path(b"/a/b", BufferedRoute(respond_ok)).build()
    serving = Serving(proxy_settings(*urls).serving, directory, Flusher())
    found = {}
    async with trio.open_nursery() as nursery:
        await nursery.start(serving.run, mux, mux, ())
        for address in {url.partition("//")[2] for url in urls}:
            peer = H2Peer(await dial(address))
            found[address] = (await peer.request(b"/a/b", b"", GRPC))[0], (await peer.request(b"/a/b"))[0]
        await serving.close()
    return found


async def test_plain_http_is_served_separately_when_it_has_its_own_urls(tmp_path: Path) -> None:
    """Each address maps to the HTTP statuses of (a gRPC call, a plain HTTP request)."""
    own, http, both = (f"127.0.0.1:{free_port()}" for _ in range(3))
    assert await statuses(tmp_path, f"--listen-client-urls=http://{own}") == {own: (200, 200)}
    separate = f"--listen-client-urls=http://{own}", f"--listen-client-http-urls=http://{http}"
    assert await statuses(tmp_path, *separate) == {own: (200, 404), http: (404, 200)}
    shared = f"--listen-client-urls=http://{both}", f"--listen-client-http-urls=http://{both}"
    assert await statuses(tmp_path, *shared) == {both: (200, 200)}


async def test_a_drain_fails_readiness_before_goaway(tmp_path: Path, mock_clock: trio.testing.MockClock) -> None:
    """A stopping server first drains for 3 seconds: readiness checks fail, while other requests are still served.

    Only then does it send HTTP/2 GOAWAY, which h2 reports as ConnectionTerminated.
    """
    client, metrics = (f"127.0.0.1:{free_port()}" for _ in range(2))
    flags = f"--listen-client-urls=http://{client}", f"--listen-metrics-urls=http://{metrics}", "--drain-delay=3s"
    serving = Serving(proxy_settings(*flags).serving, tmp_path, Flusher())
    mux = MuxBuilder().fallback(BufferedRoute(respond_ok)).build()

    async def stop() -> None:
        await serving.drain()
        await serving.close()

    async with trio.open_nursery() as nursery:
        await nursery.start(serving.run, mux, mux, ())
        peer, probe = H2Peer(await dial(client)), H2Peer(await dial(metrics))
        assert await peer.request(b"/readyz") == (200, b"")
        nursery.start_soon(stop)
        await trio.testing.wait_all_tasks_blocked()
        mock_clock.jump(2.9)
        for path, status in ((b"/readyz", 503), (b"/proxy/health", 503), (b"/livez", 200), (b"/v3/kv/put", 200)):
            assert (await peer.request(path))[0] == (await probe.request(path))[0] == status
        assert not any(isinstance(event, h2.events.ConnectionTerminated) for event in peer.events)
        mock_clock.jump(0.2)
        while not any(isinstance(event, h2.events.ConnectionTerminated) for event in peer.events):
            assert not peer.is_ended
            await peer.pump()
        mock_clock.autojump_threshold = 0


@pytest.mark.skipif(not hasattr(socket, "TCP_USER_TIMEOUT"), reason="the system has no TCP_USER_TIMEOUT")
@pytest.mark.parametrize(("write_seconds", "expected_ms"), [(5, 20_000), (90, 90_000), (1e7, 0), (float("inf"), 0)])
def test_a_peer_connection_is_dropped_if_its_data_is_not_acknowledged(
    tmp_path: Path, write_seconds: float, expected_ms: int
) -> None:
    """Messages for a peer that has returned at another address would otherwise go to its old stream for minutes."""
    settings = proxy_settings("--listen-client-urls=http://127.0.0.1:0").serving
    serving = Serving(
        settings, tmp_path, Flusher(), [parse_url("http://127.0.0.1:0")], peer_write_seconds=write_seconds
    )
    try:
        (listener,) = serving._peer_listeners
        listener.sock.settimeout(30)
        with socket.create_connection(listener.sock.getsockname()), listener.sock.accept()[0] as accepted:
            assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == expected_ms
    finally:
        serving.abandon()


@pytest.mark.parametrize(
    ("has_tls", "is_shared", "is_limited"), [(True, True, False), (True, False, True), (False, True, True)]
)
async def test_pings_are_limited_except_on_a_tls_port_that_also_serves_http(has_tls, is_shared, is_limited, tmp_path):
    tls, address = make_certificates(tmp_path), f"127.0.0.1:{free_port()}"
    flags = [f"--listen-client-urls=https://{address},http://{address}", *tls.server_flags()[:2]]
    if not is_shared:
        flags.append("--listen-client-http-urls=https://127.0.0.1:0")
    serving = Serving(proxy_settings(*flags).serving, tmp_path, Flusher())
    mux = MuxBuilder().grpc(b"/a/b", BufferedRoute(respond_ok)).build()
    async with trio.open_nursery() as nursery:
        await nursery.start(serving.run, mux, mux, ())
        peer = H2Peer(await (dial_tls(address, tls.client_context(), ["h2"]) if has_tls else dial(address)))
        for _ in range(10):
            peer.h2.ping(bytes(8))
        await peer.request(b"/a/b", b"", GRPC)
        nursery.cancel_scope.cancel()
    reasons = [event.additional_data for event in peer.events if isinstance(event, h2.events.ConnectionTerminated)]
    assert reasons == [b"too_many_pings"] * is_limited


@asynccontextmanager
async def listening(directory: Path, scheme: str, *flags: str) -> AsyncIterator[tuple[Serving, str]]:
    """Yield a server and its address. It responds to /ok, and leaves every other request waiting."""
    serving = Serving(
        proxy_settings(f"--listen-client-urls={scheme}://127.0.0.1:0", *flags).serving, directory, Flusher()
    )
    mux = MuxBuilder().path(b"/ok", BufferedRoute(respond_ok)).fallback(BufferedRoute(lambda *request: None)).build()
    async with trio.open_nursery() as nursery:
        await nursery.start(serving.run, mux, mux, ())
        yield serving, serving.client_addresses()[0]
        nursery.cancel_scope.cancel()


async def test_a_response_over_http_1_has_a_date(tmp_path: Path) -> None:
    async with listening(tmp_path, "http") as (_, address), await dial(address) as stream:
        assert b"\r\ndate: " in (await get(stream, "/ok")).lower()


@pytest.mark.parametrize(("path", "pool"), [(b"/v3/kv/put", "requests"), (b"/v3/lock/lock", "standing")])
async def test_a_request_for_a_lock_leaves_the_memory_for_requests_to_others(tmp_path, path, pool):
    """Otherwise the waiting calls could keep out the call that releases their lock."""
    async with listening(tmp_path, "http") as (serving, address), await dial(address) as stream:
        peer = H2Peer(stream)
        peer.h2.send_data(peer.open(path, end=False), bytes(16_000), end_stream=True)
        await peer.request(b"/ok")
        used_bytes = serving.bindings()["dualmode_memory_budget_used_bytes"]()
        assert [name for (name,), size_bytes in used_bytes.items() if size_bytes >= 16_000] == [pool]


@pytest.mark.parametrize("flags", [(), ("--enforce-revocation",)])
async def test_a_revoked_certificate_closes_its_open_connection(tmp_path, mock_clock, flags):
    tls = make_certificates(tmp_path)
    flags = *flags, *tls.server_flags(), f"--client-crl-file={tls.write_revocation_list()}"
    async with listening(tmp_path, "https", *flags) as (serving, address):
        peer = H2Peer(await dial_tls(address, tls.client_context(), ["h2"]))
        assert (await peer.request(b"/ok"))[0] == 200
        for revoked, left in ((tls.for_user("other"), 1), (tls, 0)):
            tls.write_revocation_list(revoked.client_certificate)
            for _ in range(10):
                mock_clock.jump(0.5)
                await trio.testing.wait_all_tasks_blocked()
            assert serving.bindings()["dualmode_connections"]() == left


def test_a_proxy_gives_clients_the_descriptors_that_a_store_would_need(tmp_path, monkeypatch):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (100_000, 100_000))
    settings = proxy_settings("--listen-client-urls=http://127.0.0.1:0", "--max-connections=100000").serving
    with capture_logs() as logs:
        for peer_tls in (None, settings.tls):
            Serving(settings, tmp_path, Flusher(), peer_tls=peer_tls).abandon()
    of_proxy, of_member = (line["connections"] for line in logs if "limit of open files" in line["event"])
    assert of_proxy > of_member
