"""`dualmode proxy --mode tcp` and the real `etcd gateway start`, through the same scenarios."""

from __future__ import annotations

import json
import signal
import ssl
import subprocess
from pathlib import Path

import pytest

from tests.harness.cluster import Cluster
from tests.harness.grpc_client import Client
from tests.harness.processes import environment, free_port, is_http_ok
from tests.harness.proxy_process import ProxyProcess
from tests.harness.servers import DUALMODE, ETCD, ETCDCTL, Certificates, make_certificates, start_etcd
from tests.harness.waiting import eventually

pytestmark = pytest.mark.interop

PROGRAMS = {"dualmode": (*DUALMODE, "proxy", "--mode=tcp"), "etcd": (str(ETCD), "gateway", "start")}


class Gateway(ProxyProcess):
    """An etcd or dualmode gateway, configured with their shared flags; ready once a member responds through it."""

    def __init__(self, program: str, directory: Path, *flags: str, context: ssl.SSLContext | None = None) -> None:
        super().__init__([*PROGRAMS[program], "--listen-addr=OWN", *flags], directory, "/version", context)


def ctl(target: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [str(ETCDCTL), f"--endpoints={target}", "--command-timeout=5s", *arguments],
        capture_output=True,
        text=True,
        check=False,
        timeout=20,
        env=environment() | {"ETCDCTL_API": "3"},
    )


def ctl_output(target: str, *arguments: str) -> str:
    result = ctl(target, *arguments)
    assert result.returncode == 0, result.stderr
    return result.stdout.strip()


@pytest.mark.full
@pytest.mark.parametrize("program", PROGRAMS)
def test_the_gateway_fails_over_and_reuses_a_recovered_member(tmp_path: Path, program: str) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_new({"e0": "etcd", "e1": "dualmode", "e2": "etcd"})
        cluster.wait_for_leader()
        cluster.move_leader("e2")  # e2 stays up, so that no election affects the test
        first, second = cluster.members["e0"], cluster.members["e1"]
        flags = f"--endpoints={first.target},http://{second.target}", "--retry-delay=300ms"
        with Gateway(program, tmp_path, *flags) as gateway:
            assert ctl_output(gateway.target, "put", "a", "1") == "OK"
            # Each call opens a new connection, and the gateway assigns them round-robin.
            assert {serving_member_id(gateway) for _ in range(4)} == {first.id, second.id}
            cluster.kill("e0")
            for number in range(3):
                assert ctl_output(gateway.target, "put", "a", f"after {number}") == "OK"
            assert {serving_member_id(gateway) for _ in range(3)} == {second.id}
            cluster.restart("e0")
            eventually(lambda: serving_member_id(gateway) == first.id, "the first member is used again")
            cluster.kill("e1")
            assert ctl_output(gateway.target, "get", "a", "--print-value-only") == "after 2"


def serving_member_id(gateway: Gateway) -> int:
    """Return the ID of the member that serves a call."""
    response = json.loads(ctl_output(gateway.target, "get", "a", "--consistency=s", "--write-out=json"))
    return int(response["header"]["member_id"])


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return make_certificates(tmp_path_factory.mktemp("gateway-certs"))


@pytest.mark.parametrize("program", PROGRAMS)
def test_tls_passes_through(tmp_path: Path, certificates: Certificates, program: str) -> None:
    """The member sees the client's own certificate, and refuses a client without one."""
    with start_etcd(tmp_path, certificates) as server:
        context = certificates.client_context()
        with Gateway(program, tmp_path, f"--endpoints={server.url}", context=context) as gateway:
            url, ca_flag = f"https://{gateway.target}", f"--cacert={certificates.authority}"
            pair = [f"--cert={certificates.client_certificate}", f"--key={certificates.client_key}"]
            assert ctl_output(url, ca_flag, *pair, "put", "a", "1") == "OK"
            assert ctl_output(url, ca_flag, *pair, "get", "a", "--print-value-only") == "1"
            assert ctl(url, ca_flag, "--command-timeout=1s", "get", "a").returncode != 0
            assert ctl(gateway.target, "--command-timeout=1s", "get", "a").returncode != 0


def test_the_gateway_writes_no_files_and_stops_gracefully_with_clients_connected(tmp_path: Path) -> None:
    with start_etcd(tmp_path) as server:
        directory = tmp_path / "empty"
        directory.mkdir()
        metrics = free_port()
        flags = (
            f"--endpoints={server.url}",
            f"--data-dir={directory / 'kept'}",
            f"--listen-metrics-urls=http://127.0.0.1:{metrics}",
        )
        with Gateway("dualmode", tmp_path, *flags) as gateway:
            client = Client(gateway.target)
            client.Put(key=b"a", value=b"1")
            assert is_http_ok("127.0.0.1", metrics, "/health")
            assert not is_http_ok("127.0.0.1", gateway.port, "/proxy/health"), "the path is forwarded to the member"
            server.process.kill()
            eventually(lambda: not is_http_ok("127.0.0.1", gateway.port, "/version"), "the member is unreachable")
            eventually(
                lambda: not is_http_ok("127.0.0.1", metrics, "/health"), "the gateway reports that no endpoint is left"
            )
            client.close()
            assert gateway.process.stop() == 0
        assert list(directory.iterdir()) == []


@pytest.mark.parametrize(
    ("flags", "code", "message"),
    [
        (
            ["--listen-addr=127.0.0.1:23790", "--endpoints=http://127.0.0.1:23790"],
            2,
            "is this proxy's own listen address",
        ),
        (
            ["--listen-addr=127.0.0.1:23790", "--endpoints=http://localhost:23790"],
            1,
            "is this proxy's own listen address",
        ),
        (["--proxy=readonly"], 2, "--proxy readonly cannot be used with --mode tcp"),
        (["--endpoints=http://:1"], 1, "URL must name a host"),
    ],
)
def test_invalid_options_prevent_startup(tmp_path: Path, flags: list[str], code: int, message: str) -> None:
    """A gateway refuses to forward to itself, to be read-only (it cannot see requests), or to use a hostless URL."""
    result = subprocess.run(
        [*PROGRAMS["dualmode"], *flags],
        capture_output=True,
        text=True,
        check=False,
        timeout=30,
        env=environment(),
        cwd=Path(__file__).parents[3],
    )
    assert result.returncode == code, result.stderr
    assert message in result.stderr


def test_the_gateway_exits_cleanly_while_a_watch_is_open(tmp_path: Path) -> None:
    with start_etcd(tmp_path) as server, Gateway("dualmode", tmp_path, f"--endpoints={server.url}") as gateway:
        ctl_output(gateway.target, "put", "a", "1")
        watcher = subprocess.Popen(
            [str(ETCDCTL), f"--endpoints={gateway.target}", "watch", "a", "--rev=1"],
            stdout=subprocess.PIPE,
            text=True,
            env=environment() | {"ETCDCTL_API": "3"},
        )
        assert watcher.stdout is not None
        try:
            assert [watcher.stdout.readline().strip() for _ in range(3)] == ["PUT", "a", "1"]
            assert gateway.process.stop() == 0
        finally:
            watcher.send_signal(signal.SIGKILL)
            watcher.communicate()
