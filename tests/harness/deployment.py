"""Start the reference deployment: three members on loopback with mutual TLS on both ports and authentication enabled.

Clients are identified by their certificate, as a user who is not root and may only read and write under `PREFIX`.
"""

from __future__ import annotations

import contextlib
import re
import subprocess
import time
import urllib.request
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dualmode.api import authpb
from dualmode.api import etcdserverpb as pb
from tests.harness.cluster import Cluster, ClusterMember
from tests.harness.costs import cpu_seconds, resident_mib
from tests.harness.grpc_client import Client, connect
from tests.harness.processes import free_port
from tests.harness.programs import FLAGS, has_flag, is_etcd, member_command, snapshot_tool
from tests.harness.servers import Certificates, Server, make_certificates

PREFIX: Final = b"/app/"
KEYS: Final = 5000
VALUE_BYTES: Final = 256
#: The common name of the client certificate.
_USER: Final = "interop-client"
_ELECTION_SECONDS: Final = 60.0
_PUTS_PER_TXN: Final = 100


def put_all(client: Client, keys: Sequence[bytes], value: bytes) -> None:
    """Put `keys` in transactions of 100."""
    for first in range(0, len(keys), _PUTS_PER_TXN):
        puts = [pb.PutRequest(key=key, value=value) for key in keys[first : first + _PUTS_PER_TXN]]
        client.Txn(success=[pb.RequestOp(request_put=put) for put in puts])


def key(number: int) -> bytes:
    """Return one of the `KEYS` keys that exist from the start."""
    return PREFIX + b"keys/%07d" % number


@dataclass
class Deployment:
    """A running cluster. Each member also has a plaintext metrics port, which is only used to observe it."""

    members: list[Server]
    metrics_ports: list[int]
    tls: Certificates | None

    def metric(self, member: Server, name: str) -> float:
        """Return the value of an unlabelled metric, or 0 if the member does not respond."""
        url = f"http://127.0.0.1:{self.metrics_ports[self.members.index(member)]}/metrics"
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=10) as response:
                found = re.search(rf"^{name} (\S+)$", response.read().decode(), re.MULTILINE)
        except OSError:
            return 0.0
        return float(found[1]) if found else 0.0

    def leader(self) -> Server:
        """Wait until exactly one member reports that it is the leader, and return it."""
        deadline = time.monotonic() + _ELECTION_SECONDS
        while len(found := [item for item in self.members if self.metric(item, "etcd_server_is_leader")]) != 1:
            if time.monotonic() > deadline:
                raise TimeoutError(f"the cluster elected no leader within {_ELECTION_SECONDS:g} s")
            time.sleep(0.1)
        return found[0]

    def followers(self) -> list[Server]:
        """Return the members other than the leader."""
        leader = self.leader()
        return [member for member in self.members if member is not leader]

    def cpu_seconds(self) -> float:
        """Return the CPU time that all members together have used."""
        return sum(cpu_seconds(member.process.pid) for member in self.members)

    def resident_mib(self) -> float:
        """Return the resident memory of the largest member."""
        return max(resident_mib(member.process.pid) for member in self.members)


@contextlib.contextmanager
def deployed(
    programs: Sequence[str],
    directory: Path,
    flags: Sequence[str] = (),
    client_is_root: bool = False,
    snapshot: Path | None = None,
    wrapper: Sequence[str] = (),
) -> Iterator[Deployment]:
    """Run the reference deployment with one member for each of `programs`, as `tests.harness.programs` names them."""
    with started(programs, directory, flags, make_certificates(directory / "tls"), snapshot, wrapper) as deployment:
        _prepare(deployment, client_is_root)
        yield deployment


@contextlib.contextmanager
def started(
    programs: Sequence[str],
    directory: Path,
    flags: Sequence[str] = (),
    tls: Certificates | None = None,
    snapshot: Path | None = None,
    wrapper: Sequence[str] = (),
) -> Iterator[Deployment]:
    """Run a cluster without authentication, with one member for each of `programs`, empty or from `snapshot`.

    `wrapper` is a command that runs each member.
    """
    directory.mkdir(exist_ok=True)
    named = {f"m{number}": program for number, program in enumerate(programs)}

    def own_flags(name: str) -> list[str]:
        """Give etcd a separate HTTP port, because its gRPC server is faster when it has a TLS port to itself."""
        if tls and is_etcd(named[name]) and has_flag(named[name], "--listen-client-http-urls"):
            return [f"--listen-client-http-urls=https://127.0.0.1:{free_port()}"]
        return []

    def restore(member: ClusterMember) -> None:
        command = [*snapshot_tool(named[member.name]), "snapshot", "restore", str(snapshot), "--skip-hash-check"]
        command += [f"--name={member.name}", f"--data-dir={member.directory}"]
        command += [
            f"--initial-cluster={cluster.initial_cluster()}",
            f"--initial-advertise-peer-urls={member.peer_url}",
        ]
        subprocess.run(command, check=True, capture_output=True)

    with Cluster(
        directory, (*FLAGS, *flags), tls, has_relays=False, has_metrics_ports=True, probe="/health"
    ) as cluster:
        members = [
            cluster.prepare(name, (*wrapper, *member_command(program)), own_flags(name))
            for name, program in named.items()
        ]
        if snapshot is not None:
            with ThreadPoolExecutor() as pool:
                list(pool.map(restore, members))
        for member in members:
            cluster.launch(member, cluster.initial_cluster(), "new")
        for member in members:
            member.running.wait_ready()
        cluster.learn_ids()
        yield Deployment([member.server for member in members], [member.metrics_port for member in members], tls)


def _prepare(deployment: Deployment, client_is_root: bool) -> None:
    """Write the initial keys, create the users and enable authentication."""
    permission = authpb.Permission(permType=authpb.Permission.READWRITE, key=PREFIX, range_end=PREFIX[:-1] + b"0")
    with connect(deployment.leader()) as client:
        put_all(client, [key(number) for number in range(KEYS)], bytes(VALUE_BYTES))
        for name in ("root", _USER):
            client.UserAdd(name=name, options=authpb.UserAddOptions(no_password=True))
            client.RoleAdd(name=name)
            client.UserGrantRole(user=name, role=name)
        client.RoleGrantPermission(name=_USER, perm=permission)
        if client_is_root:
            client.UserGrantRole(user=_USER, role="root")
        client.AuthEnable()
    for member in deployment.members:  # a linearizable read waits until the member has enabled authentication
        with connect(member) as client:
            client.Range(key=key(0))
