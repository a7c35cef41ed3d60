"""The servers under test: one member or three, of dualmode or etcd, and which of them receive the load."""

from __future__ import annotations

import contextlib
import resource
import shutil
import sys
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field
from pathlib import Path

import click
import grpc

from benchmarks import authorised
from benchmarks.costs import cpu_seconds, resident_mib
from benchmarks.http2_client import Header
from benchmarks.workloads import Topology
from tests.interop.clusters.cluster import eventually
from tests.interop.grpc_client import Client, connect
from tests.interop.processes import ServerFailedError, ServerProcess, free_port, is_http_ok
from tests.interop.servers import DUALMODE, ETCD, START_ATTEMPTS, Certificates, Server, make_certificates, start_member

#: Where `make wheel` puts the compiled modules.
COMPILED = Path(__file__).parents[1] / "build" / "compiled"
# -P keeps the plain modules in the current directory off the import path.
COMPILED_DUALMODE = ("env", f"PYTHONPATH={COMPILED}", sys.executable, "-P", "-m", "dualmode")
PROGRAMS: dict[str, tuple[str, ...]] = {
    "etcd": (str(ETCD),),
    "dualmode": (*DUALMODE, "member"),
    "compiled": (*COMPILED_DUALMODE, "member"),
}
#: The option of the benchmarks that measure several programs in turn.
PROGRAMS_OPTION = click.option(
    "--program",
    "programs",
    multiple=True,
    default=("etcd", "dualmode"),
    show_default=True,
    help="etcd, dualmode, compiled, or the path of an etcd binary. Repeatable.",
)
#: The flags for both programs. fsync stays enabled, and the data directories share a file system.
FLAGS = ("--snapshot-count=100000", "--quota-backend-bytes=4294967296")
#: Long timeouts, so that a leader that competes for a few cores is not deposed.
CLUSTER_FLAGS = ("--heartbeat-interval=500", "--election-timeout=5000")


class OpenCertificates(Certificates):
    """Certificates for a server that does not require client certificates, which h2load cannot present."""

    def server_flags(self) -> list[str]:
        return [f"--cert-file={self.server_certificate}", f"--key-file={self.server_key}"]


def open_certificates(directory: Path) -> Certificates:
    """Generate certificates for this run."""
    return OpenCertificates(**asdict(make_certificates(directory)))


@dataclass
class Target:
    """The members under test, a client for each, and the headers that the load generator must send."""

    servers: list[Server]
    clients: list[Client] = field(init=False)
    headers: tuple[Header, ...] = ()

    def __post_init__(self) -> None:
        self.clients = [connect(server) for server in self.servers]

    def turn_auth_on(self) -> None:
        """Enable authentication and make all later calls as an ordinary user. Each use extends the token's lifetime."""
        self.close()
        client = authorised.turn_on(self.servers[0])
        self.clients = [client]
        self.headers = ((b"token", client.token.encode()),)

    @property
    def client(self) -> Client:
        return self.clients[0]

    def leader(self) -> int:
        """Return the index of the current leader.

        A single member is not queried, because newer etcd releases require a token for Status if authentication is
        enabled.
        """
        if len(self.servers) == 1:
            return 0

        def found() -> list[int]:
            leading = []
            for number, client in enumerate(self.clients):
                with contextlib.suppress(grpc.RpcError):
                    status = client.Status()
                    if status.leader == status.header.member_id:
                        leading.append(number)
            return leading if len(leading) == 1 else []

        try:
            return int(eventually(found, "a leader")[0])
        except AssertionError as error:
            logs = "\n".join(server.process.describe() for server in self.servers)
            raise AssertionError(f"{error}\n{logs}") from None

    def loaded(self, topology: Topology) -> list[Server]:
        """Return the members that receive the load."""
        return self.servers if topology.is_spread else [self.servers[self.leader()]]

    def settle(self, key: bytes) -> None:
        """Wait until every member has applied all acknowledged writes, because that cost belongs to the run."""
        for client in self.clients:
            client.Range(key=key)

    def cpu_seconds(self) -> float:
        """Return the total CPU time of all members."""
        return sum(cpu_seconds(server.process.pid) for server in self.servers)

    def resident_mib(self) -> float:
        """Return the resident memory of the largest member."""
        return max(resident_mib(server.process.pid) for server in self.servers)

    def restart(self) -> float:
        """Restart a single-member target, and return the seconds from its launch until it is healthy."""
        self.close()
        self.servers[0].stop()
        began = time.monotonic()
        self.servers[0].start()
        took = time.monotonic() - began
        self.__post_init__()
        return took

    def close(self) -> None:
        for client in self.clients:
            client.close()


def open_files() -> int:
    """Raise the open file limit to the hard limit and return it. The servers and h2load inherit it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return hard


@contextlib.contextmanager
def started(
    program: str,
    name: str,
    topology: Topology,
    directory: Path,
    tls: Certificates | None = None,
    cluster_flags: tuple[str, ...] = CLUSTER_FLAGS,
) -> Iterator[Target]:
    """Run the members of a topology, named after `name`. `program` is a key of PROGRAMS or an etcd binary's path."""
    command = PROGRAMS.get(program, (program,))
    with contextlib.ExitStack() as stack:
        if topology.members == 1:
            servers = [stack.enter_context(start_member(command, name, directory, tls, FLAGS))]
        else:
            servers = stack.enter_context(_cluster(command, name, topology.members, directory, cluster_flags))
        target = Target(servers)
        stack.callback(target.close)
        if topology.has_auth:
            target.turn_auth_on()
        yield target


@contextlib.contextmanager
def _cluster(
    program: tuple[str, ...], name: str, members: int, directory: Path, flags: tuple[str, ...]
) -> Iterator[list[Server]]:
    """Run a new cluster on loopback, whose members connect to each other directly."""
    for attempt in range(1, START_ATTEMPTS + 1):
        servers = _make_cluster(program, [f"{name}-{number}" for number in range(members)], directory, flags)
        try:
            for server in servers:
                server.process.launch()
            for server in servers:
                server.process.wait_ready()
            break
        except ServerFailedError:  # another process may have taken a port first
            for server in servers:
                server.process.kill()
                shutil.rmtree(server.data_directory, ignore_errors=True)
            if attempt == START_ATTEMPTS:
                raise
    try:
        yield servers
    finally:
        for server in servers:
            server.stop()


def _make_cluster(program: tuple[str, ...], names: list[str], directory: Path, flags: tuple[str, ...]) -> list[Server]:
    peer_urls = {name: f"http://127.0.0.1:{free_port()}" for name in names}
    initial = ",".join(f"{name}={url}" for name, url in peer_urls.items())
    servers = []
    for name, peer_url in peer_urls.items():
        port = free_port()
        url = f"http://127.0.0.1:{port}"
        command = [
            *program,
            f"--name={name}",
            f"--data-dir={directory / name}.etcd",
            f"--listen-client-urls={url}",
            f"--advertise-client-urls={url}",
            f"--listen-peer-urls={peer_url}",
            f"--initial-advertise-peer-urls={peer_url}",
            f"--initial-cluster={initial}",
            *FLAGS,
            *flags,
        ]
        process = ServerProcess(name, command, directory, lambda port=port: is_http_ok("127.0.0.1", port, "/health"))  # type: ignore[misc]
        servers.append(Server(name, url, directory / f"{name}.etcd", process, None))
    return servers
