"""1,000 watches and 1,000 leases behind one proxy, whose member is killed, frozen and partitioned in turn.

    python -m tests.interop.proxy_crowd [--failovers 60]

No stream is reopened. After each failover, every watch must receive exactly its next event and every lease must be
renewed. The simulation checks the same with a few clients, but does not measure the proxy's memory.
"""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

import click
import httpx
import trio

from benchmarks.costs import resident_mib
from dualmode.api import etcdserverpb as pb
from dualmode.client.etcd import EtcdClient
from tests.client.channel import open_channel
from tests.interop.clusters.cluster import Cluster, eventually
from tests.interop.grpc_client import Client, try_put
from tests.interop.servers import Server, start_proxy
from tests.soak.measure import growth

_STREAMS_PER_CONNECTION: Final = 10
_KEYS: Final = 50
_TTL_SECONDS: Final = 600
#: Far longer than a failover takes on an idle machine.
_TIMEOUT_SECONDS: Final = 120.0
_GROWTH_ALLOWED: Final = 0.05


def run(directory: Path, failovers: int, size: int = 1000) -> list[float]:
    """Run `size` watches and leases through the failovers, and return the proxy's memory in MiB after each."""
    with Cluster(directory) as cluster:
        cluster.start_new(dict.fromkeys(("m0", "m1", "m2"), "dualmode"))
        cluster.wait_for_leader()
        with start_proxy(directory, ",".join(member.url for member in cluster.members.values())) as proxy:
            return trio.run(_follow, cluster, proxy, failovers, size)


async def _follow(cluster: Cluster, proxy: Server, failovers: int, size: int) -> list[float]:
    clients, memory_mib = [], []
    async with AsyncExitStack() as stack:
        for number in range(size):
            if number % _STREAMS_PER_CONNECTION == 0:
                channel = await stack.enter_async_context(open_channel(proxy.url))
                etcd = EtcdClient(channel, timeout=_TIMEOUT_SECONDS)
            watch = stack.enter_context(await channel.stream("/etcdserverpb.Watch/Watch"))
            await watch.send(pb.WatchRequest(create_request={"key": b"%d" % (number % _KEYS)}).SerializeToString())
            assert pb.WatchResponse.FromString(await watch.receive() or b"").created
            renewals = stack.enter_context(await channel.stream("/etcdserverpb.Lease/LeaseKeepAlive"))
            clients.append((watch, renewals, (await etcd.grant(_TTL_SECONDS)).ID))
        for failover in range(failovers):
            with ExitStack() as repair, trio.fail_after(_TIMEOUT_SECONDS):
                await trio.to_thread.run_sync(repair.enter_context, _failed_endpoint(cluster, proxy, failover))
                for _, renewals, lease_id in clients:
                    await renewals.send(pb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
                await trio.to_thread.run_sync(_wait_for_writes, proxy)
                revisions = [(await etcd.put(b"%d" % number, b"")).header.revision for number in range(_KEYS)]
                for number, (watch, renewals, lease_id) in enumerate(clients):
                    events = pb.WatchResponse.FromString(await watch.receive() or b"").events
                    assert [event.kv.mod_revision for event in events] == [revisions[number % _KEYS]]
                    renewed = pb.LeaseKeepAliveResponse.FromString(await renewals.receive() or b"")
                    assert (lease_id, _TTL_SECONDS) == (renewed.ID, renewed.TTL)
            memory_mib.append(resident_mib(proxy.process.pid))
    return memory_mib


@contextmanager
def _failed_endpoint(cluster: Cluster, proxy: Server, failover: int) -> Iterator[None]:
    """Kill, freeze or partition the member that the proxy uses, for the duration of the block."""
    cluster.wait_for_leader()
    urls = [entry["endpoint"] for entry in httpx.get(f"{proxy.url}/proxy/endpoints").json()["endpoints"] if entry["up"]]
    name = next(name for name, member in cluster.members.items() if member.url in urls)
    if failover % 3 == 0:
        cluster.kill(name)
        yield
        cluster.restart(name)
    else:
        with (cluster.paused if failover % 3 == 1 else cluster.partitioned)(name):
            yield


def _wait_for_writes(proxy: Server) -> None:
    with Client(proxy.target) as client:
        eventually(partial(try_put, client, "unwatched"), "a put after the failover", _TIMEOUT_SECONDS)


@click.command()
@click.option("--failovers", default=60, show_default=True)
def main(failovers: int) -> None:
    """Fail the proxy's member repeatedly. Exit with status 1 if a stream fails or the proxy's memory grows."""
    with tempfile.TemporaryDirectory(prefix="crowd-") as directory:
        memory_mib = run(Path(directory), failovers)
    click.echo(f"MiB after each failover: {' '.join(f'{sample:.1f}' for sample in memory_mib)}")
    click.echo(f"growth after the warm-up: {growth(memory_mib):+.1%}")
    sys.exit(growth(memory_mib) > _GROWTH_ALLOWED)


if __name__ == "__main__":
    main()
