"""The `check perf` and `check datascale` commands, which measure write performance and memory use.

The workloads, thresholds and messages are etcdctl's, so that results are comparable.
"""

from __future__ import annotations

import secrets
import statistics
import sys
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import trio

from dualmode import limits
from dualmode.api.key_range import prefix_end
from dualmode.client.etcd import EtcdClient
from dualmode.ctl.command_line.commands import Command
from dualmode.ctl.command_line.flags import Flag, boolean, text
from dualmode.ctl.commands.key_ranges import as_bytes
from dualmode.ctl.commands.maintenance import defragment
from dualmode.ctl.errors import CommandError, Exit
from dualmode.ctl.invocation.concurrent_session import ConcurrentSession, concurrent_command
from dualmode.ctl.terminal.progress import PROGRESS_SECONDS, print_status
from dualmode.edge.tls import ClientTls
from dualmode.http.httpx_clients import new_client

_KEY_BYTES: Final = 256
_VALUE_BYTES: Final = 1024
_PERF_SECONDS: Final = 60
#: Pass thresholds: the fraction of the target rate, the maximum latency and its standard deviation.
_MIN_RATE_FRACTION: Final = 0.9
_SLOWEST_SECONDS: Final = 0.5
_STDDEV_SECONDS: Final = 0.1


class Load(NamedTuple):
    """A workload: writes per second (`perf`) or in total (`datascale`), and the number of concurrent clients."""

    limit: int
    clients: int


PERF: Final = {"s": Load(150, 50), "m": Load(1000, 200), "l": Load(8000, 500), "xl": Load(15000, 1000)}
DATASCALE: Final = {
    "s": Load(10_000, 50),
    "m": Load(100_000, 200),
    "l": Load(1_000_000, 500),
    "xl": Load(3_000_000, 1000),
}
_NAMES: Final = {"small": "s", "medium": "m", "large": "l", "xlarge": "xl"}


def load_of(name: str, loads: dict[str, Load]) -> Load:
    """Return the workload with this letter or name, in any letter case. Raises CommandError if there is none."""
    letter = _NAMES.get(name.lower(), name.lower())
    if letter not in loads:
        raise CommandError(f"unknown load option {name}", Exit.BAD_FEATURE)
    return loads[letter]


def evaluate(latencies_seconds: list[float], load: Load, run_seconds: float) -> Iterator[tuple[bool, str]]:
    """Yield whether throughput, maximum latency and standard deviation pass, each with etcdctl's message."""
    rate = len(latencies_seconds) / run_seconds
    slowest, deviation = max(latencies_seconds), statistics.pstdev(latencies_seconds)
    passes = rate / load.limit > _MIN_RATE_FRACTION
    yield (
        passes,
        f"Throughput is {int(rate) + 1} writes/s" if passes else f"Throughput too low: {int(rate) + 1} writes/s",
    )
    passes = slowest <= _SLOWEST_SECONDS
    yield passes, f"Slowest request took {'' if passes else 'too long: '}{slowest:f}s"
    passes = deviation <= _STDDEV_SECONDS
    yield passes, f"Stddev {'is' if passes else 'too high:'} {deviation:f}s"


@concurrent_command
async def perf(session: ConcurrentSession, words: tuple[str, ...], load: str, prefix: str, **flags: bool) -> int:
    """Write at a fixed rate for a minute and report whether the cluster kept up."""
    workload = load_of(load, PERF)
    async with session.client() as etcd:
        start = await _unused_prefix(etcd, prefix)
        latencies = await _write(etcd, start, workload.clients, workload.limit * _PERF_SECONDS, workload.limit)
        await _clean_up(session, etcd, start, **flags)
    results = list(evaluate(latencies, workload, _PERF_SECONDS))
    all_pass = all(passes for passes, _ in results)
    for passes, message in results:
        session.write(f"{'PASS' if passes else 'FAIL'}: {message}\n".encode())
    session.write(b"PASS\n" if all_pass else b"FAIL\n")
    return Exit.OK if all_pass else Exit.ERROR


@concurrent_command
async def datascale(session: ConcurrentSession, words: tuple[str, ...], load: str, prefix: str, **flags: bool) -> None:
    """Write many keys and report how much the first endpoint's memory grew."""
    workload = load_of(load, DATASCALE)
    async with session.client() as etcd:
        start = await _unused_prefix(etcd, prefix)
        before = await _resident_bytes(session)
        session.write(
            f"Start data scale check for work load [{workload.limit} key-value pairs, "
            f"{_VALUE_BYTES} bytes per key-value, "
            f"{workload.clients} concurrent clients].\n".encode()
        )
        await _write(etcd, start, workload.clients, workload.limit)
        used = await _resident_bytes(session) - before
        await _clean_up(session, etcd, start, **flags)
    session.write(f"PASS: Approximate system memory used : {used / (1 << 20):.2f} MB.\n".encode())


