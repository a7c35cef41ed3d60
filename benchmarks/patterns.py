"""Patterns whose cost for each operation must not grow with their size: locks, queues, watched deletions and lists.

Each runs on a new member with mutual TLS and authentication, as a user who is not root. The cost is the member's CPU
time, including RocksDB's threads.
"""

from __future__ import annotations

import itertools
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import click

from benchmarks.load.session import READY, Script, Session
from benchmarks.options import ONLY_OPTION, programs_options, selected
from benchmarks.publishing import Measured, published
from benchmarks.reference.loads import client_context
from benchmarks.tables import Rows, comparison
from dualmode.api import etcdserverpb as pb
from dualmode.api import v3lockpb
from dualmode.api.key_range import prefix_end
from tests.harness.costs import cpu_seconds
from tests.harness.deployment import PREFIX, deployed, put_all
from tests.harness.grpc_client import Client
from tests.harness.programs import is_etcd, label
from tests.harness.servers import Server

#: The disk's speed is not measured. A long election timeout also gives requests time on a busy machine.
_FLAGS: Final = ("--unsafe-no-fsync", "--election-timeout=10000")
_TIMEOUT_SECONDS: Final = 600
_SAMPLED_CALLS: Final = 500
_CLIENTS: Final = 10
_KEYS: Final = PREFIX + b"pattern/"
_ALL: Final = {"key": _KEYS, "range_end": prefix_end(_KEYS)}

#: Runs a pattern of the given size, and returns the member's CPU seconds for each operation.
Pattern = Callable[[Server, Client, int], float]


def _key(number: int) -> bytes:
    return b"%b%08d" % (_KEYS, number)


def _session(server: Server, script: Callable[[], Script], connections: int = 1) -> Session:
    return Session([server.target], script, connections, context=client_context(server.tls))


def _seconds_each(server: Server, script: Callable[[], Script], count: int, connections: int = 1) -> float:
    with _session(server, script, connections) as session:
        before = cpu_seconds(server.process.pid)
        done = session.run(lambda: session.started >= count).operations
        return (cpu_seconds(server.process.pid) - before) / done


def leased_puts(server: Server, client: Client, jobs: int) -> float:
    """Put a key with a lease to which a key has been attached, and deleted again, for each of `jobs`."""
    lease = client.LeaseGrant(TTL=3600).ID
    for first in range(0, jobs, 100):
        keys = [_key(number) for number in range(first, min(first + 100, jobs))]
        client.Txn(success=[{"request_put": {"key": key, "lease": lease}} for key in keys])
        client.DeleteRange(key=keys[0], range_end=keys[-1] + b"\0")

    def script() -> Script:
        while True:
            yield READY
            yield "KV/Put", pb.PutRequest(key=_key(jobs), lease=lease)

    return _seconds_each(server, script, _SAMPLED_CALLS)


def queued_jobs(server: Server, client: Client, jobs: int) -> float:
    """Pass `jobs` through a queue. Each is a transaction that adds a key, deletes one and reads the first."""
    numbers = itertools.count(_CLIENTS)

    def script() -> Script:
        while True:
            yield READY
            number = next(numbers)
            request = pb.TxnRequest()
            request.success.add(request_put={"key": _key(number)})
            request.success.add(request_delete_range={"key": _key(number - _CLIENTS)})
            request.success.add(request_range={"limit": 1, **_ALL})
            yield "KV/Txn", request

    return _seconds_each(server, script, jobs)


