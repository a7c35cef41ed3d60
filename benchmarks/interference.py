"""The latency of small requests while another client reads everything or runs maintenance.

A steady load of Puts and Ranges runs at the leader. The other work runs in a separate process, so that it does not
delay the load generator. `--keys 1000000 --value-bytes 32` shows the effect of many small records.
"""

from __future__ import annotations

import multiprocessing
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from random import Random
from typing import Final

import click
import httpx

from benchmarks.dataset import END, PREFIX, make_keys, write_all
from benchmarks.load.session import after
from benchmarks.options import ONLY_OPTION, programs_options, selected
from benchmarks.steady import KINDS, SteadyLoad
from benchmarks.tables import table
from dualmode.api import etcdserverpb as pb
from dualmode.rpc.gateway.json_encode import encode
from tests.harness.costs import forget_peak, peak_mib
from tests.harness.deployment import Deployment, put_all, started
from tests.harness.grpc_client import Client, connect
from tests.harness.programs import label

_PER_SECOND: Final = 200
_SMALL_KEYS: Final = [b"small/%04d" % number for number in range(1000)]
_SMALL_VALUE: Final = b"v" * 256
_TIMEOUT_SECONDS: Final = 600.0
_COUNTERS: Final = ("etcd_server_leader_changes_seen_total", "etcd_server_heartbeat_send_failures_total")
_HEAD: Final = (
    *("During", "Program", "Elapsed, s", "CPU, s"),
    *(f"{kind} {statistic}, ms" for kind in KINDS for statistic in ("p50", "p99", "max")),
    *("Failed calls", "Peak MiB", "Elections", "Late heartbeats"),
)


class Work:
    """The work that interferes. Each public method is one phase, and is called in another process."""

    def __init__(self, address: str, keys: int, value_bytes: int, seconds: float) -> None:
        self._address, self._keys, self._value_bytes, self._seconds = address, keys, value_bytes, seconds

    def _connect(self) -> Client:
        return Client(self._address, timeout_seconds=_TIMEOUT_SECONDS)

    def nothing(self) -> None:
        time.sleep(self._seconds)

    def write_all(self) -> None:
        write_all(self._address, make_keys(self._keys), self._value_bytes)

    def list_all(self) -> None:
        with self._connect() as client:
            listed = len(client.Range(key=PREFIX, range_end=END).kvs)
        if listed != self._keys:
            raise click.ClickException(f"a Range returned {listed} of {self._keys} keys")

    def list_as_json(self) -> None:
        url, body = f"http://{self._address}/v3/kv/range", encode(pb.RangeRequest(key=PREFIX, range_end=END))
        httpx.post(url, content=body, timeout=_TIMEOUT_SECONDS, trust_env=False).raise_for_status()

    def watch_history(self) -> None:
        with self._connect() as client:
            create, events = {"key": PREFIX, "range_end": END, "start_revision": 1}, 0
            responses = client.stream("etcdserverpb.Watch/Watch", {"create_request": create})
            while events < self._keys:
                events += len(next(responses).events)

    def compact(self) -> None:
        with self._connect() as client:
            client.Compact(revision=client.Range(key=b"-").header.revision, physical=True)

    def save_snapshot(self) -> None:
        with self._connect() as client:
            for _ in client.channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")(b"", timeout=_TIMEOUT_SECONDS):
                pass

    def defragment(self) -> None:
        with self._connect() as client:
            client.Defragment()

    def delete_all(self) -> None:
        with self._connect() as client:
            client.begin("DeleteRange", pb.DeleteRangeRequest(key=PREFIX, range_end=END)).exception()
            is_overdue = after(_TIMEOUT_SECONDS)  # A request that times out is still applied once it is in the log.
            while client.Range(key=PREFIX, range_end=END, count_only=True, serializable=True).count:
                if is_overdue():
                    raise click.ClickException("a DeleteRange was not applied")
                time.sleep(0.1)


PHASES: Final = {
    "Nothing": Work.nothing,
    "Rewriting all keys": Work.write_all,
    "A Range of all keys": Work.list_all,
    "A Range of all keys as JSON": Work.list_as_json,
    "A watch from revision 1": Work.watch_history,
    "Compaction": Work.compact,
    "A snapshot": Work.save_snapshot,
    "Defragmentation": Work.defragment,
    "Deleting all keys": Work.delete_all,
}


def _measure(
    cluster: Deployment, names: list[str], keys: int, value_bytes: int, seconds: float
) -> dict[str, list[float]]:
    """Fill the cluster, and return the figures of each named phase."""
    leader, rng, rows = cluster.leader(), Random(1), {}
    work = Work(leader.target, keys, value_bytes, seconds)
    for _ in range(2):  # Every key gets a version to compact.
        work.write_all()
    with connect(leader) as client:
        put_all(client, _SMALL_KEYS, _SMALL_VALUE)
    with (
        ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool,
        SteadyLoad(leader.url, _PER_SECOND, lambda: rng.choice(_SMALL_KEYS), _SMALL_VALUE, True) as load,
    ):
        for name in names:
            click.echo(f"  {name}", err=True)
            load.run(pool.submit(work.nothing).done)  # Let the previous phase's background work finish.
            forget_peak(leader.process.pid)
            cpu_seconds, counts = cluster.cpu_seconds(), {name: cluster.metric(leader, name) for name in _COUNTERS}
            running = pool.submit(PHASES[name], work)
            result = load.run(running.done)
            running.result()
            rows[name] = [
                *(result.seconds, cluster.cpu_seconds() - cpu_seconds),
                *(microseconds / 1e3 for latencies in load.summary().values() for microseconds in latencies),
                *(result.failed, peak_mib(leader.process.pid)),
                *(int(cluster.metric(leader, name) - before) for name, before in counts.items()),
            ]
    return rows


@click.command()
@programs_options
@ONLY_OPTION
@click.option("--members", default=3, help="Size of the cluster.")
@click.option("--keys", default=20_000, help="Number of keys that the large requests cover.")
@click.option("--value-bytes", default=0, help="Size of their values; 0 means 1 to 10 KiB.")
@click.option("--seconds", default=3.0, help="Duration of the phase without other work, and of the pauses.")
def main(programs: list[str], only: tuple[str, ...], members: int, keys: int, value_bytes: int, seconds: float) -> None:
    """Measure the latency of small requests during large reads, bulk writes and maintenance."""
    names, figures = selected(list(PHASES), only), {}
    for program in programs:
        click.echo(label(program), err=True)
        with tempfile.TemporaryDirectory(prefix="bench-") as root, started([program] * members, Path(root)) as cluster:
            figures[label(program)] = _measure(cluster, names, keys, value_bytes, seconds)
    click.echo(table(_HEAD, [[name, program, *rows[name]] for name in names for program, rows in figures.items()]))
