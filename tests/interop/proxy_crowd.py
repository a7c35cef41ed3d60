"""Many clients behind one proxy, while its members are killed, frozen and partitioned in turn.

Each client has its own connection for watches and keep-alives, and never reopens a stream. Writers put each key once,
and send a deadline without enforcing it themselves. Afterwards:

- Every watch has received every event of its range once, in order, and no stream has ended.
- Every lease is alive, and every keep-alive response confirmed that.
- Every call got a response within its deadline, or failed by the proxy at most a second later.
- The proxy's memory is flat: after a warm-up of a quarter of the run, the median of the last third is at most 5% above
  that of the first.
"""

from __future__ import annotations

import time
from bisect import bisect
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import trio

from benchmarks.costs import resident_mib
from dualmode.api import etcdserverpb as pb
from dualmode.client.etcd import EtcdClient
from dualmode.client.status import CallError
from dualmode.proxy.start import PROXY_DEADLINE_TICK_SECONDS
from tests.client.channel import Channel, open_channel
from tests.interop.clusters.cluster import Cluster, eventually
from tests.interop.ledger import Ledger
from tests.interop.servers import Server
from tests.soak.measure import growth

DEADLINE_SECONDS = 5.0
#: The proxy checks deadlines on ticks, and a call may wait for two of them. The rest allows for a busy machine.
LATE_SECONDS = 2 * PROXY_DEADLINE_TICK_SECONDS + 0.8
#: A call that takes longer counts as hung.
HUNG_SECONDS = 60.0
HEARTBEAT_SECONDS = 0.1
LEASE_SECONDS = 30
#: Allows for a busy machine.
LEADER_SECONDS = 120.0
MEMORY_SECONDS = 5.0
GROWTH_ALLOWED = 0.05
#: Fewer memory samples say nothing about growth. A run of five minutes has enough.
MIN_MEMORY_SAMPLES = 60