def lock_waiters(server: Server, client: Client, waiters: int) -> float:
    """Let `waiters` ask for one lock at the same time, and then pass it through all of them in order."""
    leases = [client.LeaseGrant(TTL=3600).ID for _ in range(waiters)]
    connections = [Client(server.target, server.tls, _TIMEOUT_SECONDS) for _ in range(_CLIENTS)]
    for connection in connections:
        connection.Range(key=_KEYS)
    before, calls = cpu_seconds(server.process.pid), {}
    for connection, lease in zip(itertools.cycle(connections), leases):
        calls[lease] = connection.begin("v3lockpb.Lock/Lock", v3lockpb.LockRequest(name=_KEYS[:-1], lease=lease))
    while client.Range(count_only=True, **_ALL).count < waiters:
        for call in calls.values():
            if call.done():
                call.result()  # raises if it has failed or timed out
        time.sleep(0.1)
    for kv in client.Range(sort_target="CREATE", sort_order="ASCEND", **_ALL).kvs:
        client("v3lockpb.Lock/Unlock", key=calls[kv.lease].result().key)
    seconds = cpu_seconds(server.process.pid) - before
    for connection in connections:
        connection.close()
    return seconds / waiters


def watched_deletion(server: Server, client: Client, watches: int) -> float:
    """Delete keys of 2 KB that each have a watch with previous values. One client writes until the events are in."""
    keys = [_key(number) for number in range(watches)]
    put_all(client, keys, bytes(2000))
    numbers = itertools.count()

    def script() -> Script:
        yield READY
        if next(numbers) == 0:
            yield "KV/DeleteRange", pb.DeleteRangeRequest(**_ALL)
        else:
            while session.awaits_events:
                yield "KV/Put", pb.PutRequest(key=PREFIX + b"other")

    with _session(server, script, connections=2) as session:
        creates = [pb.WatchCreateRequest(key=key, prev_kv=True) for key in keys]
        session.watch([creates[first::_CLIENTS] for first in range(_CLIENTS)], events_per_operation=watches // 2)
        before = cpu_seconds(server.process.pid)
        session.run(lambda: True)
        return (cpu_seconds(server.process.pid) - before) / watches


def lists(method: str, server: Server, client: Client, keys: int) -> float:
    """List the same `keys` of 500 bytes repeatedly."""
    put_all(client, [_key(number) for number in range(keys)], bytes(500))

    def script() -> Script:
        while True:
            yield READY
            yield method, pb.RangeRequest(**_ALL)

    return _seconds_each(server, script, 4 * _SAMPLED_CALLS)


_STREAMED, _UNARY = "RangeStream of {:,} keys", "Range of {:,} keys"
#: Each pattern and its larger size, by the name of its rows.
PATTERNS: Final[dict[str, tuple[Pattern, int]]] = {
    "Leased Put after {:,} jobs": (leased_puts, 30_000),
    "Job in a queue, of {:,}": (queued_jobs, 10_000),
    "Waiter for a lock, of {:,}": (lock_waiters, 1500),
    "Event of a deletion under {:,} watches": (watched_deletion, 10_000),
    _UNARY: (partial(lists, "KV/Range"), 50),
    _STREAMED: (partial(lists, "KV/RangeStream"), 50),
}


def measure(program: str, name: str, size: int) -> float:
    """Return the CPU seconds for each operation of the named pattern. etcd gets Range in place of RangeStream."""
    pattern, _ = PATTERNS[_UNARY if name == _STREAMED and is_etcd(program) else name]
    with tempfile.TemporaryDirectory(prefix="bench-") as root, deployed([program], Path(root), _FLAGS) as deployment:
        [server] = deployment.members
        with Client(server.target, server.tls, _TIMEOUT_SECONDS) as client:
            return pattern(server, client, size)


@click.command()
@programs_options
@published
@ONLY_OPTION
def main(programs: list[str], only: tuple[str, ...]) -> Measured:
    """Measure the CPU time of locks, queues, watched deletions and lists, at one and ten times the size."""
    rows: Rows = {}
    for name in selected(list(PATTERNS), only):
        _, larger = PATTERNS[name]
        for size in (larger // 10, larger):
            row = rows[name.format(size)] = {label(one): round(measure(one, name, size) * 1e6) for one in programs}
            click.echo(f"{name.format(size)}: {row}", err=True)
    return rows, "one member with mutual TLS and authentication, without syncs; one run"


def render(rows: Rows) -> str:
    """Return the table."""
    return comparison("CPU µs per operation", rows)
