"""Measure Put and Range latency during background work, for etcd and dualmode.

    python -m benchmarks.tail [--keys 200000] [--seconds 10]

Each key is written twice with 1 KiB, so that there is history. A steady load of 500 requests per second (half Puts,
half Ranges) then runs on an idle member, during bulk writes that make the store flush and compact, and during a
compaction, a snapshot and a defragmentation.
"""

from __future__ import annotations

import multiprocessing
import tempfile
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from random import Random
from typing import Any, Final

import click

from benchmarks import report, snapshots
from benchmarks.history import compact
from benchmarks.pace import Pace
from benchmarks.steady import KINDS, SteadyLoad
from benchmarks.targets import PROGRAMS_OPTION, Target, started
from benchmarks.workloads import ONE
from dualmode.api import etcdserverpb
from tests.interop.grpc_client import Client

PER_SECOND: Final = 500
VALUE: Final = b"v" * 400
FILL_VALUE_BYTES: Final = 1024
#: The rate of the bulk writes: 5 MB of values per second. dualmode then flushes its memtable every 2 seconds, and
#: neither server is saturated, so the latency is not queueing time.
TRANSACTIONS_PER_SECOND: Final = 100
#: The maximum number of bulk transactions in flight.
TRANSACTIONS_AT_ONCE: Final = 16
#: The unmeasured time before each phase, which lets the previous phase's background work finish.
REST_SECONDS: Final = 3.0
TIMEOUT_SECONDS: Final = 240.0
QUIET: Final = "quiet"

#: The measurements of one program in one phase: its duration, the server's CPU seconds, and the p50, p99 and maximum
#: latency of each kind in microseconds.
Phase = dict[str, Any]


def write(address: str, keys: int, seconds: float) -> None:
    """Send transactions of random keys at a fixed rate."""
    draw = Random(2)
    pace = Pace(TRANSACTIONS_PER_SECOND, int(TRANSACTIONS_PER_SECOND * seconds), time.monotonic())
    under_way: deque[Any] = deque()
    with Client(address) as client:
        while pace.sent < pace.count:
            time.sleep(pace.wait_seconds(time.monotonic()))
            for _ in range(pace.due(time.monotonic())):
                if len(under_way) == TRANSACTIONS_AT_ONCE:
                    under_way.popleft().result()
                numbers = draw.sample(range(keys), snapshots.PUTS_OF_A_TXN)
                request = snapshots.transaction(numbers, FILL_VALUE_BYTES)
                under_way.append(client.begin("Txn", request, TIMEOUT_SECONDS))
        for one in under_way:
            one.result()


def compact_all(address: str) -> None:
    with Client(address) as client:
        revision = client.Range(key=snapshots.key_of(0)).header.revision
    compact(address, revision)


def read_snapshot(address: str) -> None:
    snapshots.read(f"http://{address}")


def defragment(address: str) -> None:
    with Client(address) as client:
        client.call("Defragment", etcdserverpb.DefragmentRequest(), TIMEOUT_SECONDS)


def phases(target: Target, keys: int, seconds: float, wanted: tuple[str, ...]) -> dict[str, Phase]:
    """Measure each phase. The background work runs in another process, so that it does not delay the steady load."""
    address, draw = target.servers[0].target, Random(1)
    work: dict[str, tuple[Callable[..., None], *tuple[Any, ...]]] = {
        QUIET: (time.sleep, seconds),
        "other writes": (write, address, keys, seconds),
        "compaction": (compact_all, address),
        "snapshot": (read_snapshot, address),
        "defragmentation": (defragment, address),
    }
    found: dict[str, Phase] = {}
    with (
        ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as beside,
        SteadyLoad(target.servers[0].url, PER_SECOND, lambda: snapshots.key_of(draw.randrange(keys)), VALUE) as load,
    ):
        for name, (do, *arguments) in work.items():
            if wanted and name not in (QUIET, *wanted):
                continue
            load.run(beside.submit(time.sleep, REST_SECONDS).done)
            before, running = target.cpu_seconds(), beside.submit(do, *arguments)
            took = load.run(running.done)
            running.result()
            found[name] = {"seconds": took, "cpu_seconds": target.cpu_seconds() - before, **load.summary()}
    return found


def measure(program: str, keys: int, seconds: float, wanted: tuple[str, ...], directory: Path) -> dict[str, Phase]:
    """Start and fill one server, then measure its phases."""
    with started(program, Path(program).name, ONE, directory) as target:
        for _ in range(2):
            snapshots.fill(target, keys, FILL_VALUE_BYTES)
        return phases(target, keys, seconds, wanted)


def table(figures: dict[str, dict[str, Phase]]) -> list[str]:
    """Return a Markdown table with a row per phase and program. Each p99 is also given relative to the quiet phase."""
    columns = [column for kind in KINDS for column in (f"{kind} p50/p99/max ms", "p99 to quiet")]
    lines = [
        "| during | server | s | CPU s | " + " | ".join(columns) + " |",
        "| --- | --- |" + " ---: |" * (2 + len(columns)),
    ]
    for name in next(iter(figures.values())):
        for program, found in figures.items():
            cells = [name, program, f"{found[name]['seconds']:.1f}", f"{found[name]['cpu_seconds']:.1f}"]
            for kind in KINDS:
                cells.append("/".join(f"{took / 1000:.1f}" for took in found[name][kind]))
                cells.append(f"{found[name][kind][1] / found[QUIET][kind][1]:.1f}")
            lines.append("| " + " | ".join(cells) + " |")
    return lines


@click.command()
@click.option("--keys", default=200_000, show_default=True)
@click.option("--seconds", default=10.0, show_default=True, help="Duration of the quiet phase and of the other writes.")
@click.option("--during", "wanted", multiple=True, help="Only this phase, such as 'other writes'. Repeatable.")
@PROGRAMS_OPTION
def main(keys: int, seconds: float, wanted: tuple[str, ...], programs: tuple[str, ...]) -> None:
    """Measure a single member of each program."""
    figures = {}
    for program in programs:
        with tempfile.TemporaryDirectory(prefix="tail-") as folder:
            figures[program] = measure(program, keys, seconds, wanted, Path(folder))
    click.echo("\n".join(table(figures)))
    report.keep("-tail", figures)


if __name__ == "__main__":
    main()
