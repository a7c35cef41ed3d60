"""`make bench`: the CPU cost of each operation in the reference deployment, for etcd and both dualmode builds."""

from __future__ import annotations

import contextlib
import tempfile
import time
from pathlib import Path
from typing import Final

import click

from benchmarks import report
from benchmarks.reference.deployment import Deployment, deployed
from benchmarks.reference.loads import LOADS, Load, measure_in_turn
from benchmarks.reference.table import Figures, markdown, with_table
from benchmarks.targets import COMPILED, open_files

PAGE: Final = Path(__file__).parents[2] / "docs" / "benchmarks.md"
_ATTEMPTS: Final = 3


@click.command()
@click.option("--etcd", type=click.Path(exists=True, dir_okay=False), help="An etcd binary (default: 3.5.1 from PyPI).")
@click.option(
    "--build",
    "builds",
    multiple=True,
    type=click.Choice(["compiled", "dualmode"]),
    help="A build to measure; dualmode is plain Python (default: both, if `make wheel` has been run).",
)
@click.option("--only", default="", help="Measure only the loads whose name contains this text.")
@click.option("--seconds", default=1.0, show_default=True, help="Duration of each run.")
@click.option("--repetitions", default=3, show_default=True, help="Runs per load and program.")
@click.option("--save", is_flag=True, help="Also write the table into docs/benchmarks.md.")
def main(etcd: str | None, builds: tuple[str, ...], only: str, seconds: float, repetitions: int, save: bool) -> None:
    """Measure three members with mutual TLS and authentication, and print a Markdown table."""
    builds = builds or (("compiled", "dualmode") if COMPILED.exists() else ("dualmode",))
    if "compiled" in builds and not COMPILED.exists():
        raise click.UsageError("the compiled build is missing; run `make wheel` first")
    loads = [load for load in LOADS if only.lower() in load.name.lower()]
    if not loads:
        raise click.UsageError(f"no load has {only!r} in its name")
    open_files()
    programs = {"etcd": etcd or "etcd"} | {build: build for build in builds}
    machine = report.machine("native", repetitions, seconds, builds[0], programs["etcd"])
    with tempfile.TemporaryDirectory(prefix="bench-") as root, contextlib.ExitStack() as stack:
        clusters = {
            name: stack.enter_context(deployed([program] * 3, Path(root) / name)) for name, program in programs.items()
        }
        others = {"Idle cluster, CPU ms per second": idle_cost(clusters, 4 * seconds)}
        costs, memory = {}, dict.fromkeys(clusters, 0.0)
        for number, load in enumerate(loads, 1):
            click.echo(f"{number}/{len(loads)} {load.name}", err=True)
            costs[load.name] = measure(load, clusters, seconds, repetitions)
            memory = {name: max(memory[name], cluster.resident_mib()) for name, cluster in clusters.items()}
        others["Largest member under load, resident MiB"] = memory
    table = (
        f"{markdown(costs, others)}\n\n"
        f"dualmode {machine['dualmode']} on Python {machine['Python']}, etcd {machine['etcd']}; {machine['machine']}; "
        f"median of {repetitions} runs of {seconds:g} s."
    )
    click.echo(table)
    if save:
        PAGE.write_text(with_table(PAGE.read_text(), table))


def idle_cost(clusters: dict[str, Deployment], seconds: float) -> Figures:
    """Return the CPU milliseconds per second of each cluster without clients."""
    time.sleep(seconds / 2)  # let the start-up work finish
    before = {name: cluster.cpu_seconds() for name, cluster in clusters.items()}
    time.sleep(seconds)
    return {name: (cluster.cpu_seconds() - before[name]) / seconds * 1e3 for name, cluster in clusters.items()}


def measure(load: Load, clusters: dict[str, Deployment], seconds: float, repetitions: int) -> Figures:
    """Return the median CPU microseconds per operation of each cluster. Start again if a leader changes."""
    for _ in range(_ATTEMPTS):
        leaders = [cluster.leader() for cluster in clusters.values()]
        figures = measure_in_turn(load, clusters, seconds, repetitions)
        if leaders == [cluster.leader() for cluster in clusters.values()]:
            return figures
    raise click.ClickException(
        f"{load.name}: the leader changed in each of {_ATTEMPTS} attempts; use a quieter machine"
    )


if __name__ == "__main__":
    main()
