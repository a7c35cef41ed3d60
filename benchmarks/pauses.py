"""How long other clients wait while three members with mutual TLS and authentication apply very large entries.

At each member, a client alternates between a serializable read and the keep-alive of a 3 s session. A larger event
takes more calls, so its longest is more likely to include a stall of the machine. The table therefore also has the 99th
percentile, and the time that a hypervisor took from the processors during the longest call. A thread's CPU time cannot
tell the two apart, because Linux may charge that time to the running thread.
"""

from __future__ import annotations

import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, NamedTuple

import click
import grpc

from benchmarks.load.session import after
from benchmarks.options import ONLY_OPTION, programs_options, selected
from benchmarks.publishing import Measured, published
from benchmarks.tables import table
from dualmode.api import etcdserverpb as pb
from dualmode.runtime.garbage_collection import collector_paused
from dualmode.runtime.varints import varint
from dualmode.storage.bbolt.writer import Writer
from dualmode.storage.leases import LeaseRow, encode_lease
from dualmode.storage.mvcc import keyvalue, rows
from tests.harness.costs import forget_peak, peak_mib, resident_mib
from tests.harness.deployment import PREFIX, Deployment, deployed
from tests.harness.grpc_client import Client, RequestFeed, connect
from tests.harness.programs import label
from tests.harness.servers import ETCDCTL, Server

_LOW, _HIGH = PREFIX + b"bulk/", PREFIX + b"bulk0"
_LEASES: Final = 100
_BULK_TTL_SECONDS: Final = 15
_SESSION_TTL_SECONDS: Final = 3
_PROBE_INTERVAL_SECONDS: Final = 0.01
_TIMEOUT_SECONDS: Final = 600.0
#: Comparing the hashes of a large store at the start can take longer than the leases in it live.
_FLAGS: Final = ("--experimental-initial-corrupt-check=false",)
_ELECTIONS: Final = "etcd_server_leader_changes_seen_total"
_HEAD: Final = (
    *("Event", "Scale", "Program", "Calls", "p99, ms", "Longest read, ms", "Longest keep-alive, ms"),
    *("Memory growth, MiB", "Lost sessions", "Elections"),
)

#: Starts the event that its maker has prepared.
Trigger = Callable[[], object]


class Event(NamedTuple):
    """A very large entry, and the keys that the cluster starts with at scale 1."""

    #: Takes the leader, a client of it, and the scale.
    prepare: Callable[[Server, Client, float], Trigger]
    groups: int = 0
    group_keys: int = 0
    #: Whether the keys of each group are attached to a lease, whose ID is the group's number.
    has_leases: bool = False


def _group_numbers(groups: int, scale: float) -> range:
    return range(1, round(groups * scale) + 1)


def _write_snapshot(path: Path, event: Event, scale: float) -> None:
    """Write the event's keys as a snapshot, one revision per group. Restoring it is much faster than putting them."""
    groups = _group_numbers(event.groups, scale)
    with path.open("wb") as file:
        writer = Writer(file)
        for name in rows.ETCD_BUCKETS:
            with writer.bucket(name) as bucket:
                for group in groups:
                    if name == b"key":
                        bucket.put_all(list(_records(event, group)))
                    elif name == b"lease" and event.has_leases:
                        bucket.put_all([(group.to_bytes(8, "big"), encode_lease(LeaseRow(group, _BULK_TTL_SECONDS)))])
        writer.finish()


def _records(event: Event, group: int) -> Iterator[tuple[bytes, bytes]]:
    revision, lease = group + 1, group if event.has_leases else 0
    for number in range(event.group_keys):
        key = b"%b%05d/%03d" % (_LOW, group, number)
        yield rows.revision_row(revision, number)[1:], keyvalue.encode_first(key, varint(revision), b"", lease)


def expiring_leases(_: Server, client: Client, scale: float) -> Trigger:
    """Make the leases expire together, by renewing them together."""
    renewals = (pb.LeaseKeepAliveRequest(ID=lease) for lease in _group_numbers(_LEASES, scale))
    if not all(one.TTL for one in client.keep_alive(renewals)):
        raise click.ClickException("a lease expired while the cluster started; the machine is too busy")
    return lambda: None


def deleting_transaction(_: Server, client: Client, scale: float) -> Trigger:
    """Prepare a transaction that deletes many keys and puts one."""
    deletion = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=_LOW, range_end=_HIGH))
    return lambda: client.Txn(success=[deletion, pb.RequestOp(request_put=pb.PutRequest(key=PREFIX + b"done"))])


def large_values(member: Server, client: Client, scale: float) -> Trigger:
    """Prepare a deletion that returns 300 values of 1 MiB, or fewer at a scale below 1."""
    for number in range(round(300 * min(scale, 1))):
        client.Put(key=b"%b%03d" % (_LOW, number), value=bytes(1 << 20))
    # Receiving the response in this process would delay the other clients, because they share its GIL.
    assert member.tls is not None, "the deployment has mutual TLS"
    options = [f"--endpoints={member.url}", *member.tls.client_flags(), f"--command-timeout={_TIMEOUT_SECONDS}s"]
    command = [str(ETCDCTL), *options, "del", "--prev-kv", _LOW.decode(), _HIGH.decode()]
    return lambda: subprocess.run(command, stdout=subprocess.DEVNULL, check=False)


