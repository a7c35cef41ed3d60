"""The keep-alive workload, with one LeaseKeepAlive stream per connection, as client libraries use it.

A shape is the number of connections times the keep-alives in flight on each. Each is for a different lease.
"""

from __future__ import annotations

import time
from typing import Final

from benchmarks.h2load import Load, LoadFailedError
from benchmarks.measure import Bench
from benchmarks.native_load import Links
from benchmarks.results import Sample
from benchmarks.scripts import LEASE_TTL_SECONDS
from benchmarks.workloads import Shape, grpc_message
from dualmode.api import etcdserverpb
from tests.interop.grpc_client import Client

_PATH: Final = "/etcdserverpb.Lease/LeaseKeepAlive"
#: The leases have IDs from 1 to this number, which is the most keep-alives that any shape has in flight.
LEASES: Final = 1000


class Streams:
    """One keep-alive stream per connection. `answered` counts the responses; a TTL of 0 fails the run."""

    def __init__(self, links: Links, shape: Shape) -> None:
        self._links = links
        self._received = [bytearray() for _ in links.links]
        self._known: dict[bytes, int] = {}  # the lease ID of each response that was already validated
        self._bodies = {
            lease: grpc_message(etcdserverpb.LeaseKeepAliveRequest(ID=lease)) for lease in range(1, shape.at_once + 1)
        }
        self._began: dict[int, float] = {}
        self._streams: dict[int, int] = {}
        self.asked = self.answered = 0
        self.latencies: list[int] = []

    def ask(self, link: int, lease: int) -> None:
        self.asked += 1
        self._began[lease] = time.perf_counter()
        http = self._links.links[link].http
        if link in self._streams:
            http.send(self._streams[link], self._bodies[lease])
        else:
            self._streams[link] = http.request(self._bodies[lease], end=False)

    def answers(self, link: int, data: bytes) -> list[int]:
        """Process received bytes, and return the IDs of the leases that were renewed."""
        buffer = self._received[link]
        buffer += data
        found, start = [], 0
        while len(buffer) - start >= 5:
            end = start + 5 + int.from_bytes(buffer[start + 1 : start + 5], "big")
            if end > len(buffer):
                break
            message = bytes(buffer[start + 5 : end])
            lease = self._known.get(message) or self._read(message)
            self.latencies.append(int((time.perf_counter() - self._began.pop(lease)) * 1e6))
            found.append(lease)
            start = end
        del buffer[:start]
        self.answered += len(found)
        return found

    def _read(self, message: bytes) -> int:
        response = etcdserverpb.LeaseKeepAliveResponse.FromString(message)
        if response.TTL <= 0 or response.ID not in self._began:
            raise LoadFailedError(f"unexpected keep-alive response: {response}")
        self._known[message] = response.ID
        return int(response.ID)


def prepare(client: Client) -> None:
    """Grant the leases."""
    for lease in range(1, LEASES + 1):
        client.LeaseGrant(ID=lease, TTL=LEASE_TTL_SECONDS)


def check(client: Client) -> None:
    """Raise `LoadFailedError` if a lease no longer exists."""
    found = {lease.ID for lease in client.LeaseLeases().leases}
    if not found >= set(range(1, LEASES + 1)):
        raise LoadFailedError(f"{len(found)} of {LEASES} leases exist")


def run(url: str, shape: Shape, requests: int) -> Load:
    links = Links(url, (_PATH,), shape.connections)
    streams = Streams(links, shape)

    def take(link: int, stream: int, data: bytes | None) -> None:
        if data is None:
            raise LoadFailedError("a keep-alive stream ended")
        for lease in streams.answers(link, data):
            if streams.asked < requests:
                streams.ask(link, lease)

    started = time.perf_counter()
    try:
        for number in range(min(shape.at_once, requests)):
            streams.ask(number % shape.connections, number + 1)
        links.pump(take, lambda: streams.answered == requests)
        seconds = time.perf_counter() - started
    finally:
        links.close()
    return Load(requests, seconds, 0, sorted(streams.latencies))


def sample(bench: Bench, shape: Shape, seconds: float) -> Sample:
    """Measure a run of about `seconds`."""
    client, url = bench.target.client, bench.target.servers[0].url
    if not client.LeaseLeases().leases:
        prepare(client)
    measured = bench.timed("Lease keep-alive", shape, seconds, lambda count: run(url, shape, count))
    check(client)
    return measured
