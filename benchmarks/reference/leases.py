"""Hold many short leases through followers while the leader is killed and clients reconnect in a storm.

Each lease has one key and is renewed every third of its TTL, as etcd's client does. After a third of the run, the
leader is killed and restarted. After two thirds, every holder loses its connection while thousands of other clients
connect. The exit status is 1 if any lease is lost.
"""

from __future__ import annotations

import asyncio
import contextlib
import multiprocessing
import random
import ssl
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import click

from benchmarks.load.grpc_go import GoLikeConnection
from benchmarks.load.http2 import StreamEndedError
from benchmarks.reference.loads import client_context
from dualmode.api import etcdserverpb as pb
from tests.harness.deployment import PREFIX, Deployment, deployed, key
from tests.harness.grpc_client import connect
from tests.harness.servers import Certificates

#: How long etcd's client waits before it opens a new keep-alive stream.
_RETRY_SECONDS: Final = 0.5
#: gRPC's timeout for one connection attempt.
_CONNECT_SECONDS: Final = 20.0
#: How long the clients of the storm keep trying.
_STORM_SECONDS: Final = 40.0
_FAILURES: Final = (OSError, StreamEndedError, TimeoutError)


@dataclass
class Outcome:
    """What the holders have observed."""

    renewals: int = 0
    #: Streams that ended or failed to open, other than those that the storm closes on purpose.
    failed_streams: int = 0
    longest_gap_seconds: float = 0.0
    lost: set[int] = field(default_factory=set)


