"""Measure memory, start-up time and the cost of a Put and a Range as a store grows, for etcd and dualmode.

    python -m benchmarks.large [--keys 1000000]

Each server is filled with 256-byte values and measured at 1%, 10% and 100% of the keys. It is then restarted, and
measured again with 10,000 watches on other keys.
"""

from __future__ import annotations

import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import click

from benchmarks import report
from benchmarks.loaders import USUAL
from benchmarks.measure import Bench
from benchmarks.native_load import Links
from benchmarks.targets import PROGRAMS_OPTION, started
from benchmarks.workloads import ONE, PUT_KEY, VALUE, WORKLOADS, Shape, grpc_message
from dualmode.api import etcdserverpb
from tests.interop.grpc_client import connect
from tests.interop.servers import Server

SHAPE: Final = Shape(10, 10)
SECONDS: Final = 1.0
PUTS_OF_A_TXN: Final = 100
IDLE_WATCHES: Final = 10_000
IDLE_STREAMS: Final = 40


def fill(server: Server, first: int, last: int) -> None:
    """Put the keys numbered from `first` up to `last`, in transactions of 100, with 10 in flight."""

    def put(start: int) -> None:
        puts = [
            etcdserverpb.RequestOp(request_put=etcdserverpb.PutRequest(key=b"large/%08d" % number, value=VALUE))
            for number in range(start, min(start + PUTS_OF_A_TXN, last))
        ]
        client.Txn(success=puts)

    with connect(server) as client, ThreadPoolExecutor(10) as together:
        list(together.map(put, range(first, last, PUTS_OF_A_TXN)))


def costs(bench: Bench) -> dict[str, float]:
    """Return the CPU microseconds per Put and per Range, as the median of 3 runs."""
    found = {}
    for workload in WORKLOADS:
        if workload.name in ("Put", "Range"):
            samples = sorted(bench.sample(workload, SHAPE, SECONDS).cpu_microseconds for _ in range(3))
            found[workload.name] = samples[1]
    return found


def watch_others(server: Server) -> Links:
    """Create 10,000 watches on 40 streams, for keys that are never written."""
    links = Links(server.url, ("/etcdserverpb.Watch/Watch",), IDLE_STREAMS)
    seen = [0]
    for number, link in enumerate(links.links):
        creates = [
            etcdserverpb.WatchRequest(create_request=etcdserverpb.WatchCreateRequest(key=b"idle/%d/%d" % (number, key)))
            for key in range(IDLE_WATCHES // IDLE_STREAMS)
        ]
        link.http.request(b"".join(map(grpc_message, creates)), end=False)

    def take(number: int, stream: int, data: bytes | None) -> None:
        seen[0] += len(data or b"")

    # A creation response has 20 to 40 bytes, so this approximates waiting for all of them.
    links.pump(take, lambda: seen[0] >= 20 * IDLE_WATCHES)
    return links


def measure(program: str, keys: int, directory: Path) -> dict[str, str]:
    """Measure one server as it grows from empty. Print each figure and return them all."""
    figures = {}

    def say(what: str, value: str) -> None:
        figures[what] = value
        click.echo(f"| {program} | {what} | {value} |")

    directory.mkdir()
    with started(program, directory.name, ONE, directory) as target:
        bench = Bench(target, ONE, directory, USUAL)
        target.client.Put(key=PUT_KEY, value=VALUE)
        server, done = target.servers[0], 0
        for size in (keys // 100, keys // 10, keys):
            began = time.monotonic()
            fill(server, done, size)
            done = size
            spent = time.monotonic() - began
            found = costs(bench)
            say(f"{size:,} keys", f"filled in {spent:.1f} s; Put {found['Put']:.1f} us, Range {found['Range']:.1f} us")
        say("memory", f"{target.resident_mib():.0f} MiB")
        say("restart", f"{target.restart():.2f} s until healthy, {target.resident_mib():.0f} MiB")
        found = costs(bench)
        say("after the restart", f"Put {found['Put']:.1f} us, Range {found['Range']:.1f} us")
        links = watch_others(server)
        found = costs(bench)
        say(f"{IDLE_WATCHES:,} idle watches", f"Put {found['Put']:.1f} us, Range {found['Range']:.1f} us")
        links.close()
    return figures


@click.command()
@click.option("--keys", default=1_000_000, show_default=True)
@PROGRAMS_OPTION
def main(keys: int, programs: tuple[str, ...]) -> None:
    """Measure a single member of each program as its store grows."""
    click.echo("| server | what | figure |")
    click.echo("| --- | --- | --- |")
    with tempfile.TemporaryDirectory(prefix="large-") as folder:
        figures = {program: measure(program, keys, Path(folder) / Path(program).name) for program in programs}
    report.keep("-large", figures)


if __name__ == "__main__":
    main()
