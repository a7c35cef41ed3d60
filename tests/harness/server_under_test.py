"""The server under test, which `INTEROP_TARGET` selects.

    dualmode          a dualmode member (the default)
    etcd              etcd, which validates the tests themselves
    proxy-dualmode    a proxy in front of a dualmode member
    proxy-three       a proxy in front of three dualmode members
    proxy-etcd        a proxy in front of etcd

Every test of a single member can therefore run through a proxy unchanged.
"""

from __future__ import annotations

import os
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.harness.cluster import Cluster
from tests.harness.grpc_client import connect
from tests.harness.processes import ServerProcess
from tests.harness.servers import Certificates, Server, start_dualmode, start_etcd, start_proxy

TARGET: Final = os.environ.get("INTEROP_TARGET", "dualmode")
#: Whether the server under test is a proxy.
IS_PROXY: Final = TARGET.startswith("proxy-")
#: Whether the cluster has several members, so that responses that list them differ from those of a single etcd.
IS_MULTI_MEMBER: Final = TARGET == "proxy-three"
IS_DUALMODE: Final = TARGET in ("dualmode", "proxy-dualmode", "proxy-three")


class Proxied(Server):
    """A proxy and its members, started and stopped as one server."""

    def __init__(self, proxy: Server, members: list[ServerProcess], data_directory: Path, stack: ExitStack) -> None:
        super().__init__(proxy.name, proxy.url, data_directory, members[0], proxy.tls)
        self._proxy = proxy
        self._members = members
        self._stack = stack

    def launch(self) -> None:
        for process in (*self._members, self._proxy.process):
            process.launch()

    def start(self) -> None:
        self.launch()
        for process in (*self._members, self._proxy.process):
            process.wait_ready()

    def stop(self) -> int | None:
        return [process.stop() for process in (self._proxy.process, *self._members)][1]

    def kill(self) -> None:
        for process in self._members:
            process.kill()

    def restart_after_kill(self) -> None:
        for process in self._members:
            process.launch()
        for process in self._members:
            process.wait_ready()

    def __exit__(self, *_: object) -> None:
        self._stack.close()


@dataclass(frozen=True, slots=True)
class Backends:
    """The members behind a proxy."""

    members: list[ServerProcess]
    data_directory: Path
    endpoints: str
    cluster: Cluster | None = None


def start_server_under_test(
    directory: Path, tls: Certificates | None = None, flags: tuple[str, ...] = (), name: str = "dualmode"
) -> Server:
    """Start the server that `INTEROP_TARGET` selects. `flags` go to the members; `tls` applies to all client ports."""
    if not IS_PROXY:
        return (start_etcd if TARGET == "etcd" else start_dualmode)(directory, tls, flags, name)
    with ExitStack() as stack:
        backends = _start_backends(directory, tls, flags, name, stack)
        upstream_flags: tuple[str, ...] = ()
        if tls is not None:
            upstream_flags = (*tls.without_user().client_flags(),)
        proxy = stack.enter_context(
            start_proxy(directory, backends.endpoints, tls, flags=upstream_flags, probe="/version")
        )
        if backends.cluster is not None:
            _make_endpoint_leader(proxy, backends.cluster)
        return Proxied(proxy, backends.members, backends.data_directory, stack.pop_all())
    raise AssertionError("unreachable")


def _start_backends(
    directory: Path, tls: Certificates | None, flags: tuple[str, ...], name: str, stack: ExitStack
) -> Backends:
    if IS_MULTI_MEMBER:
        cluster = stack.enter_context(Cluster(directory, flags))
        cluster.start_new(dict.fromkeys((name, f"{name}2", f"{name}3"), "dualmode"))
        endpoints = ",".join(f"http://{member.target}" for member in cluster.members.values())
        members = [member.running for member in cluster.members.values()]
        return Backends(members, directory / name, endpoints, cluster)
    start = start_etcd if TARGET == "proxy-etcd" else start_dualmode
    server = stack.enter_context(start(directory, tls, flags, name))
    return Backends([server.process], server.data_directory, server.url)


def _make_endpoint_leader(proxy: Server, cluster: Cluster) -> None:
    """Make the proxy's endpoint the leader, as a single member is, because only a leader serves some calls."""
    with connect(proxy) as client:
        member_id = client.Status().header.member_id
    cluster.move_leader(next(name for name, member in cluster.members.items() if member.id == member_id))
