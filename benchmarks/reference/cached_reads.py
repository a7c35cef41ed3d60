"""Consistent reads from a watch cache, as Kubernetes plans them in KEP-6404. They need the Go generator.

A client reads the revision linearizably, and then requests progress on its watch until a response reaches that
revision. There is one update for every ten reads, which all clients watch, and a read's CPU time includes its share.
etcd's proxy does not serve progress requests, so the rows of dualmode's proxy are compared with a follower of etcd.
"""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from benchmarks.load import go_client
from benchmarks.load.result import Result
from benchmarks.measure import cpu_microseconds, measure_in_turn
from benchmarks.reference.loads import OBJECT_BYTES
from benchmarks.tables import Rows
from dualmode.api import authpb
from tests.harness.costs import cpu_seconds
from tests.harness.deployment import KEYS, PREFIX, Deployment
from tests.harness.grpc_client import Client
from tests.harness.programs import command, is_etcd
from tests.harness.servers import Server, start_proxy

#: A proxy logs in for its clients, so this user has a password, which is its name.
USER: Final = "watch-cache"


class Reads(NamedTuple):
    """One load. Each client has one connection, one watch and one read in flight."""

    clients: int
    is_proxied: bool


LOADS: Final = {
    "Watch-cache read at a follower, 1 client": Reads(1, False),
    "Watch-cache read at a follower, 30 clients": Reads(30, False),
    "Watch-cache read through the proxy, 1 client": Reads(1, True),
    "Watch-cache read through the proxy, 30 clients": Reads(30, True),
}


@dataclass(frozen=True, slots=True)
class Front:
    """A cluster, and a proxy in front of one of its followers unless it is etcd."""

    cluster: Deployment
    proxy: Server | None


@contextlib.contextmanager
def front(program: str, cluster: Deployment) -> Iterator[Front]:
    """Add the clients' user to a cluster of `program`, and run its proxy."""
    tls = cluster.tls
    with Client(cluster.leader().target, tls.for_user("root")) as client:
        client.UserAdd(name=USER, password=USER)
        client.RoleAdd(name=USER)
        client.UserGrantRole(user=USER, role=USER)
        permission = authpb.Permission(permType=authpb.Permission.READWRITE, key=PREFIX, range_end=PREFIX[:-1] + b"0")
        client.RoleGrantPermission(name=USER, perm=permission)
    if is_etcd(program):
        yield Front(cluster, None)
        return
    with tempfile.TemporaryDirectory(prefix="bench-") as root:
        (credentials := Path(root, "credentials")).touch(0o600)
        credentials.write_text(f"{USER}:{USER}\n")
        flags = (
            *tls.without_user().client_flags(),
            f"--proxy-user={USER}:{USER}",
            f"--user-credentials={credentials}",
        )
        flags += ("--endpoints-auto-sync-interval=0",)  # It would otherwise find the leader too.
        with start_proxy(Path(root), cluster.followers()[0].url, tls, flags=flags, program=command(program)) as proxy:
            yield Front(cluster, proxy)


def _sample(reads: Reads, front: Front, go_program: str, results: list[Result], seconds: float) -> float:
    """Run the load, append its result, and return the CPU microseconds per read of the members and the proxy."""
    cluster, proxy = front.cluster, front.proxy if reads.is_proxied else None
    url = (proxy or cluster.followers()[0]).url
    flags = {"kind": "cached", "clients": reads.clients, "keys": KEYS, "size": OBJECT_BYTES, "seconds": seconds}

    def used_seconds() -> float:
        return cluster.cpu_seconds() + (cpu_seconds(proxy.process.pid) if proxy else 0)

    with go_client.connected(go_program, [url], cluster.tls.for_user(USER), **flags) as load:

        def run() -> Result:
            results.append(load.run())
            return results[-1]

        return cpu_microseconds(used_seconds, run)


def measure(name: str, fronts: dict[str, Front], seconds: float, repetitions: int, go_program: str) -> Rows:
    """Return three rows for the load `name`: the CPU time, the median latency and its 99th percentile."""
    results: dict[str, list[Result]] = {program: [] for program in fronts}
    samplers = {
        program: partial(_sample, LOADS[name], front, go_program, results[program]) for program, front in fronts.items()
    }
    costs = measure_in_turn(samplers, seconds, repetitions)
    measured = {program: found[-repetitions:] for program, found in results.items()}  # without the warm-up
    return {
        f"{name}, CPU µs": costs,
        f"{name}, median ms": {program: median(one.p50_ms for one in found) for program, found in measured.items()},
        f"{name}, p99 ms": {program: median(one.p99_ms for one in found) for program, found in measured.items()},
    }
