"""etcd's proxy command lines, run unchanged against etcd and dualmode, with and without TLS on each port."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import httpx
import pytest

from dualmode.config.settings import UpstreamTls
from dualmode.proxy.endpoints.tls import EndpointTls
from tests.harness.grpc_client import Client, try_put
from tests.harness.processes import ServerProcess, free_port, is_http_ok, is_listening
from tests.harness.servers import DUALMODE, ETCD, Certificates, Server, make_certificates, start_dualmode, start_etcd
from tests.harness.waiting import eventually

pytestmark = [pytest.mark.interop, pytest.mark.slow]
PROGRAMS = {"etcd": (str(ETCD),), "dualmode": DUALMODE}
both_programs = pytest.mark.parametrize("program", PROGRAMS)


@pytest.fixture(scope="module")
def tls(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return make_certificates(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def members(tmp_path_factory: pytest.TempPathFactory, tls: Certificates) -> Iterator[dict[bool, Server]]:
    """Two single-member clusters, keyed by whether they require mutual TLS."""
    with ExitStack() as stack:
        yield {
            is_tls: stack.enter_context(start_etcd(tmp_path_factory.mktemp("member"), tls if is_tls else None))
            for is_tls in (False, True)
        }


@contextmanager
def running(program: str, directory: Path, port: int, command_line: str) -> Iterator[ServerProcess]:
    with ServerProcess(
        f"{program}-{port}", [*PROGRAMS[program], *command_line.split()], directory, lambda: is_listening(port)
    ) as process:
        yield process


def assert_forwards(port: int, client_tls: Certificates | None, member: Server) -> None:
    key = f"through-{port}"
    with Client(f"127.0.0.1:{port}", client_tls) as client, Client(member.target, member.tls) as direct:
        eventually(lambda: try_put(client, key), "a put through the proxy succeeds")
        assert direct.Range(key=key.encode()).kvs[0].value == b"v"


@both_programs
@pytest.mark.parametrize("listener_tls", [False, True], ids=["plain-listener", "tls-listener"])
@pytest.mark.parametrize("member_tls", [False, True], ids=["plain-member", "tls-member"])
def test_grpc_proxy_forwards_calls_and_reports_health(
    program: str, listener_tls: bool, member_tls: bool, members: dict[bool, Server], tls: Certificates, tmp_path: Path
) -> None:
    port, metrics_port, member = free_port(), free_port(), members[member_tls]
    # Only the first of the repeated endpoints exists.
    command_line = f"grpc-proxy start --endpoints {member.target} --endpoints 127.0.0.1:{free_port()}"
    command_line += f" --listen-addr 127.0.0.1:{port} --advertise-client-url 127.0.0.1:{port}"
    command_line += f" --metrics-addr http://127.0.0.1:{metrics_port}"
    if member_tls:
        command_line += f" --cacert {tls.authority} --cert {tls.nameless} --key {tls.nameless_key}"
    if listener_tls:
        command_line += (
            f" --cert-file {tls.server_certificate} --key-file {tls.server_key} --trusted-ca-file {tls.authority}"
        )
    with running(program, tmp_path, port, command_line):
        assert_forwards(port, tls if listener_tls else None, member)
        for path in ("/health", "/proxy/health"):
            eventually(lambda path=path: is_http_ok("127.0.0.1", metrics_port, path), path)


@both_programs
@pytest.mark.parametrize("member_tls", [False, True], ids=["plain", "tls"])
def test_gateway_forwards_calls(program: str, member_tls: bool, members: dict[bool, Server], tmp_path: Path) -> None:
    port, member = free_port(), members[member_tls]
    command_line = (
        f"gateway start --endpoints {member.target} --endpoints 127.0.0.1:{free_port()} --listen-addr localhost:{port}"
    )
    with running(program, tmp_path, port, command_line):
        assert_forwards(port, member.tls, member)


@both_programs
@pytest.mark.parametrize("client_tls", [False, True], ids=["plain-clients", "tls-clients"])
@pytest.mark.parametrize("peer_tls", [False, True], ids=["plain-peers", "tls-peers"])
def test_proxy_on_forwards_http_requests(
    program: str, client_tls: bool, peer_tls: bool, tls: Certificates, tmp_path: Path
) -> None:
    """`--proxy on` is etcd's HTTP proxy mode, which finds the members through the peer URLs in --initial-cluster."""
    port, scheme = free_port(), "https" if client_tls else "http"
    peer_url = f"{'https' if peer_tls else 'http'}://127.0.0.1:{free_port()}"
    shared = f"--initial-cluster=etcd={peer_url}"
    if peer_tls:
        shared += f" --peer-cert-file={tls.peer_certificate} --peer-key-file={tls.peer_key}"
        shared += f" --peer-trusted-ca-file={tls.authority} --peer-client-cert-auth"
    flags = (*shared.split(), f"--listen-peer-urls={peer_url}", f"--initial-advertise-peer-urls={peer_url}")
    command_line = (
        f"--proxy on --data-dir {tmp_path / 'proxy'} --listen-client-urls {scheme}://127.0.0.1:{port} {shared}"
    )
    if client_tls:
        command_line += (
            f" --cert-file {tls.server_certificate} --key-file {tls.server_key} --trusted-ca-file {tls.authority}"
        )
    verify: ssl.SSLContext | bool = tls.client_context() if client_tls else False
    with start_etcd(tmp_path, tls if client_tls else None, flags), running(program, tmp_path, port, command_line):
        url = f"{scheme}://127.0.0.1:{port}/version"
        eventually(lambda: "etcdserver" in httpx.get(url, verify=verify).text, "the member's version is returned")


