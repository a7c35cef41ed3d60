"""Endpoint failover, retries and logins."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

import dualmode
from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.endpoints import ServerEndpoint as Endpoint
from dualmode.client.drivers.on_asyncio import _Flag
from dualmode.client.status import CallError, lost
from dualmode.main import main
from dualmode.urls import parse_address
from tests.client.authentication import enable_authentication
from tests.client.programs import OpenClient, on_every_driver
from tests.harness.servers import Certificates, Server


@pytest.fixture(autouse=True)
def short_connect_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dualmode.client.core.cluster._FIRST_CONNECT_SECONDS", 0.3)


@pytest.fixture
def silent() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener


def address_of(listener: socket.socket) -> str:
    return f"127.0.0.1:{listener.getsockname()[1]}"


@pytest.mark.slow
@on_every_driver
@pytest.mark.parametrize("kind", ["get", "put", "snapshot", "watch", "lock"])
def test_a_frozen_first_endpoint_is_skipped(
    run, etcd: Server, silent: socket.socket, tmp_path: Path, kind: str
) -> None:
    """`silent` accepts connections but never responds. The endpoint in use moves to the front of `endpoints`."""

    async def program(open_client: OpenClient) -> None:
        async with open_client(address_of(silent), etcd.target, timeout=30) as client:
            calls = {
                "get": lambda: client.get("left"),
                "put": lambda: client.put("left", "x"),
                "snapshot": lambda: client.snapshot(tmp_path / "data"),
                "watch": lambda: client.watch("left").__aenter__(),
                "lock": lambda: client.lock(str(tmp_path)).acquire(),
            }
            await calls[kind]()
            assert client.endpoints[0] == etcd.url

    run(program)


@pytest.mark.slow
def test_a_snapshot_skips_a_frozen_endpoint_within_the_default_timeout(
    etcd: Server, silent: socket.socket, tmp_path: Path
) -> None:
    """With a longer timeout, the keepalive would end the attempt even if nothing else limited it."""
    with dualmode.Client(address_of(silent), etcd.target) as client:
        assert client.snapshot(tmp_path / "data") > 0


@pytest.mark.slow
@pytest.mark.parametrize("words", [["get", "a"], ["put", "a", "b"]])
def test_ctl_skips_a_frozen_first_endpoint(etcd: Server, silent: socket.socket, words: list[str]) -> None:
    assert main(["ctl", f"--endpoints={address_of(silent)},{etcd.target}", "--command-timeout=30s", *words], {}) == 0


class FakeLink:
    def flag(self) -> _Flag:
        return _Flag()


class LinkWithFrozenServer:
    """A link to one frozen server and one that responds."""

    is_closed = False

    async def pause(self, seconds: float) -> None:
        raise AssertionError("a write that may have been applied must not be retried")

    async def unary(self, server: Endpoint, path: str, message: bytes, metadata: object, *_: object) -> bytes:
        if server.url.port == 1:
            raise lost("SETTINGS were not acknowledged", may_have_left=True)
        return b"done"


def test_an_endpoint_is_skipped_after_a_failed_write() -> None:
    """Port 1 fails after the write may have been sent, so it is not retried. The next call goes to port 2."""
    endpoints = [Endpoint(parse_address(f"http://127.0.0.1:{port}"), None) for port in (1, 2)]
    cluster = Cluster(LinkWithFrozenServer(), endpoints, "", "", 60)
    with pytest.raises(CallError, match="SETTINGS"):
        asyncio.run(cluster.call_raw("/write", b""))
    assert asyncio.run(cluster.call_raw("/write", b"")) == b"done"


@pytest.mark.slow
def test_snapshots_and_lease_refreshes_fail_over_and_log_in_again(etcd: Server, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        closed_address = address_of(listener)
    with dualmode.Client(etcd.target) as client:
        lease_id = client.lease(60, keep_alive=False).grant().id
    with dualmode.Client(closed_address, etcd.target) as client:
        assert client.snapshot(tmp_path / "data") > 0
    with dualmode.Client(closed_address, etcd.target) as client:
        assert client.refresh_lease(lease_id) == 60
    with dualmode.Member(bcrypt_cost=4) as member:
        with member.client() as client:
            lease = client.lease(600, keep_alive=False).grant()
            enable_authentication(client, "x")
        with member.client(user="root", password="x") as client:
            for _ in range(2):
                assert client.snapshot(tmp_path / "data") > 0
                member.stop()  # invalidates the tokens
                member.start()
                assert client.refresh_lease(lease) == 600
                member.stop()
                member.start()


@pytest.mark.slow
def test_concurrent_calls_share_a_connection_attempt_to_a_silent_endpoint(
    tls_etcd: Server, certificates: Certificates, silent: socket.socket
) -> None:
    files = {"cert_file": certificates.client_certificate, "key_file": certificates.client_key}
    endpoints = f"https://{address_of(silent)}", tls_etcd.target

    async def program() -> None:
        async with dualmode.AsyncClient(*endpoints, ca_file=certificates.authority, **files) as client:
            await asyncio.gather(*(client.get("a") for _ in range(20)))

    asyncio.run(program())
    silent.settimeout(0)
    connections = 0
    while True:
        try:
            silent.accept()[0].close()
        except BlockingIOError:
            break
        connections += 1
    assert 1 <= connections < 5  # a slow machine may need another round


class LinkThatRejectsOldTokens(FakeLink):
    """A link to a server that rejects earlier tokens and is slow to check passwords."""

    is_closed = False

    def __init__(self) -> None:
        self._is_refused = asyncio.Event()
        self._failures = 1

    async def pause(self, seconds: float) -> None:
        await self._is_refused.wait()

    async def unary(self, server: Endpoint, path: str, message: bytes, metadata: object, *_: object) -> bytes:
        if path.endswith("Authenticate"):
            self._is_refused.set()
            for _ in range(5):
                await asyncio.sleep(0)
            return pb.AuthenticateResponse(token="new").SerializeToString()
        if path == "/lost" and self._failures:
            self._failures = 0
            raise lost("it was not there yet", may_have_left=False)
        if metadata != (("token", "new"),):
            refusal = errors.INVALID_AUTH_TOKEN if metadata else errors.USER_EMPTY
            raise CallError(refusal.code, refusal.message)
        return b"done"


def test_no_call_is_sent_without_a_token_during_a_login() -> None:
    """`/known` is rejected for its old token and starts a slow login, during which `/lost` is retried.

    The fake link fails any call that carries no token, so the retry must not be sent without one.
    """

    async def program() -> list[bytes]:
        endpoint = Endpoint(parse_address("http://127.0.0.1:1"), None)
        cluster = Cluster(LinkThatRejectsOldTokens(), [endpoint], "root", "secret", 10)
        cluster._token = (("token", "old"),)
        return await asyncio.gather(*[cluster.call_raw(path, b"") for path in ("/lost", "/known")])

    assert asyncio.run(program()) == [b"done", b"done"]


class LinkWithExpiredTokens(FakeLink):
    """A link to a server whose tokens are already expired when it issues them."""

    is_closed = False

    def __init__(self) -> None:
        self.logins = 0

    async def pause(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def unary(self, server: Endpoint, path: str, message: bytes, metadata: object, *_: object) -> bytes:
        if path.endswith("Authenticate"):
            self.logins += 1
            return pb.AuthenticateResponse(token="expired").SerializeToString()
        raise CallError(errors.INVALID_AUTH_TOKEN.code, errors.INVALID_AUTH_TOKEN.message)


def test_repeated_logins_back_off() -> None:
    """Each login costs the server a password check."""
    link = LinkWithExpiredTokens()
    # The last argument is the timeout, in seconds.
    cluster = Cluster(link, [Endpoint(parse_address("http://127.0.0.1:1"), None)], "root", "secret", 0.5)
    with pytest.raises(CallError, match="invalid auth token"):
        asyncio.run(cluster.call_raw("/any", b""))
    assert link.logins < 20


class UnreachableLink:
    """A link to unreachable machines, with a clock that advances while it waits for a connection."""

    is_closed = False

    def __init__(self) -> None:
        self.now = 0.0

    def monotonic(self) -> float:
        return self.now

    async def pause(self, seconds: float) -> None:
        self.now += seconds

    async def unary(
        self,
        server: Endpoint,
        path: str,
        message: bytes,
        metadata: object,
        timeout: float,
        connect_seconds: float,
        _: bool,
    ) -> bytes:
        self.now += connect_seconds
        raise lost("no answer in time", may_have_left=False)


@pytest.mark.parametrize("endpoints", [1, 2, 5])
def test_all_attempts_share_one_timeout(monkeypatch: pytest.MonkeyPatch, endpoints: int) -> None:
    """With a timeout of 8 s, the call gives up after about 8 s of fake time, however many endpoints it tries."""
    link = UnreachableLink()
    monkeypatch.setattr("dualmode.client.core.cluster.monotonic", link.monotonic)
    servers = [Endpoint(parse_address(f"http://127.0.0.1:{port}"), None) for port in range(1, endpoints + 1)]
    with pytest.raises(CallError, match="no answer in time"):
        asyncio.run(Cluster(link, servers, "", "", 8).call_raw("/any", b""))
    assert 7 < link.now < 8.1


@contextmanager
def unreachable() -> Iterator[str]:
    """Yield a loopback address that never completes a connection, because its accept queue is full."""
    with socket.socket() as full, ExitStack() as waiting:
        full.bind(("127.0.0.1", 0))
        full.listen(0)
        for _ in range(2):
            connection = waiting.enter_context(socket.socket())
            connection.setblocking(False)
            connection.connect_ex(full.getsockname())
        yield f"127.0.0.1:{full.getsockname()[1]}"


@on_every_driver
def test_an_unreachable_host_is_skipped(run, etcd: Server) -> None:
    async def program(open_client: OpenClient) -> None:
        with unreachable() as address:
            async with open_client(address, etcd.target) as client:
                assert await client.count("none") == 0

    run(program)
