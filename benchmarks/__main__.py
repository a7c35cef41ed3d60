"""`make bench-workloads`: run each workload against etcd and dualmode in turn, and print ratios and targets."""

from __future__ import annotations

import contextlib
import sys
import tempfile
from pathlib import Path

import click

from benchmarks import charts, report
from benchmarks.cases import Case, plan
from benchmarks.loaders import USUAL
from benchmarks.measure import Bench
from benchmarks.results import ETCD, OURS, Results
from benchmarks.targets import COMPILED, open_certificates, open_files, started
from benchmarks.workloads import TOPOLOGIES, Topology


@click.command()
@click.option("--quick", is_flag=True, help="Do one short run per row, which takes a few minutes.")
@click.option("--repetitions", default=3, show_default=True)
@click.option("--seconds", default=0.8, show_default=True, help="Duration of each run.")
@click.option(
    "--only", default="", help='Only workloads whose name contains this text, such as "put", "range of" or "watch".'
)
@click.option("--real-use", is_flag=True, help="Only the workloads with random keys that resemble real use.")
@click.option(
    "--shape", "shape_name", default="", help='Only this shape: connections x requests in flight, such as "10x10".'
)
@click.option(
    "--loader", type=click.Choice(["h2load", "native"]), help="The load generator (default: h2load if installed)."
)
@click.option(
    "--ours",
    type=click.Choice(["dualmode", "compiled", "etcd"]),
    default="dualmode",
    help="What to compare with etcd: plain Python, the build from `make wheel`, or etcd itself.",
)
@click.option("--etcd", type=click.Path(exists=True, dir_okay=False), help="An etcd binary (default: 3.5.1 from PyPI).")
@click.option("--data", type=click.Path(file_okay=False, path_type=Path), help="Parent of the data directories.")
@click.option("--plot", is_flag=True, help="Also draw charts into bench-results/charts.")
def main(
    quick: bool,
    repetitions: int,
    seconds: float,
    only: str,
    real_use: bool,
    shape_name: str,
    loader: str | None,
    ours: str,
    etcd: str | None,
    data: Path | None,
    plot: bool,
) -> None:
    """Measure the cost of each operation on etcd and on dualmode."""
    loader = loader or USUAL
    if quick:
        repetitions, seconds = 1, 0.4
    chosen = possible([case for case in plan(only, shape_name) if case.is_real_use or not real_use])
    if ours == "compiled" and not COMPILED.exists():
        raise click.UsageError("the compiled build is missing; run `make wheel` first")
    programs = {ETCD: etcd or "etcd", OURS: ours}
    if not chosen:
        raise click.UsageError(f"no workload has {only!r} in its name and the shape {shape_name or 'any'}")
    with contextlib.ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-", dir=data)))
        results = Results(report.machine(loader, repetitions, seconds, ours, programs[ETCD]))
        for topology in TOPOLOGIES:
            cases = [case for case in chosen if case.topology is topology]
            if cases:
                measure(results, topology, programs, root, loader, cases, repetitions, seconds)
    report.show(results)
    report.keep("", results.as_json())
    if plot:
        charts.draw(results)


def measure(
    results: Results,
    topology: Topology,
    programs: dict[str, str],
    root: Path,
    loader: str,
    cases: list[Case],
    repetitions: int,
    seconds: float,
) -> None:
    """Measure the cases in one topology, alternating the servers and their order so that noise affects both equally."""
    with contextlib.ExitStack() as stack:
        benches: dict[str, Bench] = {}
        of_many: dict[tuple[str, str], int] = {}
        for name, program in programs.items():
            directory = root / f"{name}{TOPOLOGIES.index(topology)}"
            directory.mkdir()
            tls = open_certificates(directory / "tls") if topology.has_tls else None
            target = stack.enter_context(started(program, name, topology, directory, tls))
            benches[name] = Bench(target, topology, directory, loader, of_many)
            benches[name].fill()
        total = len(cases) * repetitions
        for number in range(total):
            case = cases[number // repetitions]
            say(f"{number + 1}/{total} {case.name} {case.shape}")
            for name in in_turn(number):
                row = results.row(case.name, case.shape, case.bar, case.judges_p99)
                row.samples[name].append(case.take(benches[name], seconds))
        for name, bench in benches.items():
            results.resident_mib[name] = max(results.resident_mib.get(name, 0.0), bench.target.resident_mib())
        say("")


def possible(cases: list[Case]) -> list[Case]:
    """Return the cases that fit within the open file limit, and report the others as skipped."""
    files = open_files()
    for case in cases:
        if not case.fits(files):
            print(f"skipping {case.name} {case.shape}: the open file limit is {files}", file=sys.stderr)
    return [case for case in cases if case.fits(files)]


def in_turn(number: int) -> tuple[str, str]:
    return (ETCD, OURS) if number % 2 == 0 else (OURS, ETCD)


def say(text: str) -> None:
    """Overwrite the progress line, if standard error is a terminal."""
    if sys.stderr.isatty():
        print(f"\r\033[K{text}", end="", file=sys.stderr, flush=True)


if __name__ == "__main__":
    main()