def test_proxy_on_never_presents_a_certificate_that_names_a_user(tls: Certificates) -> None:
    """A member would treat every client without a token as the user in the certificate's common name.

    `is_borrowed` means that `--proxy on` took the files from its peer or listener flags. Only the CA is kept.
    """
    named = str(tls.peer_certificate), str(tls.peer_key), str(tls.authority)
    loaded = EndpointTls(UpstreamTls(*named, "", skip_verify=False, is_borrowed=True)).load()
    assert (loaded.settings.cert_file, loaded.settings.trusted_ca_file) == ("", str(tls.authority))


def test_grpc_proxy_writes_no_files(members: dict[bool, Server], tmp_path: Path) -> None:
    """The default data directory is derived from --name, which here points into an empty directory."""
    port, empty = free_port(), tmp_path / "empty"
    empty.mkdir()
    command_line = (
        f"grpc-proxy start --endpoints {members[False].target} --listen-addr 127.0.0.1:{port} --name {empty}/p"
    )
    with running("dualmode", tmp_path, port, command_line):
        assert_forwards(port, None, members[False])
    assert list(empty.iterdir()) == []


def test_a_proxy_is_healthy_when_the_member_serves_http_on_another_port(tmp_path: Path) -> None:
    port, http_port, grpc_port = free_port(), free_port(), free_port()
    member = f"member --data-dir {tmp_path / 'm'} --listen-client-http-urls http://127.0.0.1:{http_port}"
    member += f" --listen-client-urls http://127.0.0.1:{grpc_port} --advertise-client-urls http://127.0.0.1:{grpc_port}"
    member += f" --listen-peer-urls http://127.0.0.1:{free_port()}"
    command_line = f"grpc-proxy start --endpoints 127.0.0.1:{grpc_port} --listen-addr 127.0.0.1:{port}"
    with running("dualmode", tmp_path, grpc_port, member), running("dualmode", tmp_path, port, command_line):
        eventually(lambda: is_http_ok("127.0.0.1", port, "/health"), "/health")


@pytest.mark.parametrize("command", ["grpc-proxy start", "proxy --workers 2"])
def test_a_proxy_follows_a_new_cluster_at_the_same_address(tmp_path: Path, command: str) -> None:
    port = free_port()
    with start_dualmode(tmp_path) as member:
        command_line = f"{command} --endpoints {member.target} --listen-addr 127.0.0.1:{port} --follow-any-cluster"
        with running("dualmode", tmp_path, port, command_line):
            assert_forwards(port, None, member)
            member.stop()
            member.process.command += [f"--data-dir={tmp_path / 'restored'}", "--initial-cluster-token=second"]
            member.start()
            assert_forwards(port, None, member)