EVENTS: Final = {
    "100 leases of 900 keys expire": Event(expiring_leases, _LEASES, 900, has_leases=True),
    "A Txn deletes 200,000 keys and puts one": Event(deleting_transaction, 200, 1000),
    "A DeleteRange returns 300 values of 1 MiB": Event(large_values),
}


@dataclass
class _Waits:
    """What the client of one member saw."""

    reads: list[float] = field(default_factory=list)
    keep_alives: list[float] = field(default_factory=list)
    has_lost_session: bool = False


def _time(call: Callable[[], object], calls: list[float]) -> None:
    """Run `call` and append its duration in seconds to `calls`, even if it fails."""
    began = time.monotonic()
    try:
        call()
    finally:
        calls.append(time.monotonic() - began)


def _probe(member: Server, is_ready: threading.Barrier, is_over: threading.Event) -> _Waits:
    """Read and renew a session at `member` until `is_over` is set."""
    waits, feed = _Waits(), RequestFeed()

    def renew() -> None:
        feed.send(pb.LeaseKeepAliveRequest(ID=session))
        waits.has_lost_session |= not next(responses).TTL

    with connect(member) as client:
        session, responses = client.LeaseGrant(TTL=_SESSION_TTL_SECONDS).ID, client.keep_alive(feed)
        renew()
        is_ready.wait(_TIMEOUT_SECONDS)
        try:
            while not (waits.reads and is_over.wait(_PROBE_INTERVAL_SECONDS)):
                _time(lambda: client.Range(key=PREFIX, serializable=True), waits.reads)
                _time(renew, waits.keep_alives)
        except grpc.RpcError:
            waits.has_lost_session = True
        feed.close()
    return waits


def _check_restored(client: Client, event: Event, scale: float) -> None:
    count = client.Range(key=_LOW, range_end=_HIGH, count_only=True).count
    if count != len(_group_numbers(event.groups, scale)) * event.group_keys:
        raise click.ClickException(f"the cluster has only {count:,} of the snapshot's keys")


def _wait_until_empty(member: Server) -> None:
    is_overdue = after(_TIMEOUT_SECONDS)
    with Client(member.target, member.tls, _TIMEOUT_SECONDS) as client:
        while client.Range(key=_LOW, range_end=_HIGH, limit=1, keys_only=True, serializable=True).count:
            if is_overdue():
                raise click.ClickException("the keys were not deleted")
            time.sleep(0.5)


def _measure(cluster: Deployment, event: Event, scale: float) -> list[Any]:
    """Run one event, and return its figures."""
    leader, members = cluster.leader(), cluster.members
    is_ready, is_over = threading.Barrier(len(members) + 1), threading.Event()
    with Client(leader.target, leader.tls, _TIMEOUT_SECONDS) as client, ThreadPoolExecutor(len(members)) as pool:
        if event.groups:
            _check_restored(client, event, scale)
        trigger = event.prepare(leader, client, scale)
        probes = [pool.submit(_probe, member, is_ready, is_over) for member in members]
        try:
            is_ready.wait(_TIMEOUT_SECONDS)
            elections = cluster.metric(leader, _ELECTIONS)
            before_mib = {member.process.pid: resident_mib(member.process.pid) for member in members}
            for pid in before_mib:
                forget_peak(pid)
            with suppress(grpc.RpcError):  # A request that times out is still applied once it is in the log.
                trigger()
            for member in members:
                _wait_until_empty(member)
        finally:
            is_over.set()
    waits = [probe.result() for probe in probes]
    calls = sorted(call for one in waits for call in one.reads + one.keep_alives)
    return [
        len(calls),
        1e3 * calls[int(0.99 * len(calls))],
        1e3 * max(call for one in waits for call in one.reads),
        1e3 * max((call for one in waits for call in one.keep_alives), default=0.0),
        max(peak_mib(pid) - mib for pid, mib in before_mib.items()),
        sum(one.has_lost_session for one in waits),
        int(cluster.metric(leader, _ELECTIONS) - elections),
    ]


@click.command()
@programs_options
@published
@ONLY_OPTION
@click.option(
    "--scale", "scales", multiple=True, default=(1.0, 10.0), help="Factor for the number of keys. Repeatable."
)
def main(programs: list[str], only: tuple[str, ...], scales: tuple[float, ...]) -> Measured:
    """Measure how long reads and keep-alives wait while very large entries are applied."""
    results = []
    for name in selected(list(EVENTS), only):
        event = EVENTS[name]
        for scale in scales if event.groups else scales[:1]:
            for program in programs:
                with tempfile.TemporaryDirectory(prefix="bench-") as root:
                    snapshot = Path(root, "snapshot.db") if event.groups else None
                    if snapshot is not None:
                        _write_snapshot(snapshot, event, scale)
                    # A full collection in this process takes up to 45 ms, which would count as a wait for a member.
                    with deployed([program] * 3, Path(root), _FLAGS, snapshot=snapshot) as cluster, collector_paused():
                        results.append([name, f"{scale:g}", label(program), *_measure(cluster, event, scale)])
                click.echo(results[-1], err=True)
    return results, "one run"


def render(results: list[list[Any]]) -> str:
    """Return the table."""
    return table(_HEAD, results)
