"""The loss of a continuous backup that is 40 ms from a cluster with 500 writes and 100 new leases per second.

The cluster has three members with mutual TLS and authentication, and is compacted completely once per minute. The job
has its default intervals, and writes to a directory. The loss is the age of the oldest acknowledged write that the
directory lacks. The exit status is 1 if that reaches 15 s, or if the machine cannot sustain the load.
"""

from __future__ import annotations

import asyncio
import heapq
import os
import subprocess
import sys
import tempfile
import time
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path

import click
import psutil

import dualmode
from dualmode.api import mvccpb
from dualmode.backups.locations.directory import Directory
from dualmode.backups.restoring.past import Past
from dualmode.urls import parse_url
from tests.harness.cluster import Cluster
from tests.harness.servers import Certificates, make_certificates

_ROUND_TRIP_SECONDS = 0.04
_WRITES_PER_SECOND = 500
_WRITES_PER_LEASE = 5
_MAX_LOSS_SECONDS = 15
_BURST_WRITES = 50
_MAX_WRITES_IN_FLIGHT = 1000
_KEYS = 10_000
_VALUE = os.urandom(256)


async def _delay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    later = partial(asyncio.get_running_loop().call_later, _ROUND_TRIP_SECONDS / 2)
    with suppress(OSError):
        while data := await reader.read(1 << 18):
            later(writer.write, data)
    later(writer.close)


async def _relay(port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    member_reader, member_writer = await asyncio.open_connection("127.0.0.1", port)
    await asyncio.gather(_delay(reader, member_writer), _delay(member_reader, writer))


class _Run:
    """The load, and the largest loss that it has seen."""

    def __init__(self, etcd: dualmode.AsyncClient, backups: Path) -> None:
        self._etcd = etcd
        self._location = Directory(backups)
        #: A heap of the revision and the time of each acknowledged write that is not known to be stored.
        self._unstored: list[tuple[int, float]] = []
        self._slots = asyncio.Semaphore(_MAX_WRITES_IN_FLIGHT)
        self.max_loss_seconds = 0.0

    def stored_revision(self) -> int:
        return max((one.reach for one in Past(self._location, None).chains if one.base and one.until), default=0)

    async def watch_loss(self) -> None:
        while True:
            stored = self.stored_revision()
            if self._unstored:  # Measured before the new files count, so the sampling can only overstate the loss.
                self.max_loss_seconds = max(self.max_loss_seconds, time.monotonic() - self._unstored[0][1])
            while self._unstored and self._unstored[0][0] <= stored:
                heapq.heappop(self._unstored)
            await asyncio.sleep(0.2)

    async def write_for(self, seconds: int) -> float:
        """Write at the target rate, or as fast as the machine allows, and return the rate."""
        started, count = time.monotonic(), 0
        async with asyncio.TaskGroup() as writes:
            while time.monotonic() < started + seconds:
                for _ in range(_BURST_WRITES):
                    await self._slots.acquire()
                    writes.create_task(self._write(count := count + 1))
                await asyncio.sleep(started + count / _WRITES_PER_SECOND - time.monotonic())
        return count / (time.monotonic() - started)

    async def _write(self, number: int) -> None:
        lease = 0 if number % _WRITES_PER_LEASE else (await self._etcd.lease(60, keep_alive=False).grant()).id
        revision = (await self._etcd.put(f"key/{number % _KEYS}", _VALUE, lease=lease)).revision
        heapq.heappush(self._unstored, (revision, time.monotonic()))
        self._slots.release()
        if number % (60 * _WRITES_PER_SECOND) == 10 * _WRITES_PER_SECOND:
            await self._etcd.compact(revision)
            print(f"{number} writes, largest loss {self.max_loss_seconds:.1f} s", flush=True)

    async def restores_the_same_keys(self) -> bool:
        """Return whether the newest stored state equals the cluster's at that revision."""
        with Past(self._location, None) as past:
            state = past.find(None)
            restored = [mvccpb.KeyValue.FromString(value) for _, value in past.rows(state)]
        expected = await self._etcd.get_prefix("key/", revision=state.revision)
        return {(kv.key, kv.mod_revision) for kv in restored} == {(kv.key, kv.mod_revision) for kv in expected}


async def _measure(cluster: Cluster, tls: Certificates, backups: Path, seconds: int) -> bool:
    urls, distant = [member.url for member in cluster.members.values()], []
    user, _, password = cluster.user.partition(":")
    async with AsyncExitStack() as stack:
        for url in urls:
            relay = await asyncio.start_server(partial(_relay, parse_url(url).port), "127.0.0.1", 0)
            stack.callback(relay.close)
            distant.append(f"https://127.0.0.1:{relay.sockets[0].getsockname()[1]}")
        command = [sys.executable, "-m", "dualmode", "backup", "take", str(backups), "--continuous"]
        command += ["--endpoints", ",".join(distant), "--user", cluster.user, *tls.client_flags()]
        job = stack.enter_context(subprocess.Popen(command))  # noqa: ASYNC220 - nothing else runs yet
        stack.callback(job.kill)
        client = dualmode.AsyncClient(
            *urls,
            user=user,
            password=password,
            timeout=60,
            ca_file=tls.authority,
            cert_file=tls.client_certificate,
            key_file=tls.client_key,
        )
        run = _Run(await stack.enter_async_context(client), backups)
        async with asyncio.timeout(120):
            while not run.stored_revision():  # noqa: ASYNC110 - another process writes the files
                await asyncio.sleep(0.2)
        watcher = asyncio.create_task(run.watch_loss())
        rate = await run.write_for(seconds)
        if not watcher.cancel():
            watcher.result()
        cpu_seconds = sum(psutil.Process(job.pid).cpu_times()[:2])
        job.kill()
        is_equal = await run.restores_the_same_keys()
    print(
        f"{seconds} s at {rate:.0f} writes and {rate / _WRITES_PER_LEASE:.0f} new leases per second: largest loss "
        f"{run.max_loss_seconds:.1f} s, job {cpu_seconds:.1f} CPU s, restored keys {'equal' if is_equal else 'DIFFER'}"
    )
    return is_equal and run.max_loss_seconds < _MAX_LOSS_SECONDS and rate >= 0.98 * _WRITES_PER_SECOND


@click.command()
@click.option("--seconds", type=click.IntRange(1), default=600, help="Duration of the load.")
def main(seconds: int) -> None:
    """Measure the age of the oldest write that a continuous backup lacks."""
    with tempfile.TemporaryDirectory() as directory:
        tls, backups = make_certificates(Path(directory, "tls")), Path(directory, "backups")
        backups.mkdir()
        with Cluster(Path(directory), tls=tls, has_relays=False) as cluster:
            cluster.start_new(dict.fromkeys(("m1", "m2", "m3"), "dualmode"))
            cluster.enable_authentication()
            sys.exit(0 if asyncio.run(_measure(cluster, tls, backups, seconds)) else 1)
