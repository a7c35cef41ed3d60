"""Start the reference deployment: three members on loopback with mutual TLS on both ports and authentication enabled.

Clients are identified by their certificate, as a user who is not root and may only read and write under `PREFIX`.
"""

from __future__ import annotations

import contextlib
import functools
import re
import subprocess
import time
import urllib.request
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.authorised import ask
from benchmarks.costs import cpu_seconds, resident_mib
from benchmarks.measure import put_all
from benchmarks.targets import FLAGS, PROGRAMS
from dualmode.api import authpb
from tests.interop.grpc_client import connect
from tests.interop.processes import ServerProcess, free_port, is_http_ok
from tests.interop.servers import Certificates, Server, make_certificates

PREFIX: Final = b"/app/"
KEYS: Final = 5000
VALUE_BYTES: Final = 256
#: The common name of the client certificate.
_USER: Final = "interop-client"
_ELECTION_SECONDS: Final = 60.0


def key(number: int) -> bytes:
    """Return one of the `KEYS` keys that exist from the start."""
    return PREFIX + b"keys/%07d" % number


@dataclass
class Deployment:
    """A running cluster. Each member also has a plaintext metrics port, which is only used to observe it."""

    members: list[Server]
    metrics_ports: list[int]
    tls: Certificates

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
        while len(found := [one for one in self.members if self.metric(one, "etcd_server_is_leader")]) != 1:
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
    programs: Sequence[str], directory: Path, flags: Sequence[str] = (), client_is_root: bool = False
) -> Iterator[Deployment]:
    """Run one member for each of `programs`, which are keys of `targets.PROGRAMS` or paths of etcd binaries."""
    deployment = Deployment([], [free_port() for _ in programs], make_certificates(directory / "tls"))
    peer_urls = {f"m{number}": f"https://127.0.0.1:{free_port()}" for number in range(len(programs))}
    for program, name, port in zip(programs, peer_urls, deployment.metrics_ports, strict=True):
        url, data = f"https://127.0.0.1:{free_port()}", directory / f"{name}.etcd"
        command = [
            *PROGRAMS.get(program, (program,)),
            *(f"--name={name}", f"--data-dir={data}", f"--listen-metrics-urls=http://127.0.0.1:{port}"),
            *(f"--listen-client-urls={url}", f"--advertise-client-urls={url}", *deployment.tls.server_flags()),
            *_peer_flags(name, peer_urls, deployment.tls),
            *_etcd_flags(program),
            *FLAGS,
            *flags,
        ]
        process = ServerProcess(name, command, directory, functools.partial(is_http_ok, "127.0.0.1", port, "/health"))
        deployment.members.append(Server(name, url, data, process, deployment.tls))
    with contextlib.ExitStack() as stack:
        for member in deployment.members:
            stack.callback(member.kill)
            member.launch()
        for member in deployment.members:
            member.process.wait_ready()
        _prepare(deployment, client_is_root)
        yield deployment


def _peer_flags(name: str, peer_urls: dict[str, str], tls: Certificates) -> list[str]:
    return [
        f"--listen-peer-urls={peer_urls[name]}",
        f"--initial-advertise-peer-urls={peer_urls[name]}",
        "--initial-cluster=" + ",".join(f"{member}={url}" for member, url in peer_urls.items()),
        f"--peer-cert-file={tls.peer_certificate}",
        f"--peer-key-file={tls.peer_key}",
        f"--peer-trusted-ca-file={tls.authority}",
        "--peer-client-cert-auth",
    ]


def _etcd_flags(program: str) -> list[str]:
    """Give etcd a separate HTTP port if it supports one. Its gRPC server is faster when it has a TLS port to itself."""
    if program in ("dualmode", "compiled"):
        return []
    usage = subprocess.run([PROGRAMS.get(program, (program,))[0], "--help"], capture_output=True, check=False)
    if b"--listen-client-http-urls" not in usage.stdout + usage.stderr:
        return []
    return [f"--listen-client-http-urls=https://127.0.0.1:{free_port()}"]


def _prepare(deployment: Deployment, client_is_root: bool) -> None:
    """Write the initial keys, create the users and enable authentication."""
    permission = authpb.Permission(permType=authpb.Permission.READWRITE, key=PREFIX, range_end=PREFIX[:-1] + b"0")
    with connect(deployment.leader()) as client:
        put_all(client, [key(number) for number in range(KEYS)], bytes(VALUE_BYTES))
        for name in ("root", _USER):
            ask(client, "UserAdd", name=name, options=authpb.UserAddOptions(no_password=True))
            ask(client, "RoleAdd", name=name)
            ask(client, "UserGrantRole", user=name, role=name)
        ask(client, "RoleGrantPermission", name=_USER, perm=permission)
        if client_is_root:
            ask(client, "UserGrantRole", user=_USER, role="root")
        ask(client, "AuthEnable")
    for member in deployment.members:  # a linearizable read waits until the member has enabled authentication
        with connect(member) as client:
            client.Range(key=key(0))