@dataclass
class Crowd:
    """The clients' activity and what they received."""

    watches: int
    leases: int
    writers: int
    ledger: Ledger = field(default_factory=Ledger)
    sent: int = 0
    errors: Counter[str] = field(default_factory=Counter)
    longest_seconds: float = 0.0
    #: The times at which this process was running. On a busy machine it may see a timely response late.
    heartbeats: list[float] = field(default_factory=list)
    #: The longest time past a deadline during which this process was running.
    overdue_seconds: float = 0.0
    #: Periodic samples of the proxy's memory.
    memory_mib: list[float] = field(default_factory=list)
    #: The prefix and the received revisions of each watch.
    received: list[tuple[bytes, list[int]]] = field(default_factory=list)
    stream_failures: list[str] = field(default_factory=list)
    granted: list[int] = field(default_factory=list)
    renewals: Counter[int] = field(default_factory=Counter)
    is_stopping: bool = False

    def prefix(self, number: int) -> bytes:
        return b"crowd/%03d/" % (number % self.writers)

    async def record_heartbeats(self) -> None:
        """Record periodically that this process is running."""
        while True:
            self.heartbeats.append(time.monotonic())
            await trio.sleep(HEARTBEAT_SECONDS)

    async def sample_memory(self, pid: int) -> None:
        """Sample the proxy's memory periodically."""
        while not self.is_stopping:
            self.memory_mib.append(resident_mib(pid))
            await trio.sleep(MEMORY_SECONDS)

    def record_duration(self, began: float) -> None:
        """Record the duration of a finished call."""
        self.longest_seconds = max(self.longest_seconds, time.monotonic() - began)
        awake = len(self.heartbeats) - bisect(self.heartbeats, began + DEADLINE_SECONDS)
        self.overdue_seconds = max(self.overdue_seconds, awake * HEARTBEAT_SECONDS)

    async def write(self, channel: Channel, number: int) -> None:
        """Put a new key about once a second."""
        client = EtcdClient(channel, (("grpc-timeout", f"{DEADLINE_SECONDS:.0f}S"),))
        prefix = self.prefix(number)
        count = 0
        while not self.is_stopping:
            key = prefix + b"%06d" % count
            count += 1
            self.sent += 1
            began, write = time.monotonic(), self.ledger.begin({key: b"v"})
            try:
                with trio.fail_after(HUNG_SECONDS):
                    response = await client.put(key, b"v")
            except CallError as error:
                self.errors[f"{error.code.name}: {error.message[:60]}"] += 1
            else:
                self.ledger.acknowledge(write, response.header.revision)
            self.record_duration(began)
            await trio.sleep(1)  # paces the load

    async def watch(self, channel: Channel, number: int) -> None:
        """Watch until the end of the run. An earlier end of the stream is a failure."""
        prefix, revisions = self.prefix(number), list[int]()
        create = pb.WatchCreateRequest(key=prefix, range_end=prefix[:-1] + b"0", start_revision=1)
        self.received.append((prefix, revisions))
        try:
            stream = await channel.stream("/etcdserverpb.Watch/Watch")
            await stream.send(pb.WatchRequest(create_request=create).SerializeToString())
            async for message in stream:
                response = pb.WatchResponse.FromString(message)
                revisions += [event.kv.mod_revision for event in response.events]
                if response.canceled:
                    self.stream_failures.append(
                        f"watch {number}: {response.cancel_reason or response.compact_revision}"
                    )
        except CallError as error:
            self.stream_failures.append(f"watch {number}: {error.code.name} {error.message}")

    async def keep_lease_alive(self, channel: Channel) -> None:
        """Grant a lease and renew it after each third of its TTL, as clients do."""
        lease_id = (await EtcdClient(channel).grant(LEASE_SECONDS)).ID
        self.granted.append(lease_id)
        try:
            stream = await channel.stream("/etcdserverpb.Lease/LeaseKeepAlive")
            while True:
                await stream.send(pb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
                response = pb.LeaseKeepAliveResponse.FromString(await stream.receive() or b"")
                self.renewals[lease_id] += 1
                if not response.TTL:
                    self.stream_failures.append(f"lease {lease_id:x} is lost")
                    return
                await trio.sleep(LEASE_SECONDS / 3)
        except CallError as error:
            self.stream_failures.append(f"keep-alive {lease_id:x}: {error.code.name} {error.message}")


async def run(cluster: Cluster, proxy: Server, seconds: float, crowd: Crowd) -> dict[str, Any]:
    """Run the campaign and return its counts. Raises AssertionError at the first violated guarantee."""
    clients = max(1, crowd.watches // 10)
    async with trio.open_nursery() as nursery:
        channels = [await _open_channel(nursery, proxy) for _ in range(clients)]
        etcd = EtcdClient(channels[0], timeout=DEADLINE_SECONDS)
        nursery.start_soon(crowd.record_heartbeats)
        nursery.start_soon(crowd.sample_memory, proxy.process.pid)
        for number in range(crowd.leases):
            nursery.start_soon(crowd.keep_lease_alive, channels[number % clients])
        while len(crowd.granted) < crowd.leases:  # noqa: ASYNC110
            await trio.sleep(0.1)
        for number in range(crowd.watches):
            nursery.start_soon(crowd.watch, channels[number % clients], number)
        async with trio.open_nursery() as writing:
            for number in range(crowd.writers):
                writing.start_soon(crowd.write, channels[number % clients], number)
            rounds = await _inject_faults(cluster, crowd, time.monotonic() + seconds)
            crowd.is_stopping = True
        history = await _check_keys(etcd, crowd)
        with trio.move_on_after(30):
            while any(len(revisions) < len(history[prefix]) for prefix, revisions in crowd.received):  # noqa: ASYNC110
                await trio.sleep(0.1)
        alive = [lease_id for lease_id in crowd.granted if (await etcd.time_to_live(lease_id)).TTL > 0]
        nursery.cancel_scope.cancel()
    assert not crowd.stream_failures, (len(crowd.stream_failures), crowd.stream_failures[:3])
    for prefix, revisions in crowd.received:
        assert revisions == history[prefix], (prefix, first_difference(revisions, history[prefix]))
    assert len(alive) == crowd.leases, f"{crowd.leases - len(alive)} leases are lost"
    grown = growth(crowd.memory_mib)
    is_long_enough = len(crowd.memory_mib) >= MIN_MEMORY_SAMPLES
    counts = {
        "rounds of faults": rounds,
        "sent": crowd.sent,
        "acknowledged": crowd.ledger.acknowledged,
        "errors": dict(crowd.errors),
        "events": sum(len(revisions) for _, revisions in crowd.received),
        "keep-alives": crowd.renewals.total(),
        "longest call, s": round(crowd.longest_seconds, 2),
        "longest delay past a deadline, s": round(crowd.overdue_seconds, 1),
        f"proxy's memory every {MEMORY_SECONDS:g} s, MiB": " ".join(f"{sample:.0f}" for sample in crowd.memory_mib),
        "memory growth": f"{grown:+.1%}" + ("" if is_long_enough else " (the run is too short to be conclusive)"),
        "memory is": "flat" if grown <= GROWTH_ALLOWED else "growing",
    }
    assert crowd.overdue_seconds <= LATE_SECONDS + HEARTBEAT_SECONDS, f"a call outlived its deadline: {counts}"
    assert grown <= GROWTH_ALLOWED or not is_long_enough, f"the proxy's memory has grown: {counts}"
    return counts


async def _open_channel(nursery: trio.Nursery, proxy: Server) -> Channel:
    async def hold(*, task_status: trio.TaskStatus[Channel]) -> None:
        async with open_channel(proxy.url) as channel:
            task_status.started(channel)
            await trio.sleep_forever()

    opened: Channel = await nursery.start(hold)
    return opened


async def _inject_faults(cluster: Cluster, crowd: Crowd, end: float) -> float:
    """Inject faults in turn until the time is up or a guarantee is violated. Return the number of rounds."""
    faults = [(fault, name) for name in cluster.members for fault in (_kill_and_restart, _freeze, _partition)]
    count = 0
    while time.monotonic() < end and not crowd.stream_failures:
        fault, name = faults[count % len(faults)]
        await trio.to_thread.run_sync(fault, cluster, name)
        count += 1
    return round(count / len(faults), 1)


def _kill_and_restart(cluster: Cluster, name: str) -> None:
    cluster.kill(name)
    _wait_for_leader(cluster)
    cluster.restart(name)
    _wait_for_leader(cluster)


def _wait_for_leader(cluster: Cluster) -> None:
    eventually(cluster.leader, "the members agree on a leader", LEADER_SECONDS)


def _freeze(cluster: Cluster, name: str) -> None:
    _hold_fault(cluster, name, cluster.paused)


def _partition(cluster: Cluster, name: str) -> None:
    _hold_fault(cluster, name, cluster.partitioned)


def _hold_fault(cluster: Cluster, name: str, fault: Callable[[str], Any]) -> None:
    with fault(name):
        cluster.wait_for_leader_without(name, LEADER_SECONDS)
        time.sleep(5.0)  # the fault must last until the proxy has noticed it
    _wait_for_leader(cluster)


async def _check_keys(etcd: EtcdClient, crowd: Crowd) -> dict[bytes, list[int]]:
    """Check the keys against the ledger, and return the revisions of the writes under each prefix."""
    kvs = (await etcd.range(b"crowd/", b"crowd0")).kvs
    crowd.ledger.check(kvs)
    prefixes = map(crowd.prefix, range(crowd.writers))
    return {prefix: sorted(kv.mod_revision for kv in kvs if kv.key.startswith(prefix)) for prefix in prefixes}


def first_difference(received: Sequence[object], history: Sequence[object]) -> str:
    """Describe where the events that a watch received depart from the history."""
    for number, (event, expected) in enumerate(zip(received, history, strict=False)):
        if event != expected:
            return f"event {number}: received {event}, but the history has {expected}"
    return f"received {len(received)} events, but the history has {len(history)}"
