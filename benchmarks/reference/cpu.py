"""`make bench`: the CPU cost of each operation in the reference deployment."""

from __future__ import annotations

import contextlib
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import click

from benchmarks.load.go_client import LOAD_OPTION, find_generator
from benchmarks.options import ONLY_OPTION, REPETITIONS_OPTION, RUNS_OPTION, SECONDS_OPTION, programs_options, selected
from benchmarks.publishing import Measured, published
from benchmarks.reference import cached_reads
from benchmarks.reference.loads import Load
from benchmarks.tables import Row, Rows, comparison_of_runs, median_ratio
from tests.harness.delays import Delays
from tests.harness.deployment import Deployment, deployed
from tests.harness.programs import label

LOADS: Final = {
    "Put at the leader, 1 client": Load("put", 1, "leader"),
    "Put at the leader, 100 clients": Load("put", 100, "leader"),
    "Put at a follower, 1 client": Load("put", 1, "follower"),
    "Put at a follower, 100 clients": Load("put", 100, "follower"),
    "Linearizable Range at a follower, 1 client": Load("get", 1, "follower"),
    "Linearizable Range at a follower, 100 clients": Load("get", 100, "follower"),
    "Kubernetes-style Txn at 200/s, 3 watchers": Load("update", 3, "all", watchers=3, per_second=200),
    "Kubernetes-style Txn, 30 clients, 90 watchers": Load("update", 30, "all", watchers=90),
    "Keep-alive at the leader, 100 clients": Load("renew", 100, "leader"),
    "Keep-alive at a follower, 1 client": Load("renew", 1, "follower"),
    "Keep-alive at a follower, 100 clients": Load("renew", 100, "follower"),
    "New TLS connection": Load("connect", 1, "all"),
}
IDLE: Final = "Idle cluster, CPU ms per second"
_ATTEMPTS: Final = 3

#: The rows that count toward the median as "loads", and the rest as "others".
Run = dict[str, Rows]
_Figures = TypeVar("_Figures")


@click.command()
@programs_options
@published
@LOAD_OPTION
@ONLY_OPTION
@SECONDS_OPTION
@REPETITIONS_OPTION
@RUNS_OPTION
@click.option("--sync-ms", type=click.FloatRange(0), default=2.0, help="Duration of each sync; 0 uses the real disk.")
def main(
    programs: list[str],
    generator: str | None,
    only: tuple[str, ...],
    seconds: float,
    repetitions: int,
    runs: int,
    sync_ms: float,
) -> Measured:
    """Measure the CPU time per operation of three members with mutual TLS and authentication."""
    names, go_program = selected([*LOADS, *cached_reads.LOADS], only), find_generator(generator)
    loads, reads = {name: LOADS[name] for name in names if name in LOADS}, [name for name in names if name not in LOADS]
    if reads and not go_program:
        if only:
            raise click.UsageError(f"{reads[0]!r} needs the Go generator; install Go, or pass --load PATH")
        click.echo("The reads from a watch cache are left out, because they need the Go generator.", err=True)
        reads = []
    source = "etcd's Go client" if go_program else "the Python generator"
    click.echo(f"The load comes from {source}.", err=True)
    figures = [measure_clusters(programs, loads, seconds, repetitions, go_program, sync_ms, reads) for _ in range(runs)]
    syncs = f"syncs of {sync_ms:g} ms" if sync_ms else "the machine's disk"
    return figures, f"load from {source}; {syncs}; a run takes the median of {repetitions} samples of {seconds:g} s"


def _disk_wrapper(directory: Path, sync_ms: float) -> tuple[str, ...]:
    """Return the command that gives a member's syncs their duration."""
    try:
        return Delays(directory, sync_ms).command("disk") if sync_ms else ()
    except (OSError, subprocess.CalledProcessError) as error:
        raise click.UsageError(f"fixed sync times need cc and Linux 5.19 ({error}); pass --sync-ms 0") from error


def measure_clusters(
    programs: list[str],
    loads: dict[str, Load],
    seconds: float,
    repetitions: int,
    go_program: str | None,
    sync_ms: float,
    reads: Sequence[str] = (),
) -> Run:
    """Start a cluster of each program, and measure it idle, under the loads, and under `reads` from a watch cache."""
    with tempfile.TemporaryDirectory(prefix="bench-") as root, contextlib.ExitStack() as stack:
        wrapper = _disk_wrapper(Path(root), sync_ms)
        clusters = {
            label(program): stack.enter_context(deployed([program] * 3, Path(root, str(number)), wrapper=wrapper))
            for number, program in enumerate(programs)
        }
        idle, costs, memory = _idle_cost(clusters, 12 * seconds), {}, dict.fromkeys(clusters, 0.0)
        for number, (name, load) in enumerate(loads.items(), 1):
            click.echo(f"{number}/{len(loads)} {name}", err=True)
            costs[name] = _measure(clusters, partial(load.measure, clusters, seconds, repetitions, go_program))
            memory = {program: max(memory[program], cluster.resident_mib()) for program, cluster in clusters.items()}
        others: Rows = {}
        if reads:
            assert go_program is not None
            fronts = {
                label(program): stack.enter_context(cached_reads.front(program, clusters[label(program)]))
                for program in programs
            }
            for name in reads:
                click.echo(name, err=True)
                measure = partial(cached_reads.measure, name, fronts, seconds, repetitions, go_program)
                others |= _measure(clusters, measure)
    others[IDLE] = idle
    if loads:
        others["Largest member under load, resident MiB"] = memory
    return {"loads": costs, "others": others}


def render(runs: list[Run]) -> str:
    """Return the table. If there are several runs, their median ratios follow it."""
    loads = [run["loads"] for run in runs]
    others = [run["others"] for run in runs]
    if not loads[0]:
        return comparison_of_runs("Measurement", others, False, [{}])
    text = comparison_of_runs("CPU µs per operation", loads, True, others)
    if len(runs) > 1:
        text += f"\n\nEach figure is the median of {len(runs)} runs."
        _, *compared = next(iter(loads[0].values()))
        for program in compared:
            ratios = ", ".join(f"{median_ratio(rows.items(), program):.2f}" for rows in loads)
            text += f" The runs of {program} had the median ratios {ratios}."
    return text


def _idle_cost(clusters: dict[str, Deployment], seconds: float) -> Row:
    """Return the CPU milliseconds per second of each cluster without clients."""
    # The cluster that started last is busy for about 3 s more, and etcd has periodic work every 4 s.
    time.sleep(seconds / 2)
    before = {name: cluster.cpu_seconds() for name, cluster in clusters.items()}
    time.sleep(seconds)
    return {name: (cluster.cpu_seconds() - before[name]) / seconds * 1e3 for name, cluster in clusters.items()}


def _measure(clusters: dict[str, Deployment], measure: Callable[[], _Figures]) -> _Figures:
    """Call `measure`, and start again if a leader changes meanwhile."""
    for _ in range(_ATTEMPTS):
        leaders = [cluster.leader() for cluster in clusters.values()]
        figures = measure()
        if leaders == [cluster.leader() for cluster in clusters.values()]:
            return figures
    raise click.ClickException(f"a leader changed in each of {_ATTEMPTS} attempts; use a quieter machine")
