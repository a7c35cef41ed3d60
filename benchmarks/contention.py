"""The cost and the fairness of each recipe under contention, beside other releases of the client.

The contenders are asyncio tasks in one process or in three, which repeat an operation without a pause (see
`contenders.py`). Every release uses a new member of this tree. A share is the fewest operations that a contender has
completed, relative to the average. It means little where the average is below about 3.

The releases of a row run concurrently, because a machine's speed can drift within seconds by more than they differ.
They share one core, because a release that happened to get its own would have warmer caches, and cost up to a third
less. Their costs are therefore comparable, but each has only a part of that core, which lengthens its slowest call.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final, NamedTuple

import click

import dualmode
from benchmarks.publishing import Measured, published
from benchmarks.tables import table
from tests.harness import costs

SCENARIOS: Final = (
    *("transaction", "counter", "transfer", "readers", "lock", "election", "semaphore", "read_write_lock"),
    *("idle_queue", "busy_queue", "barrier"),
)
_COSTS: Final = ("requests", "client_ms", "server_ms")
_THIS: Final = "this"
_PROGRAM: Final = Path(__file__).with_name("contenders.py")
#: The time for each contender to connect and join, which is not measured.
_WARM_UP_SECONDS: Final = 0.003
#: The duration grows by its own length for this many contenders, so that each completes a few operations.
_CONTENDERS_PER_DURATION: Final = 100


class Result(NamedTuple):
    """The figures of one row. Costs are per operation."""

    operations: int
    requests: float
    client_ms: float
    server_ms: float
    slowest_seconds: float
    smallest_share: float
    failures: int

    def __str__(self) -> str:
        return "{} | {:.2f} | {:.2f} | {:.2f} | {:.2f} | {:.2f} | {}".format(*self)


class _Group(NamedTuple):
    """The member and the contenders' processes of one release."""

    member_pid: int
    children: list[subprocess.Popen[str]]

    def advance(self) -> float:
        """Move each process to its next phase, and return the member's CPU time so far."""
        for child in self.children:
            child.stdin.write("\n")
        return costs.cpu_seconds(self.member_pid)

    def read(self) -> list[str]:
        """Return the next line of each process."""
        return [child.stdout.readline() for child in self.children]


def measure(scenario: str, contenders: int, processes: int, seconds: float) -> Result | None:
    """Run one row with this tree's client alone."""
    return measure_together(scenario, contenders, processes, seconds, {_THIS: sys.executable}).get(_THIS)


def measure_together(
    scenario: str, contenders: int, processes: int, seconds: float, pythons: dict[str, str], syncs: bool = False
) -> dict[str, Result]:
    """Run one row for all releases concurrently, and return the result of each release that has the recipe."""
    count, groups = contenders // processes, {}
    with ExitStack() as stack:
        for release, python in pythons.items():
            member, children = stack.enter_context(dualmode.Member(unsafe_no_fsync=not syncs)), []
            for first in range(0, contenders, count):
                command = [python, "-P", _PROGRAM, member.url, scenario, *map(str, (first, count, contenders))]
                child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)
                stack.enter_context(child)
                stack.callback(child.kill)
                children.append(child)
            groups[release] = _Group(member.pid, children)
        groups = {release: group for release, group in groups.items() if set(group.read()) != {"missing\n"}}
        warm_up_seconds = len(groups) * (0.1 + _WARM_UP_SECONDS * contenders)
        readings = []
        for pause_seconds in (0, warm_up_seconds, seconds * (1 + contenders // _CONTENDERS_PER_DURATION)):
            time.sleep(pause_seconds)
            readings.append({release: group.advance() for release, group in groups.items()})
        _, before, after = readings
        return {name: _result([*map(json.loads, groups[name].read())], after[name] - before[name]) for name in groups}


def _result(reports: list[dict[str, Any]], server_seconds: float) -> Result:
    done = [one for report in reports for one in report["done"]]
    operations = max(sum(done), 1)
    requests, client_seconds, failures = (sum(one[name] for one in reports) for name in ("requests", "cpu", "failed"))
    each = requests / operations, 1000 * client_seconds / operations, 1000 * server_seconds / operations
    slowest_seconds = max(report["slowest"] for report in reports)
    return Result(sum(done), *each, slowest_seconds, min(done) * len(done) / operations, failures)


def _excess(row: dict[str, Any], base: dict[str, Any]) -> float:
    """Return the greatest ratio of a cost in `row` to that in `base`, or 0 if `base` has completed no operation."""
    return max(row[cost] / base[cost] for cost in _COSTS if base[cost]) if base["operations"] else 0.0


def render(rows: list[dict[str, Any]]) -> str:
    """Return a table with the worst figures of each scenario."""
    lines = []
    for scenario in dict.fromkeys(row["scenario"] for row in rows):
        found = {
            (one["release"], one["processes"], one["contenders"]): one for one in rows if one["scenario"] == scenario
        }
        fewest, most = (choose(contenders for _, _, contenders in found) for choose in (min, max))
        largest = [row for (release, _, contenders), row in found.items() if (release, contenders) == (_THIS, most)]
        earlier = [_excess(found[_THIS, *size], row) for (release, *size), row in found.items() if release != _THIS]
        costs = max(row["requests"] for row in largest), max(row["client_ms"] + row["server_ms"] for row in largest)
        growth = max(_excess(row, found[_THIS, row["processes"], fewest]) for row in largest)
        fairness = max(row["slowest_seconds"] for row in largest), min(row["smallest_share"] for row in largest)
        lines.append([scenario, *costs, growth, max(earlier, default=0) or "", *fairness])
    return table(["Scenario", "Requests", "CPU ms", "Growth", "Earlier", "Slowest s", "Share"], lines)


@click.command()
@click.option("--beside", "others", multiple=True, help="The Python of another release's environment. Repeatable.")
@click.option("--only", "scenarios", type=click.Choice(SCENARIOS), multiple=True, help="Repeatable.")
@click.option("--contenders", "sizes", type=int, multiple=True, default=(3, 30, 300), help="A multiple of 3.")
@click.option("--processes", "spreads", type=int, multiple=True, default=(1, 3), help="Repeatable.")
@click.option("--seconds", type=float, default=2.0, help="The duration of a row with few contenders.")
@click.option("--sync", "syncs", is_flag=True, help="Let the member sync its log, as in production.")
@published
def main(
    others: tuple[str, ...],
    scenarios: tuple[str, ...],
    sizes: tuple[int, ...],
    spreads: tuple[int, ...],
    seconds: float,
    syncs: bool,
) -> Measured:
    """Measure the recipes under contention."""
    if hasattr(os, "sched_setaffinity"):
        os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})  # The members and contenders inherit it.
    pythons = {_THIS: sys.executable}
    for python in others:
        command = [python, "-P", "-c", "import dualmode; print(dualmode.__version__)"]
        pythons[subprocess.check_output(command, text=True).strip()] = python
    click.echo(
        "scenario | processes | contenders | release | operations | requests | client ms | server ms | slowest s | "
        "smallest share | failures"
    )
    rows = []
    for scenario in scenarios or SCENARIOS:
        for processes in spreads:
            for contenders in sizes:
                results = measure_together(scenario, contenders, processes, seconds, pythons, syncs)
                for release, result in results.items():
                    click.echo(f"{scenario} | {processes} | {contenders} | {release} | {result}")
                    row = {"scenario": scenario, "processes": processes, "contenders": contenders}
                    rows.append(row | {"release": release} | result._asdict())
    return rows, f"one run, beside {' and '.join(list(pythons)[1:]) or 'no other release'}"
