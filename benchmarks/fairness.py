"""Measure the latency of small requests while one client reads everything, for etcd and dualmode.

    python -m benchmarks.fairness [--mb 100] [--seconds 10] [--heavy list] [--program path/to/etcd]

Three members are filled with values of 1 to 10 kB. A steady load of small Ranges and Puts runs at the leader, first on
its own and then while a client in another process repeats one of these:

* list: a Range of all keys over gRPC;
* json: the same through the JSON gateway;
* watches: 100 watches from revision 1, each covering 1% of 1,000,000 changes.
"""

from __future__ import annotations

import http.client
import multiprocessing
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any, Final

import click

from benchmarks import report
from benchmarks.costs import forget_peak, peak_mib
from benchmarks.steady import KINDS, SteadyLoad
from benchmarks.targets import PROGRAMS_OPTION, Target, started
from benchmarks.workloads import THREE
from dualmode.api import etcdserverpb as pb
from tests.interop.grpc_client import Client, open_channel

#: etcd's default, so that late heartbeats show as they would in production. The election timeout is 10 times as long.
HEARTBEAT_MS: Final = 100
PER_SECOND: Final = 200
VALUE: Final = b"v" * 256
LIGHT_KEYS: Final = 1000
LEAST_VALUE_BYTES, MOST_VALUE_BYTES = 1000, 10_000
PUTS_OF_A_TXN: Final = 20
WATCHES: Final = 100
CHANGES: Final = 1_000_000
CHANGES_OF_A_TXN: Final = 125
TIMEOUT_SECONDS: Final = 300.0
HEAVY_FIRST, HEAVY_END = b"heavy/", b"heavy0"

#: The measurements of one program in one phase.
Phase = dict[str, Any]


def light_key(number: int) -> bytes:
    return b"light/%04d" % number


def put_all(address: str, puts: Iterator[list[Any]]) -> None:
    """Run each list of puts as a transaction, 8 at a time."""

    def put(some: list[Any]) -> None:
        client.call("Txn", pb.TxnRequest(success=[pb.RequestOp(request_put=one) for one in some]), TIMEOUT_SECONDS)

    with Client(address) as client, ThreadPoolExecutor(8) as together:
        list(together.map(put, puts))


def megabytes(total_mb: int) -> Iterator[list[Any]]:
    """Yield lists of puts whose incompressible values total `total_mb` megabytes."""
    dice, left, number = Random(1), total_mb * 1_000_000, 0
    noise = dice.randbytes(1_000_000)
    while left > 0:
        some = []
        for _ in range(PUTS_OF_A_TXN):
            size, start = dice.randrange(LEAST_VALUE_BYTES, MOST_VALUE_BYTES), dice.randrange(900_000)
            some.append(pb.PutRequest(key=b"%s%08d" % (HEAVY_FIRST, number), value=noise[start : start + size]))
            number += 1
            left -= size
        yield some


def changes() -> Iterator[list[Any]]:
    """Yield lists of puts, each of which changes a key of every watch."""
    for _ in range(0, CHANGES, CHANGES_OF_A_TXN):
        yield [pb.PutRequest(key=b"w%03d/%d" % (it % WATCHES, it), value=b"v" * 32) for it in range(CHANGES_OF_A_TXN)]


# --- Heavy requests. Each function runs once and returns the number of bytes received. ---


def list_all(address: str) -> int:
    with open_channel(address) as channel:
        request = pb.RangeRequest(key=HEAVY_FIRST, range_end=HEAVY_END).SerializeToString()
        return len(channel.unary_unary("/etcdserverpb.KV/Range")(request, timeout=TIMEOUT_SECONDS))


def list_as_json(address: str) -> int:
    connection = http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS)
    connection.request("POST", "/v3/kv/range", '{"key":"aGVhdnkv","range_end":"aGVhdnkw"}')
    answer, size = connection.getresponse(), 0
    while piece := answer.read1(1 << 20):
        size += len(piece)
    connection.close()
    return size


def watch_from_the_beginning(address: str) -> int:
    size = 0
    with open_channel(address) as channel:
        watch = channel.stream_stream("/etcdserverpb.Watch/Watch", request_serializer=pb.WatchRequest.SerializeToString)
        requests = [
            pb.WatchCreateRequest(key=b"w%03d/" % it, range_end=b"w%03d0" % it, start_revision=1)
            for it in range(WATCHES)
        ]
        ends = time.monotonic() + TIMEOUT_SECONDS
        left = CHANGES

        def ask() -> Iterator[Any]:
            for one in requests:
                yield pb.WatchRequest(create_request=one)
            while left > 0 and time.monotonic() < ends:
                time.sleep(0.05)

        for message in watch(ask()):
            size += len(message)
            left -= len(pb.WatchResponse.FromString(message).events)
            if left <= 0:
                break
    return size


HEAVY: Final[dict[str, Callable[[str], int]]] = {
    "list": list_all,
    "json": list_as_json,
    "watches": watch_from_the_beginning,
}


def again_and_again(name: str, address: str, has_begun: Any, is_over: Any, results: Any) -> None:
    """Repeat a heavy request until `is_over` is set, then put the repetitions and bytes received into `results`."""
    times, size = 0, 0
    has_begun.set()
    while not is_over.is_set():
        size += HEAVY[name](address)
        times += 1
    results.put((times, size))


