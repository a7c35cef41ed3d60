"""Latency and throughput on slow disks and delayed links, with etcd's Go client.

The clusters of all programs run side by side on the same simulated hosts, and one is under load at a time.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
import re
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

import click

from benchmarks.load import go_client
from benchmarks.load.result import Result
from benchmarks.networks.members import Member, leader_first
from benchmarks.networks.site import Site
from benchmarks.options import RUNS_OPTION, programs_options
from benchmarks.publishing import Measured, published
from benchmarks.tables import Rows, comparison, describe_runs, median_ratio, ratio, table, transposed
from tests.harness.programs import label


class Condition(NamedTuple):
    """A cluster size and its delays."""

    members: int
    round_trip_ms: int
    sync_ms: int

    def __str__(self) -> str:
        return f"{self.members} members, RTT {self.round_trip_ms} ms, sync {self.sync_ms} ms"


CONDITIONS: Final = (
    Condition(3, 1, 2),
    Condition(3, 1, 8),
    Condition(3, 1, 15),
    Condition(3, 1, 100),
    Condition(3, 10, 2),
    Condition(3, 50, 2),
    Condition(5, 10, 8),
)
#: The rows that are counts, and so are not part of any median.
ELECTIONS, FAILED = "Elections under load", "Failed calls"
#: The rows that are published even if dualmode is better under every condition.
_MAIN_ROWS: Final = ("1 writer: Put, ms", "1 writer: Get at a follower, ms", "32 writers: Puts/s")
#: The rate of the requests whose latency is measured while others write.
_PROBES_PER_SECOND: Final = 40

#: A function that runs loads concurrently. Each load is a member and the Go generator's flags.
RunLoads = Callable[..., list[Result]]


def _run_loads(site: Site, go_program: str, seconds: float, *loads: tuple[Member, dict[str, object]]) -> list[Result]:
    with contextlib.ExitStack() as stack:
        generators = [
            stack.enter_context(go_client.connected(go_program, [member.url], site.tls, seconds=seconds, **flags))
            for member, flags in loads
        ]
        for generator in generators:
            generator.start()
        return [generator.result() for generator in generators]


def _probe(kind: str) -> dict[str, object]:
    return {"kind": kind, "rate": _PROBES_PER_SECOND}


def _one_writer(run: RunLoads, leader: Member, _: Member) -> dict[str, float]:
    [put] = run((leader, {"kind": "put"}))
    return {"1 writer: Put, ms": put.p50_ms, FAILED: put.failed}


def _one_writer_and_readers(run: RunLoads, leader: Member, follower: Member) -> dict[str, float]:
    _, leader_get, follower_get, keep_alive = results = run(
        (leader, {"kind": "put"}), (leader, _probe("get")), (follower, _probe("get")), (follower, _probe("renew"))
    )
    return {
        "1 writer: Get at the leader, ms": leader_get.p50_ms,
        "1 writer: Get at a follower, ms": follower_get.p50_ms,
        "1 writer: keep-alive at a follower, ms": keep_alive.p50_ms,
        FAILED: sum(result.failed for result in results),
    }


def _many_writers(run: RunLoads, leader: Member, follower: Member) -> dict[str, float]:
    put, follower_put, follower_get = results = run(
        (leader, {"kind": "put", "clients": 4, "each": 8}), (follower, _probe("put")), (follower, _probe("get"))
    )
    return {
        "32 writers: Puts/s": put.per_second,
        "32 writers: Put, ms": put.p50_ms,
        "32 writers: Put p99, ms": put.p99_ms,
        "32 writers: Put at a follower, ms": follower_put.p50_ms,
        "32 writers: Get at a follower, ms": follower_get.p50_ms,
        FAILED: sum(result.failed for result in results),
    }


def _measure(clusters: dict[str, list[Member]], run: RunLoads) -> Rows:
    """Return the rows of the current condition."""
    before = {program: leader_first(members) for program, members in clusters.items()}
    rows: Rows = {}
    failed = dict.fromkeys(clusters, 0)
    for scenario in (_one_writer, _one_writer_and_readers, _many_writers):
        rows |= transposed({program: scenario(run, *members[:2]) for program, (members, _) in before.items()})
        failed = {program: failed[program] + count for program, count in rows.pop(FAILED).items()}
    elections = {program: leader_first(members)[1] - term for program, (members, term) in before.items()}
    return rows | {ELECTIONS: elections, FAILED: failed}


def _launch(site: Site, programs: list[str], size: int, stack: contextlib.ExitStack) -> dict[str, list[Member]]:
    """Start a cluster of each program, whose members are killed when `stack` is closed."""
    site.delays.set(0, 0)
    clusters = {
        label(program): [Member(site, program, host, size, 2379 + 10 * number) for host in range(size)]
        for number, program in enumerate(programs)
    }
    for member in itertools.chain.from_iterable(clusters.values()):
        stack.callback(member.process.kill)
        member.launch()
    return clusters


@click.command()
@programs_options
@published
@go_client.LOAD_OPTION
@click.option("--seconds", default=2.5, help="Duration of each load. It is doubled for syncs of 100 ms.")
@click.option("--only", default="", help='A regular expression that selects conditions, such as "sync (8|15) ms".')
@RUNS_OPTION
def main(programs: list[str], generator: str | None, seconds: float, only: str, runs: int) -> Measured:
    """Measure latency with slow disks and delayed links. This needs root, Linux 5.19, cc, ip and the Go generator."""
    conditions = [condition for condition in CONDITIONS if re.search(only, str(condition), re.IGNORECASE)]
    if not conditions:
        raise click.UsageError(f"no condition matches {only!r}; they are: {'; '.join(map(str, CONDITIONS))}")
    if os.geteuid() or not (shutil.which("cc") and shutil.which("ip")):
        raise click.UsageError("simulating hosts needs root, and the programs cc and ip")
    if not (go_program := go_client.find_generator(generator)):
        raise click.UsageError("this benchmark needs the Go load generator; install Go, or pass --load PATH")
    figures = [_run(programs, conditions, go_program, seconds) for _ in range(runs)]
    return figures, f"load from etcd's Go client; {describe_runs(runs)} of {seconds:g} s per load"


def _run(programs: list[str], conditions: list[Condition], go_program: str, seconds: float) -> dict[str, Rows]:
    """Start new clusters, and return the rows of each condition."""
    figures = {}
    with tempfile.TemporaryDirectory(prefix="bench-") as root, contextlib.ExitStack() as site_stack:
        site = Site(max(condition.members for condition in conditions), Path(root), site_stack)
        for size, group in itertools.groupby(conditions, lambda condition: condition.members):
            with contextlib.ExitStack() as stack:
                clusters = _launch(site, programs, size, stack)
                for condition in group:
                    for members in clusters.values():
                        leader_first(members)
                    site.delays.set(condition.round_trip_ms, condition.sync_ms)
                    run = functools.partial(_run_loads, site, go_program, seconds * (1 + (condition.sync_ms >= 100)))
                    rows = figures[str(condition)] = _measure(clusters, run)
                    click.echo(_condition_table(str(condition), rows) + "\n", err=True)
    return figures


def _timings(rows: Rows) -> Rows:
    return {name: row for name, row in rows.items() if name not in (ELECTIONS, FAILED)}


def _condition_table(condition: str, rows: Rows) -> str:
    return comparison(condition, _timings(rows), more_rows={name: rows[name] for name in (ELECTIONS, FAILED)})


def render(runs: list[dict[str, Rows]]) -> str:
    """Return one table with a column per condition: the main rows, and all in which the baseline is ever better.

    Each cell is the median over the runs, with ratios taken within each run. Elections and failures are summed.
    """
    columns = [[run[condition] for run in runs] for condition in runs[0]]
    baseline, *others = columns[0][0][FAILED]

    def ratios(name: str, program: str) -> list[float]:
        return [median(ratio(name, rows[name], program) or 0 for rows in column) for column in columns]

    lines: list[list[str | float]] = []
    for name in _timings(columns[0][0]):
        if name in _MAIN_ROWS or any(min(ratios(name, program)) < 1 for program in others):
            lines.append(
                [f"**{name}: {baseline}**", *(median(rows[name][baseline] for rows in column) for column in columns)]
            )
            lines += [[f"{program}, ratio", *(one or "" for one in ratios(name, program))] for program in others]
    for program in others:
        medians = (median(median_ratio(_timings(rows).items(), program) for rows in column) for column in columns)
        lines.append([f"{program}, median ratio of all loads", *medians])
    counts = {
        f"{name}, {program}": [sum(rows[name][program] for rows in column) for column in columns]
        for name, program in itertools.product((ELECTIONS, FAILED), (baseline, *others))
    }
    counted = [[name, *cells] for name, cells in counts.items() if any(cells)]
    lines += counted or [["Elections and failed calls", *[0] * len(columns)]]
    return table(["Load", *runs[0]], lines)
