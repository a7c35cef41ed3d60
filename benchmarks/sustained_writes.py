"""Whether a member keeps up with writes at full speed while its history is compacted every minute.

The key set is fixed, so each Put makes exactly one older version obsolete. The backlog is the number of versions whose
compaction has been requested but that the member has not removed yet. It is sampled just before the next request.
"""

from __future__ import annotations

import tempfile
from pathlib import Path
from random import Random
from statistics import median
from typing import Final

import click

from benchmarks.dataset import make_keys, make_value, write_all
from benchmarks.load.session import READY, Script, Session, after
from benchmarks.options import programs_options
from benchmarks.publishing import Measured, published
from benchmarks.tables import table
from dualmode.api import etcdserverpb as pb
from tests.harness.costs import disk_mib, resident_mib
from tests.harness.deployment import Deployment, started
from tests.harness.grpc_client import connect
from tests.harness.programs import label

PUTS, BACKLOG, DISK, MEMORY = "Puts/s", "Backlog, versions", "Disk, MiB", "Resident, MiB"
P50, P99, FAILED = "Put p50, ms", "Put p99, ms", "Failed Puts"
#: How much a figure may grow from the middle third of the run to the last. The first third is the warm-up.
ALLOWED_GROWTH: Final = {BACKLOG: 0.15, DISK: 0.15, MEMORY: 0.15, P50: 0.5, P99: 0.5}
#: A backlog of up to this many seconds of writes is negligible, however it changes.
_NEGLIGIBLE_BACKLOG_SECONDS: Final = 5
_CONNECTIONS, _STREAMS = 8, 8
_REMOVED_VERSIONS: Final = "etcd_debugging_mvcc_db_compaction_keys_total"
_TIMEOUT_SECONDS: Final = 120.0

#: The figures of one interval between compactions, by column name.
Interval = dict[str, float]


def _measure(deployment: Deployment, keys: list[bytes], intervals: int, interval_seconds: float) -> list[Interval]:
    [member], rng = deployment.members, Random(1)

    def puts() -> Script:
        while True:
            yield READY
            yield "KV/Put", pb.PutRequest(key=rng.choice(keys), value=make_value(rng))

    write_all(member.target, keys)
    measured = []
    with (
        connect(member) as client,
        Session([member.target], puts, _CONNECTIONS, _STREAMS, counts_failures=True) as session,
    ):

        def revision() -> int:
            return int(client.call("Range", pb.RangeRequest(key=b"-"), _TIMEOUT_SECONDS).header.revision)

        filled = compacted = revision()
        for number in range(1, intervals + 1):
            result = session.run(after(interval_seconds))
            interval = {
                PUTS: round((result.operations - result.failed) / result.seconds),
                BACKLOG: compacted - filled - int(deployment.metric(member, _REMOVED_VERSIONS)),
                DISK: disk_mib(member.data_directory),
                MEMORY: resident_mib(member.process.pid),
                P50: result.p50_ms,
                P99: result.p99_ms,
                FAILED: result.failed,
            }
            measured.append(interval)
            figures = "; ".join(f"{name} {value:,.0f}" for name, value in interval.items())
            click.echo(f"  {number}/{intervals}: {figures}", err=True)
            compacted = revision()
            client.call("Compact", pb.CompactionRequest(revision=compacted), _TIMEOUT_SECONDS)
    return measured


def _thirds(intervals: list[Interval], name: str) -> list[float]:
    """Return a figure for each third of the run: the peak of a size, the sum of failures, and otherwise the median."""
    values, third = [interval[name] for interval in intervals], len(intervals) // 3
    parts = (values[: -2 * third], values[-2 * third : -third], values[-third:])
    if name == FAILED:
        return [sum(part) for part in parts]
    return [max(part) if name in (BACKLOG, DISK, MEMORY) else median(part) for part in parts]


def growing(intervals: list[Interval]) -> list[str]:
    """Return the names of the figures that do not level off."""
    negligible = {BACKLOG: _thirds(intervals, PUTS)[-1] * _NEGLIGIBLE_BACKLOG_SECONDS}
    names = []
    for name, allowed_growth in ALLOWED_GROWTH.items():
        _, middle, last = _thirds(intervals, name)
        if last > max(middle * (1 + allowed_growth), negligible.get(name, 0)):
            names.append(name)
    return names


@click.command()
@programs_options
@published
@click.option("--minutes", "intervals", type=click.IntRange(3), default=15, help="Number of compaction intervals.")
@click.option("--interval-seconds", default=60.0, help="Time between compactions. Reduce it for a trial run.")
@click.option("--keys", default=50_000, help="Number of keys, whose values have 1 to 10 KiB.")
def main(programs: list[str], intervals: int, interval_seconds: float, keys: int) -> Measured:
    """Write to one member at full speed, and check whether backlog, disk use, memory and latency level off."""
    figures = {}
    for program in programs:
        click.echo(label(program), err=True)
        with (
            tempfile.TemporaryDirectory(prefix="bench-") as root,
            started([program], Path(root), [f"--quota-backend-bytes={32 << 30}"]) as deployment,
        ):
            figures[label(program)] = _measure(deployment, make_keys(keys), intervals, interval_seconds)
    return figures, f"{keys:,} keys; {intervals} intervals of {interval_seconds:g} s; one run"


def render(figures: dict[str, list[Interval]]) -> str:
    """Return the figures for each third of each run, its first and last rates, and the figures that still grow."""
    names = [PUTS, *ALLOWED_GROWTH, FAILED]
    lines = [
        [f"{program}, {third} third", *(_thirds(intervals, name)[number] for name in names)]
        for program, intervals in figures.items()
        for number, third in enumerate(("first", "middle", "last"))
    ]
    warnings = [
        f"{program}, still growing: {', '.join(name.partition(',')[0] for name in found)}."
        for program, intervals in figures.items()
        if (found := growing(intervals))
    ]
    rates = [
        f"{program}: {intervals[0][PUTS]:,} Puts/s in the first interval, and {intervals[-1][PUTS]:,} in the last."
        for program, intervals in figures.items()
    ]
    return "\n\n".join([table(["Part of the run", *names], lines), *rates, *warnings])
