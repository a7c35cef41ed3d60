"""Compare the cost of a call through `dualmode proxy`, `etcd grpc-proxy` and `etcd gateway`.

    python -m benchmarks.proxies [--seconds 2] [--rounds 3] [--compiled] [--etcd path/to/etcd]

All proxies forward to the same etcd and are measured in turn. The table shows each proxy's own CPU time and the latency
that it adds to a direct call. For watch fan-out, each Put goes directly to the member and must reach 1,000 watches (10
clients with 100 each) before the next is sent.
"""

from __future__ import annotations

import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import click

from benchmarks.costs import cpu_seconds, resident_mib
from benchmarks.loaders import USUAL, answer_size, load
from benchmarks.targets import COMPILED_DUALMODE
from benchmarks.watching import PREFIX, PUTS, Watchers
from benchmarks.workloads import PUT_KEY, VALUE, WORKLOADS, Shape, Workload
from tests.interop.grpc_client import Client
from tests.interop.processes import ServerProcess, free_port
from tests.interop.servers import ETCD, Server, start_member, start_proxy

SHAPES = (Shape(1, 1), Shape(1, 100), Shape(10, 10), Shape(100, 10))
NAMES = ("Put", "Range")
WATCHES = Shape(10, 100)


@dataclass
class Way:
    """A route to the member: its URL, and the proxy process to measure, which is None for a direct connection."""

    name: str
    url: str
    pid: int | None


@contextmanager
def etcd_proxy(program: str, directory: Path, kind: str, endpoint: str) -> Iterator[Way]:
    """Run `etcd grpc-proxy start` or `etcd gateway start`."""
    port = free_port()
    command = [program, kind, "start", f"--endpoints={endpoint}", f"--listen-addr=127.0.0.1:{port}"]
    if kind == "grpc-proxy":
        # The proxy fetches metrics from its advertised URL, and newer releases exit if that is unreachable.
        command += [f"--data-dir={directory / kind}", f"--advertise-client-url=127.0.0.1:{port}"]

    def is_ready() -> bool:
        client = Client(f"127.0.0.1:{port}")
        try:
            return client.Range(key=b"x") is not None
        except Exception:
            return False
        finally:
            client.close()

    process = ServerProcess(kind, command, directory, is_ready)
    with process:
        yield Way(kind, f"http://127.0.0.1:{port}", process.pid)


class Figures(NamedTuple):
    """The result of one run: requests per second, the proxy's CPU microseconds per request, and latencies in µs."""

    speed: float
    cost: float
    p50: float
    p99: float


