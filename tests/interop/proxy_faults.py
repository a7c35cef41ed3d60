"""A fault-injection campaign on a cluster, while clients write and watch through a proxy.

    python -m tests.interop.proxy_faults [--program etcd|dualmode] [--rounds 3]
    python -m tests.interop.proxy_faults [--program etcd|dualmode] --crowd 600    1,000 watches (`proxy_crowd.py`)

Members are killed, frozen, partitioned, all restarted together, and replaced by members with other addresses. Every
write has its own key and is sent once. Afterwards:

- Every key has version 1, so no write was applied twice.
- Every acknowledged key exists.
- A watch that its client resumes after each break has received every event once, in order.
- Every error has a code that etcd's clients expect during an outage.
"""

from __future__ import annotations

import os
import tempfile
import threading
import time
from pathlib import Path
from typing import Any

import click
import grpc
import trio

from dualmode.proxy.endpoints.load_balancing import POLICIES
from tests.interop import proxy_crowd
from tests.interop.clusters.cluster import Cluster, eventually
from tests.interop.grpc_client import Client
from tests.interop.servers import Server, start_proxy
from tests.interop.writer import PREFIX, PREFIX_END, ConcurrentWriters, Writer, check_server

EXPECTED_CODES = {
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.CANCELLED,
}
#: The error from a member that was removed and is about to exit. A proxy passes it on, because the write may have been
#: applied and must not be retried.
REMOVED_ETCD_ERROR = (grpc.StatusCode.UNKNOWN, "raft: stopped")


class Watcher(threading.Thread):
    """A client that watches all keys, and resumes after the last received revision whenever its stream breaks."""

    def __init__(self, target: str, stop: threading.Event) -> None:
        super().__init__(daemon=True)
        self._target, self._stopping = target, stop
        self.events: list[tuple[int, bytes]] = []
        self.next_revision = 1
        self.resumed = 0

    def run(self) -> None:
        client = Client(self._target)
        while not self._stopping.is_set():
            try:
                self._watch(client)
            except grpc.RpcError:
                self.resumed += 1
                time.sleep(0.02)  # avoids spinning on errors
        client.close()

    def _watch(self, client: Client) -> None:
        create = {"key": PREFIX, "range_end": PREFIX_END, "start_revision": self.next_revision}
        # The short timeout exercises resumption even without faults.
        responses = client.stream("etcdserverpb.Watch/Watch", {"create_request": create}, timeout_seconds=2.0)
        try:
            for response in responses:
                self.events += [(event.kv.mod_revision, event.kv.key) for event in response.events]
                if response.events:
                    self.next_revision = response.events[-1].kv.mod_revision + 1
                if self._stopping.is_set():
                    return
        finally:
            responses.cancel()


def inject_faults(cluster: Cluster, program: str, number: int) -> None:
    """Inject one round of every kind of fault."""
    names = list(cluster.members)
    cluster.wait_for_leader()
    cluster.kill(names[0])
    cluster.wait_for_leader()
    cluster.restart(names[0])
    for fault in (cluster.paused, cluster.partitioned):
        leader = cluster.wait_for_leader()
        with fault(leader):
            cluster.wait_for_leader_without(leader)
            time.sleep(1.0)  # the duration of the fault
    for name in names:
        cluster.kill(name)
    cluster.restart(*names)
    cluster.wait_for_leader()
    cluster.add(f"new{number}", program)
    cluster.remove(names[0])
    cluster.wait_for_leader()


