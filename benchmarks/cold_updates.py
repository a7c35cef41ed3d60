"""The update rate that one member sustains in a real memory cgroup, with a store far larger than that.

The store is that of `capacity.py`: half of it is history. In each round, the load of `control_plane.py` makes a number
of updates at full speed while as many of the oldest versions are compacted. A round ends when both are done, so the
store keeps its size, and the rate is one at which compactions keep up. It needs write access to a cgroup.
"""

from __future__ import annotations

import contextlib
import os
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import click

from benchmarks.capacity import compact, connect
from benchmarks.control_plane import ControlPlane
from benchmarks.dataset import END, MB, PREFIX, PUTS_PER_TXN, VALUES
from benchmarks.publishing import Measured, published
from benchmarks.tables import table
from dualmode import Client
from dualmode.api import etcdserverpb as pb
from tests.campaigns.comparison.memory import limited, own_cgroup
from tests.harness import costs, processes
from tests.harness.cluster import Cluster, ClusterMember
from tests.harness.programs import label, member_command
from tests.harness.servers import make_certificates

#: The keys with the last compacted revision, and with the last revision of the fill's transactions.
_COMPACTED, _FILLED = "benchmark/compacted", "benchmark/filled"
_PAGE_KEYS: Final = 10_000
_SECTOR_BYTES: Final = 512
_START_AND_STOP_SECONDS: Final = 300


@contextlib.contextmanager
def _running(directory: Path, command: tuple[str, ...]) -> Iterator[tuple[ClusterMember, Client]]:
    with (
        tempfile.TemporaryDirectory(prefix="bench-") as tls,
        Cluster(directory, ("--quota-backend-bytes=-1",), make_certificates(Path(tls)), has_relays=False) as cluster,
    ):
        member = cluster.prepare("first", command)
        cluster.launch(member, state="new")
        member.running.wait_ready(_START_AND_STOP_SECONDS)
        with connect(member) as client:
            yield member, client
        cluster.stop(member.name)


