"""Measure a member with a long history, and its latency during compaction, for etcd and dualmode.

    python -m benchmarks.history [--revisions 1000000] [--keys 100]

After the revisions are written, a steady load of 1,000 requests per second (half Puts, half Ranges) runs before, during
and after a physical compaction of the whole history.
"""

from __future__ import annotations

import tempfile
import time
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

import click
import grpc

from benchmarks import report
from benchmarks.h2load import LoadFailedError
from benchmarks.large import costs
from benchmarks.loaders import USUAL, answer_size, load
from benchmarks.measure import Bench
from benchmarks.steady import SteadyLoad
from benchmarks.targets import PROGRAMS_OPTION, Target, started
from benchmarks.workloads import ONE, PUT_KEY, VALUE, Shape, Workload
from dualmode.api import etcdserverpb
from tests.interop.grpc_client import Client

FILL_SHAPE: Final = Shape(10, 50)
#: The number of consecutive Puts to one key before moving to the next.
PUTS_IN_A_ROW: Final = 5000
BESIDE_SECONDS: Final = 3.0
COMPACTION_TIMEOUT_SECONDS: Final = 240.0


def fill(target: Target, directory: Path, revisions: int, keys: int) -> None:
    """Write `revisions` Puts. Raises `LoadFailedError` if any of them was not applied."""
    url = target.servers[0].url
    requests = [etcdserverpb.PutRequest(key=b"history/%04d" % number, value=VALUE) for number in range(keys)]
    workloads = [Workload("Fill", "Put", request, True, None) for request in requests]
    answer_bytes = answer_size(url, target.client, workloads[0])
    before = revision(target)
    done = number = 0
    while done < revisions:
        count = min(PUTS_IN_A_ROW, revisions - done)
        load(USUAL, url, workloads[number % keys], FILL_SHAPE, count, directory, answer_bytes)
        done, number = done + count, number + 1
    if revision(target) != before + revisions:
        raise LoadFailedError(f"{revision(target) - before} of {revisions} revisions were written")


def revision(target: Target) -> int:
    return int(target.client.Range(key=PUT_KEY).header.revision)


def compact(address: str, at: int) -> None:
    """Compact physically and wait for it. Raises `LoadFailedError` if an older revision is still readable."""
    request = etcdserverpb.CompactionRequest(revision=at, physical=True)
    with Client(address) as client:
        client.call("Compact", request, COMPACTION_TIMEOUT_SECONDS)
        try:
            client.Range(key=PUT_KEY, revision=at - 1)
        except grpc.RpcError as error:
            if error.code() is grpc.StatusCode.OUT_OF_RANGE:
                return
            raise
    raise LoadFailedError("an older revision can still be read")


def phases(target: Target) -> dict[str, dict[str, Any]]:
    """Measure the duration, server CPU time and latencies before, during and after a compaction."""
    found: dict[str, dict[str, Any]] = {}
    with SteadyLoad(target.servers[0].url) as load, ThreadPoolExecutor(1) as beside:
        for name in ("before", "during", "after"):
            before, began = target.cpu_seconds(), time.monotonic()
            compaction: Future[None] | None = None
            if name == "during":
                compaction = beside.submit(compact, target.servers[0].target, revision(target))
                seconds = load.run(compaction.done)
                compaction.result()
            else:
                seconds = load.run(lambda began=began: time.monotonic() - began > BESIDE_SECONDS)  # type: ignore[misc]
            found[name] = {"seconds": seconds, "cpu_seconds": target.cpu_seconds() - before, **load.summary()}
    return found


def measure(program: str, revisions: int, keys: int, directory: Path) -> dict[str, Any]:
    """Measure one server. Print each figure and return them all."""

    def say(what: str, value: str) -> None:
        click.echo(f"| {program} | {what} | {value} |")

    directory.mkdir()
    with started(program, directory.name, ONE, directory) as target:
        bench = Bench(target, ONE, directory, USUAL)
        target.client.Put(key=PUT_KEY, value=VALUE)
        began = time.monotonic()
        fill(target, directory / "fill", revisions, keys)
        figures: dict[str, Any] = {"fill_seconds": time.monotonic() - began, "memory_mib": target.resident_mib()}
        say(f"{revisions:,} revisions of {keys} keys", f"filled in {figures['fill_seconds']:.1f} s")
        say("memory", f"{figures['memory_mib']:.0f} MiB")
        figures["with_history"] = costs(bench)
        figures["phases"] = phases(target)
        for name, phase in figures["phases"].items():
            latencies = "; ".join(
                f"{kind} p50/p99/max {'/'.join(f'{it:.0f}' for it in phase[kind])} us" for kind in ("Put", "Range")
            )
            share = phase["cpu_seconds"] / phase["seconds"]
            say(f"{name} the compaction", f"{phase['seconds']:.1f} s, {share:.0%} of a core; {latencies}")
        figures["compacted"] = costs(bench)
        figures["memory_after_mib"] = target.resident_mib()
        for name in ("with_history", "compacted"):
            say(name.replace("_", " "), ", ".join(f"{kind} {cost:.1f} us" for kind, cost in figures[name].items()))
        say("memory afterwards", f"{figures['memory_after_mib']:.0f} MiB")
    return figures


@click.command()
@click.option("--revisions", default=1_000_000, show_default=True)
@click.option("--keys", default=100, show_default=True)
@PROGRAMS_OPTION
def main(revisions: int, keys: int, programs: tuple[str, ...]) -> None:
    """Write a long history, then compact it under load."""
    click.echo("| server | what | figure |")
    click.echo("| --- | --- | --- |")
    figures = {}
    for program in programs:
        with tempfile.TemporaryDirectory(prefix="history-") as folder:
            figures[program] = measure(program, revisions, keys, Path(folder) / Path(program).name)
    report.keep("-history", figures)


if __name__ == "__main__":
    main()
