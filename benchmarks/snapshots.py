"""Measure the time, CPU and memory that a server needs to stream a large snapshot, for etcd and dualmode.

    python -m benchmarks.snapshots [--keys 750000] [--value-bytes 1024] [--rounds 3]

With the defaults, the file is about 1 GB. The client discards the stream, and an extra unmeasured round verifies its
SHA-256 digest.
"""

from __future__ import annotations

import hashlib
import statistics
import tempfile
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

import click

from benchmarks import report
from benchmarks.costs import forget_peak, peak_mib
from benchmarks.h2load import LoadFailedError
from benchmarks.messages import Messages
from benchmarks.native_load import Links
from benchmarks.targets import PROGRAMS_OPTION, Target, started
from benchmarks.workloads import ONE, grpc_message
from dualmode.api import etcdserverpb
from tests.interop.grpc_client import connect

PATH: Final = "/etcdserverpb.Maintenance/Snapshot"
PUTS_OF_A_TXN: Final = 50
TIMEOUT_SECONDS: Final = 240.0
DIGEST_BYTES: Final = 32


def key_of(number: int) -> bytes:
    return b"snapshot/%08d" % number


def transaction(numbers: Iterable[int], value_bytes: int) -> Any:
    """Return a transaction that puts the numbered keys with incompressible values."""
    noise = hashlib.shake_128(b"snapshot").digest(2 * value_bytes)
    puts = []
    for number in numbers:
        start = number % value_bytes
        puts.append(etcdserverpb.PutRequest(key=key_of(number), value=noise[start : start + value_bytes]))
    return etcdserverpb.TxnRequest(success=[etcdserverpb.RequestOp(request_put=put) for put in puts])


def fill(target: Target, keys: int, value_bytes: int) -> None:
    """Put every key once, and verify the count."""

    def put(first: int) -> None:
        client.call("Txn", transaction(range(first, min(first + PUTS_OF_A_TXN, keys)), value_bytes))

    with connect(target.servers[0]) as client, ThreadPoolExecutor(4) as together:
        list(together.map(put, range(0, keys, PUTS_OF_A_TXN)))
        counted = client.Range(key=b"snapshot/", range_end=b"snapshot0", count_only=True).count
    if counted != keys:
        raise LoadFailedError(f"{counted} of {keys} keys exist")


def read(url: str, each: Callable[[bytes], None] | None = None) -> int:
    """Read one snapshot, pass each message to `each`, and return the number of bytes received.

    Raises `LoadFailedError` if the stream ends early.
    """
    links = Links(url, (PATH,), 1)
    messages = Messages(each)
    ended = False

    def take(link: int, stream: int, data: bytes | None) -> None:
        nonlocal ended
        if data is None:
            ended = True
        else:
            messages.receive(data)

    try:
        links.links[0].http.request(grpc_message(etcdserverpb.SnapshotRequest()))
        links.pump(take, lambda: ended, timeout_seconds=TIMEOUT_SECONDS)
    finally:
        links.close()
    last = etcdserverpb.SnapshotResponse.FromString(messages.last)
    if not last.blob or last.remaining_bytes:
        raise LoadFailedError(f"the stream ended with {last.remaining_bytes} bytes remaining")
    return messages.received_bytes


def check(url: str) -> int:
    """Read one snapshot and return its size. Raises `LoadFailedError` if its trailing digest does not match."""
    digest, tail, size = hashlib.sha256(), b"", 0

    def each(message: bytes) -> None:
        nonlocal tail, size
        blob = etcdserverpb.SnapshotResponse.FromString(message).blob
        size += len(blob)
        tail += blob
        digest.update(tail[:-DIGEST_BYTES])
        tail = tail[-DIGEST_BYTES:]

    read(url, each)
    if digest.digest() != tail:
        raise LoadFailedError("the snapshot's digest does not match its content")
    return size


def measure(target: Target) -> dict[str, float]:
    """Measure the time, CPU and memory of streaming one snapshot."""
    pid = target.servers[0].process.pid
    at_rest = target.resident_mib()
    forget_peak(pid)
    before, began = target.cpu_seconds(), time.monotonic()
    received = read(target.servers[0].url)
    seconds = time.monotonic() - began
    return {
        "seconds": seconds,
        "cpu_seconds": target.cpu_seconds() - before,
        "mb_per_second": received / seconds / 1e6,
        "resident_mib_before": at_rest,
        "resident_mib_peak": peak_mib(pid),
    }


@click.command()
@click.option("--keys", default=750_000, show_default=True)
@click.option("--value-bytes", default=1024, show_default=True)
@click.option("--rounds", default=3, show_default=True)
@PROGRAMS_OPTION
def main(keys: int, value_bytes: int, rounds: int, programs: tuple[str, ...]) -> None:
    """Stream snapshots from each program in turn."""
    samples: dict[str, list[dict[str, float]]] = {name: [] for name in programs}
    sizes = {}
    with tempfile.TemporaryDirectory(prefix="snapshots-") as folder, ExitStack() as stack:
        targets = {name: stack.enter_context(started(name, Path(name).name, ONE, Path(folder))) for name in samples}
        for name, target in targets.items():
            fill(target, keys, value_bytes)
            sizes[name] = check(target.servers[0].url)
        for number in range(rounds):
            for name in list(samples)[:: 1 if number % 2 == 0 else -1]:
                samples[name].append(measure(targets[name]))
    click.echo("| server | file MB | " + " | ".join(samples[programs[0]][0]) + " |")
    click.echo("| --- | " + "---: | " * (1 + len(samples[programs[0]][0])))
    for name, found in samples.items():
        middle: dict[str, Any] = {what: statistics.median(one[what] for one in found) for what in found[0]}
        spread = [max(one["cpu_seconds"] for one in found), min(one["cpu_seconds"] for one in found)]
        figures = " | ".join(f"{value:.1f}" for value in middle.values())
        click.echo(f"| {name} | {sizes[name] / 1e6:,.0f} | {figures} | (CPU {spread[1]:.1f} to {spread[0]:.1f} s)")
    report.keep("-snapshots", {"file_bytes": sizes, "samples": samples})


if __name__ == "__main__":
    main()
