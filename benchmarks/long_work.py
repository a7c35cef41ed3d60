"""Measure client latency while three members delete or compact a large amount of data.

    python -m benchmarks.long_work                       delete 1,000,000 keys, then compact 1,000,000 records
    python -m benchmarks.long_work --keys 100000 deletion

Meanwhile, clients repeat serializable reads at the leader and at a follower, and request watch progress. Puts also
continue during the compaction. Latencies include the load generator's own time.
"""

from __future__ import annotations

import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import click
import grpc

from dualmode.api import etcdserverpb as pb
from tests.interop.clusters.cluster import Cluster
from tests.interop.grpc_client import Client, RequestFeed, stream_call

#: The Puts per transaction. etcd allows 128.
_BATCH = 125
_LATE = "etcd_server_heartbeat_send_failures_total"


class Asker:
    """A thread that repeats a request and records the latency of each response."""

    def __init__(self, name: str, ask: Callable[[], object], pause_seconds: float = 0.005) -> None:
        self.name = name
        self.seconds: list[float] = []
        self._ask = ask
        self._pause_seconds = pause_seconds
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def _run(self) -> None:
        while not self._stop.wait(self._pause_seconds):
            began = time.perf_counter()
            self._ask()
            self.seconds.append(time.perf_counter() - began)

    def __enter__(self) -> Asker:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def line(self) -> str:
        """Format the median, p99 and maximum latency in milliseconds."""
        ordered = sorted(self.seconds) or [0.0]
        shown = [ordered[len(ordered) // 2], ordered[min(len(ordered) - 1, len(ordered) * 99 // 100)], ordered[-1]]
        return f"{self.name}: {' / '.join(f'{1000 * one:.1f}' for one in shown)} ms ({len(self.seconds)} answers)"


@contextmanager
def progress(target: str) -> Iterator[Callable[[], object]]:
    """Watch a key that never changes, and yield a function that requests and awaits a progress notification."""
    client, feed = Client(target), RequestFeed()
    answers = stream_call(client.channel, "/etcdserverpb.Watch/Watch", "WatchRequest", "WatchResponse")(feed)
    feed.send(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"elsewhere")))
    next(answers)

    def ask() -> object:
        feed.send(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))
        return next(answers)

    try:
        yield ask
    finally:
        feed.close()
        client.close()


def fill(target: str, keys: int, versions: int = 1) -> None:
    """Write `keys` keys, starting at `k00000000`, `versions` times each."""

    def put(start: int) -> None:
        with Client(target) as client:
            for first in range(start, keys * versions, 4 * _BATCH):
                numbers = range(first, min(first + _BATCH, keys * versions))
                puts = [pb.PutRequest(key=b"k%08d" % (number % keys), value=b"v" * 32) for number in numbers]
                client.call("Txn", pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts]), 60)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(put, range(0, 4 * _BATCH, _BATCH)))


def late_heartbeats(target: str) -> float:
    """Return the member's count of late heartbeats."""
    with urllib.request.urlopen(f"http://{target}/metrics", timeout=10) as answer:
        lines = answer.read().decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(_LATE))


@contextmanager
def watched(cluster: Cluster, puts: bool) -> Iterator[None]:
    """Run clients during the block, then print their latencies and the number of elections and late heartbeats."""
    leader = cluster.wait_for_leader()
    follower = next(name for name in cluster.members if name != leader)
    terms = {status["raftTerm"] for status in cluster.statuses().values()}
    late = late_heartbeats(cluster.members[leader].target)
    askers: list[Asker] = []
    with Client(cluster.members[leader].target) as one, Client(cluster.members[follower].target) as other:
        for name, client in (("reads at the leader", one), ("reads at a follower", other)):
            askers.append(Asker(name, lambda client=client: client.Range(key=b"elsewhere", serializable=True)))
        if puts:
            askers.append(Asker("puts", lambda: one.call("Put", pb.PutRequest(key=b"other", value=b"v"), 60)))
        with progress(cluster.members[leader].target) as ask:
            askers.append(Asker("a watch at the leader", ask))
            for asker in askers:
                asker.__enter__()
            yield
            time.sleep(0.5)
            for asker in askers:
                asker.__exit__()
    after = {status["raftTerm"] for status in cluster.statuses().values()}
    for asker in askers:
        click.echo(f"  {asker.line()}")
    now = late_heartbeats(cluster.members[leader].target)
    click.echo(f"  elections: {max(after) - min(terms)}, late heartbeats: {now - late:.0f}")


def deletion(cluster: Cluster, keys: int) -> None:
    """Measure one DeleteRange of all keys."""
    target = cluster.members[cluster.wait_for_leader()].target
    fill(target, keys)
    with watched(cluster, puts=False), Client(target) as client:
        began, note = time.perf_counter(), ""
        try:
            client.call("DeleteRange", pb.DeleteRangeRequest(key=b"k", range_end=b"l"), 300)
        except grpc.RpcError as error:  # a request that times out is still applied once it is in the log
            if "request timed out" not in str(error):
                raise
            note = ", after the request had timed out"
            while client.Range(key=b"k00000000", serializable=True).kvs:
                time.sleep(0.02)
        click.echo(f"  {keys:,} keys deleted in {time.perf_counter() - began:.2f} s{note}")


def compaction(cluster: Cluster, keys: int) -> None:
    """Measure the compaction of 1,000 keys that have `keys` versions in total."""
    target = cluster.members[cluster.wait_for_leader()].target
    fill(target, 1000, keys // 1000)
    with watched(cluster, puts=True), Client(target) as client:
        revision = client.Range(key=b"k").header.revision
        began = time.perf_counter()
        client.call("Compact", pb.CompactionRequest(revision=revision, physical=True), 300)
        click.echo(f"  {keys:,} records compacted in {time.perf_counter() - began:.2f} s")


WORK = {"deletion": deletion, "compaction": compaction}


@click.command()
@click.argument("names", nargs=-1, type=click.Choice(list(WORK)))
@click.option("--keys", default=1_000_000, help="Keys to delete, or history records to compact.")
@click.option(
    "--program",
    "programs",
    multiple=True,
    default=("etcd", "dualmode"),
    help="etcd, dualmode, or the path of an etcd binary.",
)
def main(names: tuple[str, ...], keys: int, programs: tuple[str, ...]) -> None:
    """Measure a three-member cluster of each program."""
    for name in names or WORK:
        for program in programs:
            click.echo(f"{name}, three members of {program}:")
            with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory)) as cluster:
                cluster.start_new({f"m{number}": program for number in range(3)}, ("--quota-backend-bytes=4000000000",))
                WORK[name](cluster, keys)


if __name__ == "__main__":
    main()
