"""Calls to other members: successful responses, errors and malformed responses."""

from __future__ import annotations

import contextlib
import functools
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
import trustme

from dualmode import errors
from dualmode.errors import PeerError, RpcError
from dualmode.peer.client import PeerClient
from dualmode.peer.interface import KvHash
from dualmode.peer.member import Member
from tests.peer.fakes import CLUSTER, PeerNode, running_peer
from tests.peer.lanes import renew


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[PeerNode]:
    async with running_peer(0xA, tmp_path) as node:
        yield node


async def test_successful_responses_are_decoded(node: PeerNode) -> None:
    """The expected values are the fixed responses of the fake service in `fakes.py`."""
    client, url = PeerClient(None), node.url
    assert await client.members(url) == (CLUSTER, node.service.members())
    assert (await client.version(url))["etcdcluster"] == "3.6.0"
    assert await client.is_downgrade_enabled(url)
    assert await renew(client, url, [5]) == [60]
    response = await client.time_to_live(url, 5, True)
    assert (response.ID, response.TTL, response.grantedTTL, list(response.keys)) == (5, 9, 60, [b"k"])
    assert await client.hash_kv(url, 3, CLUSTER) == KvHash(9, 0xFFFFFFFF, -1, 3)
    assert await client.digest(url, 3, CLUSTER, {}, 0) == (1 << 55) + 3
    assert await client.state(url) == node.service.state()
    assert await client.watches(url) == node.service.watches()
    assert await client.promote(url, 7) == [Member(7, ("http://b:1",))]
    assert await client.promote(url, 2**64 - 1) == [Member(2**64 - 1, ("http://b:1",))]


@pytest.mark.parametrize("refusal", [errors.MEMBER_NOT_FOUND, errors.MEMBER_NOT_LEARNER, errors.LEARNER_NOT_READY])
async def test_known_promotion_errors_reach_the_caller_and_others_become_status_500(
    node: PeerNode, refusal: RpcError
) -> None:
    node.service.refusal = refusal
    with pytest.raises(RpcError) as caught:
        await PeerClient(None).promote(node.url, 7)
    assert caught.value == refusal
    node.service.refusal = errors.NOT_ENOUGH_STARTED
    with pytest.raises(PeerError, match="500"):
        await PeerClient(None).promote(node.url, 7)


@pytest.mark.parametrize("refusal", [errors.COMPACTED, errors.FUTURE_REVISION])
async def test_revision_errors_of_a_hash_request_reach_the_caller(node: PeerNode, refusal: RpcError) -> None:
    node.service.refusal = refusal
    with pytest.raises(RpcError) as caught:
        await PeerClient(None).hash_kv(node.url, 7, CLUSTER)
    assert caught.value == refusal


async def test_a_hash_request_to_another_cluster_is_rejected(node: PeerNode) -> None:
    with pytest.raises(RpcError) as caught:
        await PeerClient(None).hash_kv(node.url, 7, CLUSTER + 1)
    assert caught.value == errors.CLUSTER_ID_MISMATCH