async def _unused_prefix(etcd: EtcdClient, prefix: str) -> bytes:
    """Return `prefix` with a trailing slash. Raises CommandError if any key exists under it."""
    start = as_bytes(prefix if prefix.endswith("/") else f"{prefix}/")
    if (await etcd.range(start, prefix_end(start), limit=1)).kvs:
        name = start.decode("utf-8", "surrogateescape")
        message = f"prefix \"{name}\" has keys. Delete with 'etcdctl del --prefix {name}' first"
        raise CommandError(message, Exit.INVALID_INPUT)
    return start


async def _write(etcd: EtcdClient, start: bytes, clients: int, count: int, rate: int = 0) -> list[float]:
    """Put `count` keys and return the latency of each. With a `rate`, pace them and stop after `count / rate` s."""
    latencies: list[float] = []
    value = secrets.token_bytes(_VALUE_BYTES)
    indexes = iter(range(count))
    started = trio.current_time()

    async def write() -> None:
        for index in indexes:
            if rate:
                await trio.sleep_until(started + index / rate)
                if trio.current_time() > started + count / rate:
                    return
            sent = trio.current_time()
            await etcd.put(start + secrets.token_bytes(_KEY_BYTES), value)
            latencies.append(trio.current_time() - sent)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(_report_progress, latencies, count)
        async with trio.open_nursery() as writing:
            for _ in range(clients):
                writing.start_soon(write)
        nursery.cancel_scope.cancel()
    return latencies


async def _report_progress(latencies: list[float], count: int) -> None:
    """Print progress periodically if standard error is a terminal."""
    while sys.stderr.isatty():
        await trio.sleep(PROGRESS_SECONDS)
        print_status(f"written: {len(latencies)} of {count}")


async def _clean_up(
    session: ConcurrentSession, etcd: EtcdClient, start: bytes, auto_compact: bool, auto_defrag: bool
) -> None:
    revision = (await etcd.delete(start, prefix_end(start))).header.revision
    if auto_compact:
        session.write(f"Compacting with revision {revision}\n".encode())
        await etcd.compact(revision, physical=True)
        session.write(f"Compacted with revision {revision}\n".encode())
    if auto_defrag:
        for endpoint in session.endpoints:
            session.write(f'Defragmenting "{endpoint}"\n'.encode())
            await defragment(session, endpoint)
            session.write(f'Defragmented "{endpoint}"\n'.encode())


async def _resident_bytes(session: ConcurrentSession) -> int:
    """Return `process_resident_memory_bytes` from the first endpoint's metrics."""
    import httpx  # deferred: only this command needs it

    url = session.url_of(session.endpoints[0])
    verify: Any = ClientTls(session.tls).context(trio.current_time()) if url.startswith("https://") else False
    async with new_client(verify, timeout=limits.CONNECT_TIMEOUT_SECONDS) as http:
        try:
            text = (await http.get(f"{url}/metrics")).text
        except httpx.HTTPError as error:
            raise CommandError(f"cannot read {url}/metrics: {error}", Exit.BAD_CONNECTION) from None
    for line in text.splitlines():
        if line.startswith("process_resident_memory_bytes "):
            return int(float(line.split()[1]))
    raise CommandError(f"{url}/metrics has no process_resident_memory_bytes metric")


def _flags(loads: dict[str, Load], prefix: str) -> list[Flag]:
    return [
        text("load", "Size of the workload.", "s", choices=tuple(loads)),
        text("prefix", "Prefix for the test keys, which are deleted afterwards.", prefix),
        boolean("auto-compact", "Compact the key history after the test, which discards that of all other keys too."),
        boolean("auto-defrag", "Defragment the endpoints after the test."),
    ]


_PERF_HELP: Final = """\
Test whether the cluster sustains 150 (s), 1,000 (m), 8,000 (l) or 15,000 (xl) writes/s for 60 s.

It prints FAIL unless the cluster exceeds 90% of that rate, with no write over 0.5 s and a standard deviation of at \
most 0.1 s. Each write leaves about 1.3 kB of history until the next compaction. If the test is interrupted, delete \
the keys under its prefix."""

CHECK: Final = Command(
    "check",
    help="Test the cluster's performance or memory use.",
    commands=[
        Command(
            "perf",
            perf,
            help=_PERF_HELP,
            flags=_flags(PERF, "/etcdctl-check-perf/"),
        ),
        Command(
            "datascale",
            datascale,
            help="Measure the memory used by 10,000 (s), 100,000 (m), 1,000,000 (l) or 3,000,000 (xl) 1 KB values.",
            flags=_flags(DATASCALE, "/etcdctl-check-datascale/"),
        ),
    ],
)