@contextmanager
def heavily_used(name: str, address: str) -> Iterator[Callable[[], tuple[int, int]]]:
    """Run a heavy request in another process. Yield a function that stops it and returns (repetitions, bytes)."""
    context = multiprocessing.get_context("spawn")
    has_begun, is_over, results = context.Event(), context.Event(), context.Queue()
    process = context.Process(target=again_and_again, args=(name, address, has_begun, is_over, results), daemon=True)
    process.start()
    has_begun.wait(TIMEOUT_SECONDS)

    def end() -> tuple[int, int]:
        is_over.set()
        times, size = results.get(timeout=TIMEOUT_SECONDS)
        return times, size

    try:
        yield end
    finally:
        process.kill()
        process.join()


# --- Measurement ---


def late_heartbeats(address: str) -> float:
    """Return the member's count of late heartbeats."""
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=60) as answer:
        lines = answer.read().decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith("etcd_server_heartbeat_send_failures"))


def after(seconds: float) -> Callable[[], bool]:
    """Return a function that returns True once `seconds` have passed."""
    until = time.monotonic() + seconds
    return lambda: time.monotonic() > until


def measure(target: Target, heavy: str, seconds: float) -> dict[str, Phase]:
    """Run the steady load twice: on its own, and concurrently with the heavy request."""
    server = target.servers[target.leader()]
    address, pid, dice = server.target, server.process.pid, Random(1)
    found: dict[str, Phase] = {}
    with SteadyLoad(server.url, PER_SECOND, lambda: light_key(dice.randrange(LIGHT_KEYS)), VALUE) as load:
        for name in ("quiet", heavy):
            term, late = target.clients[0].Status().raftTerm, late_heartbeats(address)
            forget_peak(pid)
            before, cpu, times, size = peak_mib(pid), target.cpu_seconds(), 0, 0
            if name == "quiet":
                load.run(after(seconds))
            else:
                with heavily_used(name, address) as end:
                    load.run(after(seconds))
                    times, size = end()
            found[name] = {
                "cpu_seconds": target.cpu_seconds() - cpu,
                "times": times,
                "mb": size / 1e6,
                "resident_mib": before,
                "peak_mib": peak_mib(pid),
                "elections": target.clients[0].Status().raftTerm - term,
                "late_heartbeats": late_heartbeats(address) - late,
                **load.summary(),
            }
    return found


def table(figures: dict[str, dict[str, Phase]]) -> list[str]:
    """Return the lines of a Markdown table."""
    latencies = [f"{kind} p50/p99/max ms" for kind in KINDS]
    heads = [
        "concurrent load",
        "server",
        *latencies,
        "times, MB",
        "MiB before/peak",
        "elections",
        "late heartbeats",
        "CPU s",
    ]
    lines = ["| " + " | ".join(heads) + " |", "| --- | --- |" + " ---: |" * (len(heads) - 2)]
    for name in next(iter(figures.values())):
        for program, found in figures.items():
            one = found[name]
            cells = [name, program]
            cells += ["/".join(f"{took / 1000:.1f}" for took in one[kind]) for kind in KINDS]
            cells.append(f"{one['times']}, {one['mb']:,.0f}" if one["times"] else "")
            cells.append(f"{one['resident_mib']:.0f}/{one['peak_mib']:.0f}")
            cells += [f"{one['elections']}", f"{one['late_heartbeats']:.0f}", f"{one['cpu_seconds']:.1f}"]
            lines.append("| " + " | ".join(cells) + " |")
    return lines


@click.command()
@click.option("--mb", "total_mb", default=100, show_default=True, help="Megabytes of data, in values of 1 to 10 kB.")
@click.option("--seconds", default=10.0, show_default=True, help="Duration of each phase.")
@click.option("--heavy", type=click.Choice(list(HEAVY)), default="list", show_default=True)
@click.option("--heartbeat-ms", default=HEARTBEAT_MS, show_default=True, help="Increase this on a busy machine.")
@PROGRAMS_OPTION
def main(total_mb: int, seconds: float, heavy: str, heartbeat_ms: int, programs: tuple[str, ...]) -> None:
    """Measure a three-member cluster of each program."""
    figures = {}
    flags = (f"--heartbeat-interval={heartbeat_ms}", f"--election-timeout={10 * heartbeat_ms}")
    for program in programs:
        name = Path(program).name
        with (
            tempfile.TemporaryDirectory(prefix="fairness-") as folder,
            started(program, name, THREE, Path(folder), cluster_flags=flags) as target,
        ):
            address = target.servers[target.leader()].target
            if heavy == "watches":
                put_all(address, changes())
            else:
                put_all(address, megabytes(total_mb))
            put_all(address, ([pb.PutRequest(key=light_key(it), value=VALUE)] for it in range(LIGHT_KEYS)))
            target.settle(light_key(0))
            figures[name] = measure(target, heavy, seconds)
    click.echo("\n".join(table(figures)))
    report.keep("-fairness", figures)


if __name__ == "__main__":
    main()
