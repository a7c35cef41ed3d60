"""Check that disk use, memory and latency stay flat during an hour of steady writes in real time.

    python -m tests.soak.writes [--minutes 60] [--per-second 1000]

One member runs with default options, except that it retains only 10,000 revisions. Half of the requests are Puts and
half are Ranges, on random keys out of 20,000 with values of 1 KiB. That is 1.8 million Puts per hour, or a day's worth
at 20 per second.
"""

from __future__ import annotations

import statistics
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final

import click

from benchmarks.costs import cpu_seconds, disk_mib, resident_mib
from benchmarks.load.result import LoadFailedError
from benchmarks.load.session import after
from benchmarks.measure import put_all
from benchmarks.steady import SteadyLoad
from tests.interop.grpc_client import connect
from tests.interop.servers import DUALMODE, Server, start_member

KEYS: Final = 20_000
VALUE: Final = b"v" * 1024
FLAGS: Final = ("--auto-compaction-mode=revision", "--auto-compaction-retention=10000")
#: How much of the member's log is printed if a request fails.
_LOG_CHARACTERS: Final = 8000
#: The permitted growth from the second quarter of the run to the last. The first quarter is the warm-up.
ALLOWED_GROWTH: Final = {"disk_mib": 0.15, "resident_mib": 0.05, "put_ms": 0.5, "range_ms": 0.5}
#: Measures that are compared by their peaks. Disk use fluctuates, because the WAL is released 64 MiB at a time.
_PEAKS: Final = frozenset({"disk_mib"})


@dataclass(frozen=True)
class Minute:
    """The measurements of one minute: the sizes at its end, and median and 99th percentile latencies."""

    disk_mib: float
    resident_mib: float
    cpu_seconds: float
    put_ms: float
    range_ms: float
    put_p99_ms: float
    range_p99_ms: float


def measure_minute(load: SteadyLoad, server: Server) -> Minute:
    pid = server.process.pid
    before = cpu_seconds(pid)
    load.run(after(60))
    puts, ranges = (load.summary()[kind] for kind in ("Put", "Range"))
    return Minute(
        disk_mib(server.data_directory),
        resident_mib(pid),
        cpu_seconds(pid) - before,
        puts[0] / 1000,
        ranges[0] / 1000,
        puts[1] / 1000,
        ranges[1] / 1000,
    )


def excessive_growth(minutes: list[Minute]) -> list[str]:
    """Return one line for each measure that grew too much."""
    quarter = max(len(minutes) // 4, 1)
    found = []
    for name, allowed_growth in ALLOWED_GROWTH.items():
        statistic = max if name in _PEAKS else statistics.median
        first, last = (
            statistic(getattr(minute, name) for minute in period)
            for period in (minutes[quarter : 2 * quarter] or minutes, minutes[-quarter:])
        )
        if last > first * (1 + allowed_growth):
            found.append(f"{name} has grown from {first:.1f} to {last:.1f}")
    return found


@click.command()
@click.option("--minutes", "count", default=60, show_default=True)
@click.option("--per-second", default=1000, show_default=True)
def main(count: int, per_second: int) -> None:
    """Write steadily to one member. Exit with status 1 if its disk use, memory or latency grows."""
    rng, minutes = Random(1), []
    keys = [b"steady/%05d" % number for number in range(KEYS)]
    with (
        tempfile.TemporaryDirectory(prefix="steady-") as directory,
        start_member((*DUALMODE, "member"), "steady", Path(directory), None, FLAGS) as server,
    ):
        with connect(server) as client:
            put_all(client, keys, VALUE)
        with SteadyLoad(server.url, per_second, lambda: rng.choice(keys), VALUE) as load:
            for number in range(1, count + 1):
                try:
                    minutes.append(measure_minute(load, server))
                except LoadFailedError:
                    click.echo(server.process.log_path.read_text(errors="replace")[-_LOG_CHARACTERS:], err=True)
                    raise
                if number % 5 == 0 or number == 1:
                    print(number, minutes[-1], flush=True)
    grown = excessive_growth(minutes)
    print("\n".join(grown) or "disk, memory and latency are flat")
    sys.exit(bool(grown))


if __name__ == "__main__":
    main()
