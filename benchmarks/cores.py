"""Measure whether proxies in front of a member, which runs on one core, make use of more cores.

    python -m benchmarks.cores [--etcd path/to/etcd] [--compiled] [--only put] [--shape 10x10]

The same loads go directly to a member, and through proxies that terminate TLS and forward in plaintext. The table
shows the combined CPU time of the member and its proxies, and that of the load generator.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import click
import psutil

from benchmarks import report
from benchmarks.__main__ import possible
from benchmarks.cases import Case, plan
from benchmarks.costs import cpu_seconds
from benchmarks.loaders import USUAL
from benchmarks.measure import Bench
from benchmarks.results import Results, Row
from benchmarks.targets import COMPILED_DUALMODE, Target, open_certificates, started
from benchmarks.workloads import ONE, TLS, Topology
from tests.interop.processes import ServerProcess
from tests.interop.servers import DUALMODE, Certificates, start_proxy

WORKLOADS: Final = ("Put", "Range", "Range of 1,000")
SHAPES: Final = ("10x10", "1000x1")
#: The number of proxies in front of the member and of workers in each, by label.
WAYS: Final = {"a member": (0, 0), "one proxy": (1, 1), "two workers": (1, 2), "two proxies": (2, 1)}
#: A topology that spreads the load over all servers of the target.
TO_ALL: Final = Topology("", is_spread=True)


@dataclass
class Fronted(Target):
    """A target of proxies, whose CPU time includes that of their workers and of the member behind them."""

    member: ServerProcess | None = None

    def cpu_seconds(self) -> float:
        workers = [child.pid for server in self.servers for child in psutil.Process(server.process.pid).children()]
        return super().cpu_seconds() + sum(map(cpu_seconds, [*workers, *([self.member.pid] if self.member else [])]))


@contextmanager
def fronted(ours: str, proxies: int, workers: int, directory: Path, tls: Certificates | None) -> Iterator[Target]:
    """Run a member without TLS, and `proxies` proxies in front of it."""
    program = COMPILED_DUALMODE if ours == "compiled" else DUALMODE
    with started(ours, "behind", ONE, directory) as behind, ExitStack() as stack:
        member = behind.servers[0]
        names = [f"proxy-{number}" for number in range(proxies)]
        flags = (f"--workers={workers}",)
        servers = [
            stack.enter_context(start_proxy(directory, member.url, tls, name, flags, program=program)) for name in names
        ]
        target = Fronted(servers, member=member.process)
        stack.callback(target.close)
        yield target


def cases(only: str, shape: str) -> list[Case]:
    """Return the rows of `make bench-workloads` to measure, with and without TLS."""
    return [
        case
        for case in plan(only, shape)
        if case.workload in WORKLOADS and case.shape in SHAPES and case.topology in (ONE, TLS) and not case.is_real_use
    ]


def measure(
    chosen: list[Case], topology: Topology, ours: str, etcd: str | None, rounds: int, seconds: float
) -> list[Row]:
    """Measure the configurations in turn, each with its own member."""
    rows = []
    with tempfile.TemporaryDirectory(prefix="cores-") as folder, ExitStack() as stack:
        tls = open_certificates(Path(folder) / "tls") if topology.has_tls else None
        benches: dict[str, Bench] = {}
        of_many: dict[tuple[str, str], int] = {}
        for name, (proxies, workers) in {**WAYS, **({"etcd": (0, 0)} if etcd else {})}.items():
            directory = Path(folder) / name.replace(" ", "-")
            directory.mkdir()
            if proxies:
                target = stack.enter_context(fronted(ours, proxies, workers, directory, tls))
            else:
                program = etcd if etcd and name == "etcd" else ours
                target = stack.enter_context(started(program, "alone", topology, directory, tls))
            benches[name] = Bench(target, TO_ALL, directory, USUAL, of_many)
            benches[name].fill()
        for case in chosen:
            row = Row(case.name, case.shape, None, samples={name: [] for name in benches})
            for _ in range(rounds):
                for name, bench in benches.items():
                    row.samples[name].append(case.take(bench, seconds))
            rows.append(row)
    return rows


def table(rows: list[Row]) -> list[str]:
    """Return a Markdown table of medians.

    The machine was saturated if the server's and the load generator's CPU time together approach the duration times the
    number of cores.
    """
    columns = ("load", "shape", "served by", "per second", "server CPU us", "run s", "server CPU s", "loader CPU s")
    lines = ["| " + " | ".join(columns) + " |", "| --- | --- | --- |" + " ---: |" * 5]
    for row in rows:
        for name in row.samples:
            speed, cost = row.middle(name, "per_second"), row.middle(name, "cpu_microseconds")
            spent = (row.middle(name, what) for what in ("seconds", "cpu_seconds", "loader_cpu_seconds"))
            figures = " | ".join((f"{speed:,.0f}", f"{cost:.1f}", *(f"{it:.2f}" for it in spent)))
            lines.append(f"| {row.workload} | {row.shape} | {name} | {figures} |")
    return lines


@click.command()
@click.option("--rounds", default=3, show_default=True)
@click.option(
    "--seconds", default=1.0, show_default=True, help="Duration of each run. Runs with 1,000 connections take longer."
)
@click.option("--only", default="", help="Only loads whose name contains this text.")
@click.option("--shape", default="", help="Only this shape, such as 10x10.")
@click.option("--compiled", is_flag=True, help="Measure the build from `make wheel` instead of plain Python.")
@click.option("--etcd", type=click.Path(exists=True, dir_okay=False), help="An etcd binary to compare with.")
def main(rounds: int, seconds: float, only: str, shape: str, compiled: bool, etcd: str | None) -> None:
    """Compare a member on its own with a member behind one or two proxies."""
    ours = "compiled" if compiled else "dualmode"
    chosen, rows = possible(cases(only, shape)), []
    for topology in (ONE, TLS):
        if here := [case for case in chosen if case.topology is topology]:
            rows += measure(here, topology, ours, etcd, rounds, seconds)
    click.echo("\n".join(table(rows)))
    click.echo(f"{os.cpu_count()} cores")
    report.keep("-cores", Results(report.machine(USUAL, rounds, seconds, ours, etcd or "etcd"), rows).as_json())


if __name__ == "__main__":
    main()