def check(cluster: Cluster, program: str, writers: ConcurrentWriters, watchers: list[Watcher]) -> dict[str, int]:
    """Check the guarantees and return the counts. Raises AssertionError at the first violation."""
    history = sorted((kv.mod_revision, kv.key) for kv in check_server(writers.ledger, cluster.root))
    for watcher in watchers:
        assert watcher.events == history, proxy_crowd.first_difference(watcher.events, history)
    errors, allowed = writers.errors, {REMOVED_ETCD_ERROR} if program == "etcd" else set()
    assert all(error[0] in EXPECTED_CODES or error in allowed for error in errors), errors
    return {
        "sent": writers.ledger.acknowledged + errors.total(),
        "acknowledged": writers.ledger.acknowledged,
        "applied": len(history),
        "errors": errors.total(),
        "events": sum(len(watcher.events) for watcher in watchers),
        "watches resumed": sum(watcher.resumed for watcher in watchers),
    }


def run(directory: Path, program: str, rounds: int, policy: str = "stay") -> dict[str, int]:
    """Run the campaign."""
    with Cluster(directory, ("--heartbeat-interval=50", "--election-timeout=500")) as cluster:
        cluster.start_new({f"m{number}": program for number in range(3)})
        cluster.wait_for_leader()
        with _proxy(directory, cluster, policy) as proxy:
            writers, stop_watching = ConcurrentWriters(), threading.Event()
            watchers = [Watcher(proxy.target, stop_watching) for _ in range(3)]
            for watcher in watchers:
                watcher.start()
            with writers.running([proxy.target], timeout_seconds=3.0):
                for number in range(rounds):
                    inject_faults(cluster, program, number)
                eventually(lambda: _all_make_progress(writers.writers), "writes succeed after the last fault")
            newest = cluster.wait_until_equal()[0]
            eventually(lambda: all(watcher.next_revision >= newest for watcher in watchers), "watches catch up", 20.0)
            stop_watching.set()
            for watcher in watchers:
                watcher.join()
        return check(cluster, program, writers, watchers)


def run_crowd(directory: Path, program: str, seconds: float, crowd: proxy_crowd.Crowd) -> dict[str, Any]:
    """Run the campaign with many clients, whose streams must survive all faults."""
    began, cpu_seconds = time.monotonic(), sum(os.times()[:4])
    with Cluster(directory, ("--heartbeat-interval=200", "--election-timeout=2000")) as cluster:
        cluster.start_new({f"m{number}": program for number in range(3)})
        cluster.wait_for_leader()
        with _proxy(directory, cluster, "stay") as proxy:
            counts = trio.run(proxy_crowd.run, cluster, proxy, seconds, crowd)
    cores = (sum(os.times()[:4]) - cpu_seconds) / (time.monotonic() - began)
    return counts | {"cores in use by all processes": round(cores, 2)}


def _proxy(directory: Path, cluster: Cluster, policy: str) -> Server:
    endpoints = ",".join(member.url for member in cluster.members.values())
    flags = ("--endpoints-auto-sync-interval=500ms", f"--endpoint-policy={policy}")
    return start_proxy(directory, endpoints, flags=flags)


def _all_make_progress(writers: list[Writer]) -> bool:
    before = [writer.succeeded for writer in writers]
    time.sleep(0.2)  # the observation interval
    return all(writer.succeeded > count for writer, count in zip(writers, before, strict=True))


@click.command()
@click.option("--program", default="etcd", type=click.Choice(["etcd", "dualmode"]))
@click.option("--rounds", default=3)
@click.option("--policy", default="stay", type=click.Choice(list(POLICIES)), help="The proxy's --endpoint-policy.")
@click.option("--crowd", default=0.0, help="Run the campaign with many clients instead, for this many seconds.")
@click.option("--size", default=1000, help="Number of watches and of leases for --crowd.")
def main(program: str, rounds: int, policy: str, crowd: float, size: int) -> None:
    """Inject faults into a cluster behind a proxy."""
    with tempfile.TemporaryDirectory() as directory:
        if crowd:
            counts = run_crowd(Path(directory), program, crowd, proxy_crowd.Crowd(size, size, max(1, size // 20)))
        else:
            counts = run(Path(directory), program, rounds, policy)
        for name, count in counts.items():
            click.echo(f"{name}: {count}")


if __name__ == "__main__":
    main()