def measure(way: Way, workload: Workload, shape: Shape, requests: int, directory: Path) -> Figures:
    """Measure one run through one route."""
    with Client(urlsplit(way.url).netloc) as client:
        answer_bytes = answer_size(way.url, client, workload)
    before = cpu_seconds(way.pid) if way.pid else 0.0
    took = load(USUAL, way.url, workload, shape, requests, directory, answer_bytes)
    spent = cpu_seconds(way.pid) - before if way.pid else 0.0
    latencies = took.latencies_microseconds
    p50, p99 = latencies[requests // 2], latencies[requests * 99 // 100]
    return Figures(took.requests / took.seconds, spent / requests * 1e6, p50, p99)


def endpoint_of(server: Server) -> str:
    return urlsplit(server.url).netloc


@click.command()
@click.option("--seconds", default=2.0)
@click.option("--rounds", default=3)
@click.option("--compiled", is_flag=True, help="Also measure the build from `make wheel`.")
@click.option(
    "--etcd", "program", type=click.Path(exists=True, dir_okay=False), default=str(ETCD), help="An etcd binary."
)
def main(seconds: float, rounds: int, compiled: bool, program: str) -> None:
    """Compare the proxies and print a Markdown table."""
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        directory = Path(folder)
        etcd = stack.enter_context(start_member((program,), "etcd", directory))
        ours = stack.enter_context(start_proxy(directory, etcd.url))
        ways = [
            Way("direct", etcd.url, None),
            Way("dualmode", ours.url, ours.process.pid),
            stack.enter_context(etcd_proxy(program, directory, "grpc-proxy", endpoint_of(etcd))),
            stack.enter_context(etcd_proxy(program, directory, "gateway", endpoint_of(etcd))),
        ]
        if compiled:
            other = stack.enter_context(start_proxy(directory, etcd.url, name="compiled", program=COMPILED_DUALMODE))
            ways.insert(2, Way("dualmode, compiled", other.url, other.process.pid))
        client = Client(endpoint_of(etcd))
        client.Put(key=PUT_KEY, value=b"x" * 256)
        client.close()
        click.echo(
            subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout.split("\n")[0]
        )
        click.echo(
            "| Load | Route | per second | p50 us | added us | p99 us | CPU us of the proxy | CPU ratio to grpc-proxy |"
        )
        click.echo("| --- | --- | ---: | ---: | ---: | ---: | ---: | ---: |")
        for workload in (one for one in WORKLOADS if one.name in NAMES):
            for shape in SHAPES:
                show(workload, shape, ways, rounds, seconds, directory)
        show_fan_out(ways, rounds)
        for way in ways[1:]:
            click.echo(f"memory of {way.name}: {resident_mib(way.pid or 0):.0f} MiB")


def show(workload: Workload, shape: Shape, ways: list[Way], rounds: int, seconds: float, directory: Path) -> None:
    """Measure the routes in alternating rounds and print their medians."""
    requests = {way.name: max(200, int(measure(way, workload, shape, 300, directory)[0] * seconds)) for way in ways}
    samples: dict[str, list[Figures]] = {way.name: [] for way in ways}
    for _ in range(rounds):
        for way in ways:
            samples[way.name].append(measure(way, workload, shape, requests[way.name], directory))
    show_medians(f"{workload.name} {shape}", samples)


def show_medians(what: str, samples: dict[str, list[Figures]]) -> None:
    """Print a Markdown table row for each route."""
    medians = {name: Figures(*map(statistics.median, zip(*found, strict=True))) for name, found in samples.items()}
    for name, one in medians.items():
        ratio = medians["grpc-proxy"].cost / one.cost if one.cost else 0.0
        added = one.p50 - medians["direct"].p50
        costs = f"{one.cost:.1f} | {ratio:.2f}" if one.cost else "|"
        click.echo(f"| {what} | {name} | {one.speed:,.0f} | {one.p50:.0f} | {added:+.0f} | {one.p99:.0f} | {costs} |")


def fan_out(way: Way, direct: Way) -> Figures:
    """Measure watch fan-out through one route. Each event delivered to a watch counts as an operation."""
    total = WATCHES.at_once
    watchers = Watchers(way.url, WATCHES)
    client = Client(urlsplit(direct.url).netloc)
    took: list[float] = []
    try:
        watchers.wait(created=total)
        for number in range(1, PUTS + 2):
            if number == 2:
                before = cpu_seconds(way.pid) if way.pid else 0.0
            began = time.perf_counter()
            client.Put(key=PREFIX + b"key", value=VALUE)
            watchers.wait(events=number * total)
            took.append(time.perf_counter() - began)
        spent = cpu_seconds(way.pid) - before if way.pid else 0.0
    finally:
        watchers.close()
        client.close()
    took = took[1:]
    events = PUTS * total
    p99 = sorted(took)[len(took) * 99 // 100]
    return Figures(events / sum(took), spent / events * 1e6, statistics.median(took) * 1e6, p99 * 1e6)


def show_fan_out(ways: list[Way], rounds: int) -> None:
    """Measure watch fan-out in alternating rounds and print each route's medians."""
    samples: dict[str, list[Figures]] = {way.name: [] for way in ways}
    for _ in range(rounds):
        for way in ways:
            samples[way.name].append(fan_out(way, ways[0]))
    show_medians("Watch fan-out", samples)


if __name__ == "__main__":
    main()