async def test_a_digest_request_fails_for_a_missing_revision_but_not_for_a_missing_endpoint(
    node: PeerNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(PeerError, match="cluster ID mismatch"):
        await PeerClient(None).digest(node.url, 7, CLUSTER + 1, {}, 0)
    node.service.refusal = errors.COMPACTED()
    with pytest.raises(PeerError, match="compacted"):
        await PeerClient(None).digest(node.url, 7, CLUSTER, {}, 0)
    monkeypatch.setattr("dualmode.peer.client.DIGEST_PATH", "/unknown")
    assert await PeerClient(None).digest(node.url, 7, CLUSTER, {}, 0) is None


async def errors_of_every_call(url: str) -> list[str]:
    """Make every kind of call, and return the error messages of those that fail."""
    client = PeerClient(None, timeout_seconds=1.0)
    calls: list[Callable[[], Awaitable[object]]] = [
        lambda: client.members(url),
        lambda: client.version(url),
        lambda: renew(client, url, [5]),
        lambda: client.time_to_live(url, 5, False),
        lambda: client.hash_kv(url, 3, CLUSTER),
        lambda: client.promote(url, 7),
        lambda: client.promote_as_client(url, 7, "token"),
        lambda: client.state(url),
        lambda: client.watches(url),
    ]
    messages = []
    for call in calls:
        try:
            await call()
        except PeerError as error:
            messages.append(str(error))
    return messages


async def test_connection_errors_name_the_peer_address() -> None:
    """Nothing listens on port 1. The helper makes each kind of peer call and returns the error messages."""
    messages = await errors_of_every_call("http://127.0.0.1:1")
    # All nine kinds of call fail.
    assert len(messages) == 9
    assert all("127.0.0.1:1" in error for error in messages)
    assert all("attempts to connect" in error or "refused" in error for error in messages)


async def test_an_unknown_path_raises_a_peer_error() -> None:
    async with fixed_response_server(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n") as url:
        with pytest.raises(PeerError, match="404"):
            await PeerClient(None).members(url)


@asynccontextmanager
async def fixed_response_server(response: bytes) -> AsyncIterator[str]:
    """Run a server that responds to every request with `response`, and yield its URL."""

    async def respond(stream: trio.SocketStream) -> None:
        try:
            while await stream.receive_some(65536):
                await stream.send_all(response)
        except trio.BrokenResourceError:
            pass

    async with trio.open_nursery() as nursery:
        [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, respond, [listener])
        yield f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
        nursery.cancel_scope.cancel()


def http_response(body: bytes, status: int = 200) -> bytes:
    """Return an HTTP response with this body and the cluster ID."""
    return b"HTTP/1.1 %d OK\r\nx-etcd-cluster-id: c1\r\ncontent-length: %d\r\n\r\n%b" % (status, len(body), body)


async def test_a_hash_from_an_old_etcd_of_another_cluster_is_rejected() -> None:
    async with fixed_response_server(http_response(b'{"header": {"revision": 9}, "hash": 5}')) as url:
        assert (await PeerClient(None).hash_kv(url, 7, 0xC1)).hash == 5
        with pytest.raises(RpcError) as caught:
            await PeerClient(None).hash_kv(url, 7, 0xC2)
    assert caught.value == errors.CLUSTER_ID_MISMATCH


@pytest.mark.usefixtures("deep_recursion")
@pytest.mark.parametrize(
    "response",
    [
        b"rubbish\r\n\r\n",
        http_response(b"\xff\xff"),
        http_response(b"3"),
        http_response(b'["a"]'),
        http_response(b'[{"id":"x"}]'),
        http_response(b"[" * 50_000),
        http_response(b'{"header":3}'),
        http_response(b"no", 500),
        http_response(b"no", 301),
    ],
)
async def test_malformed_responses_raise_errors_that_name_the_peer(response: bytes) -> None:
    """`errors_of_every_call` makes nine kinds of peer call and returns the messages of those that fail."""
    async with fixed_response_server(response) as url:
        messages = await errors_of_every_call(url)
        assert len(messages) >= 5, "a few calls may accept the body, for example as an empty protobuf message"
        assert all(url in error for error in messages)


async def test_a_learner_is_promoted_through_a_client_url() -> None:
    """The server responds as etcd's JSON gateway does."""
    body = b'{"header":{},"members":[{"ID":"7","name":"l","peerURLs":["http://l"]},{"ID":"8","isLearner":true}]}'
    async with fixed_response_server(http_response(body)) as url:
        promoted, learner = await PeerClient(None).promote_as_client(url, 7, "token")
        assert (promoted.id, promoted.peer_urls, promoted.is_learner) == (7, ("http://l",), False)
        assert learner.is_learner
    body = b'{"error":"etcdserver: permission denied","message":"etcdserver: permission denied","code":7}'
    async with fixed_response_server(http_response(body, 403)) as url:
        with pytest.raises(RpcError) as caught:
            await PeerClient(None).promote_as_client(url, 7, "token")
        assert caught.value == errors.PERMISSION_DENIED


async def test_an_unresponsive_peer_times_out() -> None:
    async with fixed_response_server(b"HTTP/1.1 200 OK\r\n") as url:
        with pytest.raises(PeerError, match=r"no response within 0\.05 s"):
            await PeerClient(None, timeout_seconds=0.05).members(url)


async def test_peers_are_verified_against_system_cas_by_default() -> None:
    """The test's CA is not among the system's."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    trustme.CA().issue_cert("127.0.0.1").configure_cert(context)

    async def respond(stream: trio.SSLStream[trio.SocketStream]) -> None:
        with contextlib.suppress(trio.BrokenResourceError):
            await stream.receive_some(65536)
            await stream.send_all(http_response(b"[]"))

    async with trio.open_nursery() as nursery:
        listeners = await nursery.start(
            functools.partial(trio.serve_ssl_over_tcp, respond, 0, context, host="127.0.0.1")
        )
        port = listeners[0].transport_listener.socket.getsockname()[1]
        with pytest.raises(PeerError, match="certificate verify failed"):
            await PeerClient(None).members(f"https://127.0.0.1:{port}")
        nursery.cancel_scope.cancel()


async def test_an_endless_response_is_aborted_at_the_size_limit() -> None:
    async with fixed_response_server(b"HTTP/1.1 200 OK\r\n\r\n" + b"x" * 5000) as url:
        with pytest.raises(PeerError, match="exceeds 1000 bytes"):
            await PeerClient(None, max_response_bytes=1000).members(url)


class ReloadableCredentials:
    """A client's TLS credentials. Replacing `context` simulates a change of the files."""

    def __init__(self, authority: trustme.CA) -> None:
        self.authority = authority
        self.renew()

    def renew(self) -> None:
        self._context = ssl.create_default_context()
        self.authority.configure_trust(self._context)

    def context(self, now: float) -> ssl.SSLContext:
        return self._context


class Peer:
    """A keep-alive server that delays `/version` until `may_respond` is set, and records closed connections."""

    def __init__(self) -> None:
        self.may_respond = trio.Event()
        self.version_requested = trio.Event()
        self.accepted = 0
        self.closed = trio.Event()

    async def serve(self, stream: trio.abc.Stream) -> None:
        self.accepted += 1
        with contextlib.suppress(trio.BrokenResourceError):
            while request := await stream.receive_some(65536):
                if b"/version" in request:
                    self.version_requested.set()
                    await self.may_respond.wait()
                await stream.send_all(http_response(b"{}" if b"/version" in request else b"[]"))
        self.closed.set()


@asynccontextmanager
async def tls_and_plaintext_server(peer: Peer, authority: trustme.CA) -> AsyncIterator[tuple[str, str]]:
    """Serve the peer, and yield its TLS and plaintext URLs."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    async with trio.open_nursery() as nursery:
        serve = functools.partial(trio.serve_ssl_over_tcp, peer.serve, 0, context, host="127.0.0.1")
        [secure] = await nursery.start(serve)
        [plain] = await nursery.start(functools.partial(trio.serve_tcp, peer.serve, 0, host="127.0.0.1"))
        ports = (secure.transport_listener.socket.getsockname()[1], plain.socket.getsockname()[1])
        yield f"https://127.0.0.1:{ports[0]}", f"http://127.0.0.1:{ports[1]}"
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_connections_made_with_old_certificates_are_closed() -> None:
    peer, certificates = Peer(), ReloadableCredentials(trustme.CA())
    async with tls_and_plaintext_server(peer, certificates.authority) as (url, _):
        client = PeerClient(certificates)
        await client.members(url)
        await client.members(url)
        assert peer.accepted == 1
        certificates.renew()
        await client.members(url)
        with trio.fail_after(5):
            await peer.closed.wait()
        assert peer.accepted == 2
        await client.close()


@pytest.mark.slow
async def test_an_in_flight_call_survives_a_certificate_reload() -> None:
    """The peer delays its version response until `may_respond` is set. The old connection closes only afterwards."""
    peer, certificates = Peer(), ReloadableCredentials(trustme.CA())
    async with tls_and_plaintext_server(peer, certificates.authority) as (url, _), trio.open_nursery() as nursery:
        client = PeerClient(certificates)
        versions: list[dict[str, str]] = []

        async def request_version() -> None:
            versions.append(await client.version(url))

        nursery.start_soon(request_version)
        await peer.version_requested.wait()
        certificates.renew()
        await client.members(url)
        assert not peer.closed.is_set()
        peer.may_respond.set()
        with trio.fail_after(5):
            await peer.closed.wait()
        assert versions == [{}]
        await client.close()


async def test_alternating_tls_and_plaintext_calls_reuse_connections() -> None:
    peer, certificates = Peer(), ReloadableCredentials(trustme.CA())
    async with tls_and_plaintext_server(peer, certificates.authority) as urls:
        client = PeerClient(certificates)
        for url in urls * 3:
            await client.members(url)
        assert peer.accepted == 2
        await client.close()


@asynccontextmanager
async def serving_metrics(status: int, context: ssl.SSLContext | None = None) -> AsyncIterator[tuple[str, list[bool]]]:
    """Yield the URL of a client port, and whether each connection to it completed its handshake."""
    handshakes: list[bool] = []

    async def respond(stream: trio.abc.Stream) -> None:
        stream = trio.SSLStream(stream, context, server_side=True, https_compatible=True) if context else stream
        try:
            has_request = bool(await stream.receive_some())
        except trio.BrokenResourceError:
            has_request = False
        handshakes.append(has_request)
        if has_request:
            await stream.send_all(b"HTTP/1.1 %d OK\r\ncontent-length: 4\r\nconnection: close\r\n\r\nup 1" % status)

    async with trio.open_nursery() as nursery:
        [listener] = await nursery.start(functools.partial(trio.serve_tcp, respond, 0, host="127.0.0.1"))
        yield f"{'https' if context else 'http'}://127.0.0.1:{listener.socket.getsockname()[1]}", handshakes
        nursery.cancel_scope.cancel()


async def test_the_body_of_an_error_is_not_taken_for_metrics() -> None:
    async with serving_metrics(200) as (url, _):
        assert await PeerClient(None).metrics(url) == "up 1"
    async with serving_metrics(503) as (url, _):
        with pytest.raises(PeerError, match="503"):
            await PeerClient(None).metrics(url)


@pytest.mark.slow
async def test_metrics_are_read_with_the_client_ports_certificate_once_that_has_worked() -> None:
    """The peer port has another CA."""
    authority, context = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    async with serving_metrics(200, context) as (url, handshakes):
        client = PeerClient(
            ReloadableCredentials(trustme.CA()), load_client_port_tls=lambda: ReloadableCredentials(authority)
        )
        assert [await client.metrics(url) for _ in range(3)] == ["up 1"] * 3
        assert sorted(handshakes) == [False, True, True, True]
        client = PeerClient(
            ReloadableCredentials(trustme.CA()), load_client_port_tls=lambda: ReloadableCredentials(trustme.CA())
        )
        with pytest.raises(PeerError, match=r"with the peer certificate, .*; with --cert-file, "):
            await client.metrics(url)


@pytest.mark.parametrize("url", ["http://etcd-0..svc:2380", "https://é..b:2380", "http://127.0.0.1:99999"])
async def test_a_peer_url_that_cannot_be_dialled_is_an_error_of_that_peer(url: str) -> None:
    client = PeerClient(None)
    try:
        with pytest.raises(PeerError, match=r"URL (host|port) must"):
            await client.members(url)
    finally:
        await client.close()