def _fill(member: ClusterMember, client: Client, megabytes: int) -> None:
    load = ControlPlane([member.server], VALUES["pods"], megabytes // 2)
    compact(client, load.revision)  # A first compaction walks all objects, which no later one has to do.
    client.put(_COMPACTED, str(load.revision))
    load.rewrite()
    client.put(_FILLED, str(load.revision))


def _evict(directory: Path) -> None:
    """Drop the files from the page cache, where they would stay charged to another cgroup."""
    for path in filter(Path.is_file, directory.rglob("*")):
        with path.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _revisions(client: Client) -> dict[bytes, int]:
    request, found = pb.RangeRequest(key=PREFIX, range_end=END, keys_only=True, limit=_PAGE_KEYS), {}
    while page := client.call("/etcdserverpb.KV/Range", request, pb.RangeResponse).kvs:
        found.update({kv.key: kv.mod_revision for kv in page})
        request.key = page[-1].key + b"\0"
    return found


def _number_in(client: Client, key: str) -> int:
    if (found := client.get(key)) is None:
        raise click.ClickException("the directory was not filled completely; delete it and run again")
    return int(found.value)


def _counters(member: ClusterMember) -> dict[str, float]:
    """Return the member's CPU time, and the work of its whole block device if it has one, by the name of the rate."""
    counters = {"Member's CPU, cores": costs.cpu_seconds(member.running.pid)}
    device = member.directory.stat().st_dev
    with contextlib.suppress(FileNotFoundError):
        fields = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
        for kind, first in (("reads", 0), ("writes", 4)):
            counters[f"Disk {kind}/s"] = int(fields[first])
            counters[f"Disk {kind}, MB/s"] = int(fields[first + 2]) * _SECTOR_BYTES / MB
        counters["Time in disk reads, ms/s"] = int(fields[3])
    return counters


def _round(load: ControlPlane, client: Client, updates: int) -> tuple[float, float]:
    """Run a round, and return its rate and its updates' p99 in milliseconds."""
    compacted, filled = _number_in(client, _COMPACTED), _number_in(client, _FILLED)
    transactions = min(max(filled - compacted, 0), updates // PUTS_PER_TXN)
    target = min(compacted + transactions + updates - transactions * PUTS_PER_TXN, load.revision)
    client.put(_COMPACTED, str(target))
    began = time.monotonic()
    with ThreadPoolExecutor(1) as pool:
        compaction = pool.submit(compact, client, target)
        result = load.update(lambda: True, updates)
        compaction.result()
    seconds = time.monotonic() - began
    click.echo(f"  {updates / seconds:,.0f}/s; the compaction took {seconds - result.seconds:.1f} s longer", err=True)
    return updates / seconds, result.p99_ms


def _measure(member: ClusterMember, client: Client, rounds: int, updates: int) -> dict[str, float]:
    load = ControlPlane([member.server], VALUES["pods"], 0, _revisions(client))
    with load.connected(0):
        before, began = _counters(member), time.monotonic()
        results = [(*_round(load, client, updates), costs.disk_mib(member.directory)) for _ in range(rounds)]
        seconds = time.monotonic() - began
    rates, latencies_ms, sizes_mib = zip(*results, strict=True)
    return {
        "Size of the store, MB": client.status().db_size_bytes / MB,
        "Updates/s": rounds * updates / seconds,
        "Updates/s in the slowest round": min(rates),
        "Highest p99 of a round, ms": max(latencies_ms),
        **{name: (count - before[name]) / seconds for name, count in _counters(member).items()},
        "Most disk space after a round, MB": max(sizes_mib) * 2**20 / MB,
        "Peak resident memory, MiB": costs.peak_mib(member.running.pid),
    }


@click.command()
@published
@click.option("--program", default="compiled", help="compiled, plain, or the path of dualmode.")
@click.option("--megabytes", type=click.IntRange(2), default=30_000, help="Size of a new store, with its history.")
@click.option("--directory", type=click.Path(path_type=Path), help="Keep the store here, and reuse it if it exists.")
@click.option("--memory-mib", default=1024, help="The limit of the member's cgroup, which includes the page cache.")
@click.option("--cgroup", type=click.Path(exists=True, path_type=Path), default=own_cgroup, help="The parent cgroup.")
@click.option("--rounds", type=click.IntRange(0), default=10, help="Number of compactions. 0 only fills the store.")
@click.option("--updates", type=click.IntRange(1), default=100_000, help="Updates in each round.")
def main(
    program: str,
    megabytes: int,
    directory: Path | None,
    memory_mib: int,
    cgroup: Path | None,
    rounds: int,
    updates: int,
) -> Measured:
    """Update and compact pods as fast as one member with a memory limit can, and report what its disk does."""
    if cgroup is None:
        raise click.UsageError("there is no memory cgroup of version 1; name a writable one of version 2 in --cgroup")
    processes.STOP_TIMEOUT_SECONDS = _START_AND_STOP_SECONDS
    figures, command = {}, member_command(program)
    with tempfile.TemporaryDirectory(prefix="bench-") as root, limited(cgroup, memory_mib) as confined:
        directory, began = (directory or Path(root)).absolute(), time.monotonic()
        if not (directory / "first").exists():
            directory.mkdir(parents=True, exist_ok=True)
            with _running(directory, command) as (member, client):
                _fill(member, client, megabytes)
            figures["Fill, s"] = time.monotonic() - began
        if rounds:
            _evict(directory)
            with _running(directory, (*confined.wrapper, *command)) as (member, client):
                figures |= _measure(member, client, rounds, updates)
    return figures, f"{label(program).lower()}; {memory_mib:,} MiB; {rounds} rounds of {updates:,} updates; one run"


def render(figures: dict[str, float]) -> str:
    """Return the table."""
    return table(["Measurement", "Result"], figures.items())
