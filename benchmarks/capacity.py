"""Whether a store of a given size, half of it history, can be served, copied to a new member and restored.

One member with mutual TLS is filled, and each object is rewritten once. All further steps run under the load of
`control_plane.py`. Twice, a tenth of the history is compacted while the load adds as much. Then a backup is saved, a
second member joins, and the whole history is compacted. Finally the backup is restored.

The run fails if a call fails, a lease expires, an election is held, a member exceeds its memory limit or a hash
differs. With pods, it needs about twice the store's size on disk.
"""

from __future__ import annotations

import contextlib
import math
import shutil
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import click

from benchmarks.control_plane import ControlPlane
from benchmarks.dataset import MB, VALUES
from benchmarks.options import values_option
from benchmarks.publishing import Measured, published
from benchmarks.tables import table
from dualmode import Client, EtcdError
from dualmode.api import etcdserverpb as pb
from tests.harness import costs
from tests.harness.cluster import Cluster, ClusterMember
from tests.harness.programs import BUILDS, label, member_command, snapshot_tool
from tests.harness.servers import make_certificates

_MEMORY_LIMIT_MIB: Final = 1024
#: Kubernetes' API servers hold leases of 15 s.
_LEASE_SECONDS: Final = 15
_TIMEOUT_SECONDS: Final = 4 * 3600

Outcome = TypeVar("Outcome")


def _require(is_true: bool, failure: str) -> None:
    if not is_true:
        raise click.ClickException(failure)


def connect(member: ClusterMember, timeout_seconds: float = _TIMEOUT_SECONDS) -> Client:
    """Return a client of a member with mutual TLS."""
    tls = member.tls
    assert tls is not None
    files = {"ca_file": tls.authority, "cert_file": tls.client_certificate, "key_file": tls.client_key}
    return Client(member.url, timeout=timeout_seconds, **files)


def _wait_for_revision(member: ClusterMember, revision: int) -> None:
    deadline = time.monotonic() + _TIMEOUT_SECONDS
    while member.running.is_alive and time.monotonic() < deadline:
        with contextlib.suppress(EtcdError), connect(member, 2) as client:
            if client.get_prefix("nothing", serializable=True).revision >= revision:
                return
        time.sleep(0.5)
    raise click.ClickException(f"{member.name} does not serve requests\n{member.running.describe()}")


def _hash_of(member: ClusterMember, revision: int) -> int:
    with connect(member) as client:
        request = pb.HashKVRequest(revision=revision)
        return int(client.call("/etcdserverpb.Maintenance/HashKV", request, pb.HashKVResponse).hash)


def _hashes(members: list[ClusterMember], revision: int) -> list[int]:
    with ThreadPoolExecutor(len(members)) as pool:
        return list(pool.map(partial(_hash_of, revision=revision), members))


def compact(client: Client, revision: int) -> None:
    """Compact the history, and wait until it has been removed."""
    request = pb.CompactionRequest(revision=revision, physical=True)
    client.call("/etcdserverpb.KV/Compact", request, pb.CompactionResponse)


