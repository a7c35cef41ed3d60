"""`dualmode restore` of a large snapshot into three members, compared with `snapshot restore` and with etcd.

The file has generated pods without history. Each program first restores it offline for all three members at the same
time, and starts them. For etcd, that is the whole procedure, and all of it is an outage. The running dualmode cluster,
with mutual TLS, then restores the file again while a client writes to each member. Each of its members has a cgroup of
1 GiB, which includes its page cache.

It needs write access to a cgroup with the memory controller, and about five times the file's size on disk.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Final

import click

import dualmode
from benchmarks.capacity import connect
from benchmarks.dataset import MB
from benchmarks.options import programs_options
from benchmarks.pods import MEAN_BYTES, make_pod
from benchmarks.tables import table
from dualmode.api import mvccpb
from dualmode.backups.format.folded_snapshots import Folded, Row, row_name, write_folded
from dualmode.backups.locations.interface import no_progress
from dualmode.storage.bbolt.files import open_mapped
from tests.campaigns.comparison.memory import limited, own_cgroup
from tests.harness import costs
from tests.harness.cluster import Cluster, ClusterMember
from tests.harness.programs import BUILDS, label, member_command, snapshot_tool
from tests.harness.programs import command as command_of
from tests.harness.servers import make_certificates

_MEMORY_LIMIT_MIB: Final = 1024
_WRITE_INTERVAL_SECONDS: Final = 0.05
_START_SECONDS: Final = 3600


def _write_snapshot(file: Path, megabytes: int) -> None:
    count, rng = megabytes * MB // MEAN_BYTES, Random(0)

    def rows() -> Iterator[Row]:
        for revision in range(2, count + 2):
            key = b"/registry/pods/%016x" % rng.getrandbits(64)
            kv = mvccpb.KeyValue(
                key=key, value=make_pod(rng), version=1, create_revision=revision, mod_revision=revision
            )
            yield row_name(revision), kv.SerializeToString()

    with dualmode.Member() as member, member.client() as client:
        client.snapshot(empty := file.with_suffix(".empty"))
    with open_mapped(empty) as base:
        write_folded(Folded(base.bbolt, rows(), {}, True, count + 2, True), file, no_progress)
    empty.unlink()


def _run(command: Sequence[str]) -> tuple[float, float]:
    """Run a command, and return its CPU seconds and its peak resident memory in MB."""
    process, peak_mib = subprocess.Popen(command, stdout=2), 0.0
    while not (ended := os.wait4(process.pid, os.WNOHANG))[0]:
        with suppress(Exception):  # The process may just have exited. Its own record would include this parent's peak.
            peak_mib = costs.peak_mib(process.pid)
        time.sleep(0.1)
    process.returncode = os.waitstatus_to_exitcode(ended[1])
    if process.returncode:
        raise click.ClickException(f"`{' '.join(command)}` has failed")
    return ended[2].ru_utime + ended[2].ru_stime, peak_mib * 2**20 / MB


def _restore_offline(cluster: Cluster, program: str, file: Path, wrapper: Sequence[str]) -> dict[str, float]:
    members = [cluster.prepare(name, (*wrapper, *member_command(program))) for name in ("m1", "m2", "m3")]

    def restore(member: ClusterMember) -> float:
        command = [*snapshot_tool(program), "snapshot", "restore", str(file), f"--name={member.name}"]
        command += [f"--data-dir={member.directory}", f"--initial-cluster={cluster.initial_cluster()}"]
        return _run([*command, f"--initial-advertise-peer-urls={member.peer_url}"])[0]

    began = time.monotonic()
    with ThreadPoolExecutor(len(members)) as pool:
        cpu_seconds = sum(pool.map(restore, members))
    restored = time.monotonic()
    for member in members:
        cluster.launch(member)
    for member in members:
        member.running.wait_ready(_START_SECONDS)
    with connect(members[0]) as client:
        client.put("restored", "offline")
    return {
        "`snapshot restore`, s": restored - began,
        "`snapshot restore`, CPU s": cpu_seconds,
        "`snapshot restore` and start, s": time.monotonic() - began,
    }


def _longest_write_seconds(member: ClusterMember, command: Future[tuple[float, float]]) -> float:
    longest_seconds = 0.0
    with connect(member) as client:
        while not command.done():
            began = time.monotonic()
            client.put(member.name, "during the restore")
            longest_seconds = max(longest_seconds, time.monotonic() - began)
            time.sleep(_WRITE_INTERVAL_SECONDS)
    return longest_seconds


def _restore_online(cluster: Cluster, build: str, file: Path) -> dict[str, float]:
    members = list(cluster.members.values())
    assert cluster.tls is not None
    command = [*command_of(build), "restore", str(file), "--apply", f"--endpoints={members[0].url}"]
    began, members_before = time.monotonic(), sum(costs.cpu_seconds(one.running.pid) for one in members)
    with ThreadPoolExecutor(1 + len(members)) as pool:
        running = pool.submit(_run, [*command, *cluster.tls.client_flags()])
        longest_seconds = max(pool.map(lambda member: _longest_write_seconds(member, running), members))
        cpu_seconds, peak_mb = running.result()
    members_after = sum(costs.cpu_seconds(one.running.pid) for one in members)
    return {
        "`restore`, s": time.monotonic() - began,
        "`restore`, CPU s of the command": cpu_seconds,
        "`restore`, CPU s of the members": members_after - members_before,
        "`restore`, longest write, s": longest_seconds,
        "`restore`, peak memory of the command, MB": peak_mb,
        "`restore`, peak memory of a member, MB": max(costs.peak_mib(one.running.pid) for one in members) * 2**20 / MB,
    }


@click.command()
@programs_options
@click.option("--megabytes", type=click.IntRange(1), default=10_000, help="Size of the values in the snapshot.")
@click.option("--file", type=click.Path(path_type=Path), help="Keep the snapshot here, or use it if it exists.")
@click.option("--cgroup", type=click.Path(exists=True, path_type=Path), default=own_cgroup, help="The parent cgroup.")
def main(programs: list[str], megabytes: int, file: Path | None, cgroup: Path | None) -> None:
    """Measure the duration, the outage and the memory of a restore."""
    if cgroup is None:
        raise click.UsageError("this process has no memory cgroup of version 1; pass an empty one as --cgroup")
    rows = []
    with tempfile.TemporaryDirectory(prefix="bench-") as root, limited(cgroup, _MEMORY_LIMIT_MIB) as confined:
        file, tls = file or Path(root, "snapshot.db"), make_certificates(Path(root, "tls"))
        if not file.exists():
            _write_snapshot(file, megabytes)
        for program in programs:
            is_own = program in BUILDS
            (directory := Path(root, "cluster")).mkdir()
            with Cluster(directory, (f"--quota-backend-bytes={1 << 40}",), tls, has_relays=False) as cluster:
                figures = _restore_offline(cluster, program, file, confined.wrapper * is_own)
                figures |= _restore_online(cluster, program, file) if is_own else {}
            shutil.rmtree(directory)
            rows += [(label(program), *figure) for figure in figures.items()]
    click.echo(table(["Program", "Measurement", "Result"], rows))