class Channel:
    """One TLS connection on asyncio."""

    def __init__(self, target: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.http = GoLikeConnection(target)
        self._reader = reader
        self._writer = writer

    def flush(self) -> None:
        """Send what is queued."""
        self._writer.write(bytes(self.http.output))
        self.http.output.clear()

    async def read(self) -> list[bytes | None]:
        """Wait for data and return its messages, with None for the end of a call."""
        self.flush()
        data = await self._reader.read(1 << 16)
        if not data:
            raise ConnectionError("the server closed the connection")
        return [message for _, message in self.http.messages(data)]

    async def call_all(self, method: str, requests: Sequence[Any]) -> None:
        """Make concurrent unary calls and wait until all have succeeded."""
        for request in requests:
            self.http.call(method, request)
        messages: list[bytes | None] = []
        while messages.count(None) < len(requests):
            messages += await self.read()
        if len(messages) != 2 * len(requests):
            raise ConnectionError(f"{2 * len(requests) - len(messages)} calls of {method} failed")


@contextlib.asynccontextmanager
async def opened(target: str, context: ssl.SSLContext) -> AsyncIterator[Channel]:
    """Connect to the member at `target` (host:port)."""
    host, _, port = target.partition(":")
    reader, writer = await asyncio.wait_for(asyncio.open_connection(host, int(port), ssl=context), _CONNECT_SECONDS)
    try:
        yield Channel(target, reader, writer)
    finally:
        writer.transport.abort()


class Holder:
    """A client that holds some leases on one keep-alive stream. `targets` is shared and lists the current followers."""

    def __init__(self, lease_ids: range, ttl: int, targets: list[str], context: ssl.SSLContext, outcome: Outcome):
        self._ttl = ttl
        self._targets = targets
        self._context = context
        self._outcome = outcome
        self._renewed_at = dict.fromkeys(lease_ids, 0.0)

    async def grant(self) -> None:
        """Grant the leases and attach a key to each."""
        ids = list(self._renewed_at)
        async with opened(random.choice(self._targets), self._context) as channel:
            await channel.call_all("Lease/LeaseGrant", [pb.LeaseGrantRequest(ID=id_, TTL=self._ttl) for id_ in ids])
            self._renewed_at = dict.fromkeys(ids, time.monotonic())
            await channel.call_all("KV/Put", [pb.PutRequest(key=PREFIX + b"held/%d" % id_, lease=id_) for id_ in ids])

    async def hold(self) -> None:
        """Renew the leases until cancelled, reconnecting after failures."""
        while True:
            try:
                async with opened(random.choice(self._targets), self._context) as channel:
                    await self._renew(channel)
            except _FAILURES:
                self._outcome.failed_streams += 1
                await asyncio.sleep(_RETRY_SECONDS)

    async def _renew(self, channel: Channel) -> None:
        first, *others = [pb.LeaseKeepAliveRequest(ID=lease_id) for lease_id in self._renewed_at]
        stream = channel.http.call("Lease/LeaseKeepAlive", first, is_streaming=True)
        requests = others
        while True:
            for request in requests:
                channel.http.send_message(stream, request)
                channel.flush()
            responses = 0
            while responses < len(self._renewed_at):
                for message in await channel.read():
                    self._record(message)
                    responses += 1
            channel.flush()
            await asyncio.sleep(self._ttl / 3)
            requests = [first, *others]

    def _record(self, message: bytes | None) -> None:
        if message is None:
            raise ConnectionError("the keep-alive stream ended")
        response, outcome, now = pb.LeaseKeepAliveResponse.FromString(message), self._outcome, time.monotonic()
        if response.TTL <= 0:
            outcome.lost.add(response.ID)
            return
        outcome.renewals += 1
        outcome.longest_gap_seconds = max(outcome.longest_gap_seconds, now - self._renewed_at[response.ID])
        self._renewed_at[response.ID] = now


def storm(targets: list[str], tls: Certificates, connections: int) -> int:
    """Open all connections at the same time, read one key on each, and return how many succeeded."""
    context = client_context(tls)
    deadline = time.monotonic() + _STORM_SECONDS

    async def read_key(target: str) -> bool:
        while time.monotonic() < deadline:
            try:
                async with asyncio.timeout(_CONNECT_SECONDS), opened(target, context) as channel:
                    await channel.call_all("KV/Range", [pb.RangeRequest(key=key(0))])
            except _FAILURES:
                await asyncio.sleep(random.uniform(0.8, 1.2))  # gRPC's first back-off
            else:
                return True
        return False

    async def read_all() -> int:
        return sum(await asyncio.gather(*(read_key(targets[number % len(targets)]) for number in range(connections))))

    return asyncio.run(read_all())


async def run(
    cluster: Deployment, leases: int, clients: int, ttl: int, seconds: float, storm_size: int, settle_seconds: float
) -> bool:
    """Run the scenario, print what happens, and return whether every lease survived.

    The run continues for at least `settle_seconds` after the storm, so that a neglected lease has time to expire.
    """
    outcome, context = Outcome(), client_context(cluster.tls)
    targets = [member.target for member in cluster.followers()]
    holders = [
        Holder(range(first + 1, leases + 1, clients), ttl, targets, context, outcome) for first in range(clients)
    ]
    tasks = []
    for holder in holders:
        await holder.grant()
        tasks.append(asyncio.create_task(holder.hold()))
    click.echo(f"{clients} clients hold {leases:,} leases with a TTL of {ttl} s through the followers")
    began = time.monotonic()

    await asyncio.sleep(seconds / 3)
    leader = await asyncio.to_thread(cluster.leader)
    await asyncio.to_thread(leader.kill)
    await asyncio.to_thread(cluster.leader)
    await asyncio.to_thread(leader.restart_after_kill)
    targets[:] = [member.target for member in await asyncio.to_thread(cluster.followers)]
    click.echo(f"killed and restarted the leader; {len(outcome.lost)} leases lost so far")

    await asyncio.sleep(max(began + seconds * 2 / 3 - time.monotonic(), 0))
    elections = await asyncio.to_thread(_leader_changes, cluster)
    # A separate process keeps the storm's handshakes from delaying the holders.
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        everywhere = [member.target for member in cluster.members]
        await asyncio.wrap_future(pool.submit(storm, everywhere, cluster.tls, 0))  # starts the process
        storming = asyncio.wrap_future(pool.submit(storm, everywhere, cluster.tls, storm_size))
        storm_began = time.monotonic()
        for task in tasks:
            task.cancel()
        tasks = [asyncio.create_task(holder.hold()) for holder in holders]
        connected = await storming
    elections = await asyncio.to_thread(_leader_changes, cluster) - elections
    storm_seconds = time.monotonic() - storm_began
    click.echo(f"storm: {connected:,} of {storm_size:,} clients served in {storm_seconds:.1f} s, {elections} elections")

    await asyncio.sleep(max(began + seconds - time.monotonic(), settle_seconds))
    remaining = await asyncio.to_thread(_count_keys, cluster)
    for task in tasks:
        task.cancel()
    click.echo(
        f"{remaining:,} of {leases:,} keys remain and {len(outcome.lost)} leases were reported lost after "
        f"{time.monotonic() - began:.0f} s; {outcome.renewals:,} renewals, {outcome.failed_streams} failed streams, "
        f"longest time between two renewals {outcome.longest_gap_seconds:.1f} s"
    )
    return remaining == leases and not outcome.lost


def _leader_changes(cluster: Deployment) -> int:
    return int(cluster.metric(cluster.members[0], "etcd_server_leader_changes_seen_total"))


def _count_keys(cluster: Deployment) -> int:
    with connect(cluster.leader()) as client:
        return int(client.Range(key=PREFIX + b"held/", range_end=PREFIX + b"held0", count_only=True).count)


@click.command()
@click.option(
    "--program",
    "programs",
    multiple=True,
    default=("plain",),
    help="etcd, compiled, plain, or the path of a program. Specify it three times for a mixed cluster.",
)
@click.option("--seconds", default=300.0, help="Duration of the run.")
@click.option("--leases", default=10_000)
@click.option("--clients", default=100, help="Connections that hold the leases.")
@click.option("--ttl", default=10, help="TTL in seconds.")
@click.option("--storm", "storm_size", default=3000, help="Additional connections in the storm.")
def main(programs: tuple[str, ...], seconds: float, leases: int, clients: int, ttl: int, storm_size: int) -> None:
    """Check that no lease is lost in a leader failure or a reconnect storm."""
    if len(programs) not in (1, 3):
        raise click.UsageError("specify --program once or three times")
    with tempfile.TemporaryDirectory(prefix="bench-") as root, deployed((programs * 3)[:3], Path(root)) as cluster:
        if not asyncio.run(run(cluster, leases, min(clients, leases), ttl, seconds, storm_size, ttl + 2)):
            raise SystemExit(1)