class _Run:
    """The steps of the scenario, and their figures by row name."""

    def __init__(self, cluster: Cluster, build: str, values: str, megabytes: int) -> None:
        self._cluster, self._build = cluster, build
        self.figures: dict[str, float] = {}
        cluster.start_new({"first": member_command(build)})
        self._first, began = cluster.members["first"], time.monotonic()
        self._load = ControlPlane([self._first.server], VALUES[values], megabytes // 2)
        self._record("Fill, s", time.monotonic() - began)

    def serve(self, per_second: float) -> tuple[int, int]:
        """Run the steps under load, and return the revision and the hash that the backup must have."""
        load, is_lost = self._load, threading.Event()
        with connect(self._first) as client, client.lease(_LEASE_SECONDS, on_lost=is_lost.set):
            term, first_revision, began = client.status().raft_term, load.revision, time.monotonic()
            load.rewrite()
            self._record("Rewrite, s", time.monotonic() - began)
            tenth = (load.revision - first_revision) / 10
            with load.connected(per_second):
                for number in (1, 2):
                    work = partial(compact, client, first_revision + math.ceil(number * tenth))
                    self._under_load(f"Compaction {number}, of a tenth", work, len(load.keys) // 10)
                self._record("Size of the store, MB", client.status().db_size_bytes / MB)
                self._record("Disk without WAL, MB", costs.disk_mib(self._first.directory, "wal") * 2**20 / MB)
                revision = load.revision
                self._under_load("Backup", lambda: client.snapshot(self._cluster.directory / "backup.db"))
                second = self._under_load("Join", lambda: self._join(client))
                expected, found = self._under_load("HashKV of both", lambda: _hashes([self._first, second], revision))
                _require(found == expected, "the new member has another hash")
                self._under_load("Compaction 3, of all history", partial(compact, client, load.revision))
            _require(not is_lost.is_set(), "a lease has expired")
            _require(client.status().raft_term == term, "an election was held")
        for member in (second, self._first):
            self._check_memory_and_stop(member)
        return revision, expected

    def restore(self, revision: int, expected: int) -> None:
        """Restore the backup after the loss of both members, and compare its hash at `revision`."""
        for lost in self._cluster.members.values():
            shutil.rmtree(lost.directory)
        self._cluster.members.clear()
        member, began = self._cluster.prepare("restored", member_command(self._build)), time.monotonic()
        command = [*snapshot_tool(self._build), "snapshot", "restore", str(self._cluster.directory / "backup.db")]
        command += [f"--name={member.name}", f"--data-dir={member.directory}"]
        command += [f"--initial-cluster={member.name}={member.peer_url}"]
        subprocess.run([*command, f"--initial-advertise-peer-urls={member.peer_url}"], check=True, stdout=2)
        self._cluster.launch(member)
        _wait_for_revision(member, revision)
        self._record("Restore, s", time.monotonic() - began)
        _require(_hash_of(member, revision) == expected, "the restored backup has another hash")
        self._check_memory_and_stop(member)

    def _join(self, client: Client) -> ClusterMember:
        member = self._cluster.prepare("second", member_command(self._build))
        member.is_learner = True
        client.add_member(member.peer_url, learner=True)
        self._cluster.launch(member, self._cluster.initial_cluster())
        for _ in range(2):  # The second round covers the writes that were made during the first.
            _wait_for_revision(member, client.status().revision)
        self._cluster.learn_ids()
        self._cluster.promote(member.name)
        return member

    def _under_load(self, name: str, work: Callable[[], Outcome], min_updates: int = 0) -> Outcome:
        def timed() -> tuple[Outcome, float]:
            began = time.monotonic()
            return work(), time.monotonic() - began

        pool = ThreadPoolExecutor(1)
        future = pool.submit(timed)
        pool.shutdown(wait=False)  # If the load fails, `work` ends only once the members are stopped.
        result = self._load.update(future.done, min_updates)
        outcome, seconds = future.result()
        self._record(f"{name}, s", seconds)
        # Latency counts from an update's scheduled time, so minutes of it mean that the client has fallen behind.
        if minutes := int(result.p99_ms // 60_000):
            self._record(f"{name}, backlog in minutes", minutes)
        else:
            self._record(f"{name}, p99 ms", result.p99_ms)
        return outcome

    def _check_memory_and_stop(self, member: ClusterMember) -> None:
        peak_mib = costs.peak_mib(member.running.pid)
        self._record(f"Peak resident memory of the {member.name} member, MiB", peak_mib)
        _require(peak_mib <= _MEMORY_LIMIT_MIB, f"the {member.name} member has exceeded {_MEMORY_LIMIT_MIB} MiB")
        self._cluster.kill(member.name)

    def _record(self, name: str, figure: float) -> None:
        self.figures[name] = figure
        click.echo(f"  {name}: {figure:,.1f}", err=True)


@click.command()
@published
@values_option("pods")
@click.option("--build", type=click.Choice(list(BUILDS)), default="compiled", help="The build of dualmode.")
@click.option("--megabytes", type=click.IntRange(2), default=30_000, help="Size of the store, with its history.")
@click.option("--per-second", default=300.0, help="Updates per second. 0 means as many as possible.")
def main(values: str, build: str, megabytes: int, per_second: float) -> Measured:
    """Serve a store of a given size under load, add a member and restore a backup. Exit with status 1 on a failure."""
    flags = ("--quota-backend-bytes=-1", f"--memory-limit-bytes={_MEMORY_LIMIT_MIB << 20}")
    with (
        tempfile.TemporaryDirectory(prefix="bench-") as root,
        Cluster(Path(root), flags, make_certificates(Path(root, "tls")), has_relays=False) as cluster,
    ):
        run = _Run(cluster, build, values, megabytes)
        run.restore(*run.serve(per_second))
    rate = f"{per_second:g} updates/s" if per_second else "full speed"
    return (
        run.figures,
        f"{label(build).lower()} build; {megabytes:,} MB of {values} with history; {rate}; one run",
    )


def render(figures: dict[str, float]) -> str:
    """Return the table."""
    return table(["Measurement", "Result"], figures.items())
