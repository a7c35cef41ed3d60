"""Watch workloads: the cost of delivering an event to many watchers, and event latency under a stream of Puts."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Thread
from typing import Any, Final

from benchmarks import real_use
from benchmarks.h2load import Load, LoadFailedError
from benchmarks.measure import Bench, sample_of
from benchmarks.native_load import Links
from benchmarks.pace import Pace
from benchmarks.results import Sample
from benchmarks.workloads import VALUE, Shape, grpc_message
from dualmode.api import etcdserverpb
from tests.interop.grpc_client import path_of

_PATH: Final = "/etcdserverpb.Watch/Watch"
PREFIX: Final = b"watched/"
BAR: Final = 3.0
#: The number of connections, each with one stream, times the watches per stream.
SHAPES: Final = (Shape(10, 100), Shape(1, 1000), Shape(1000, 1))
#: The Puts per run, which produce 100,000 events: enough to measure the CPU time precisely.
PUTS: Final = 100
#: The rate of Puts while event latency is measured. It is well below either server's capacity.
PUTS_PER_SECOND: Final = 2000
PUT_CONNECTIONS: Final = 10


def responses(buffer: bytearray) -> Iterator[Any]:
    """Yield the complete watch responses at the start of `buffer`, and remove them from it."""
    start = 0
    while len(buffer) - start >= 5:
        end = start + 5 + int.from_bytes(buffer[start + 1 : start + 5], "big")
        if end > len(buffer):
            break
        yield etcdserverpb.WatchResponse.FromString(bytes(buffer[start + 5 : end]))
        start = end
    del buffer[:start]


def creation(key: bytes = PREFIX, range_end: bytes = PREFIX[:-1] + b"0") -> bytes:
    """Return the message that creates a watch, by default on all keys under `PREFIX`."""
    create = etcdserverpb.WatchCreateRequest(key=key, range_end=range_end)
    return grpc_message(etcdserverpb.WatchRequest(create_request=create))


class Watchers:
    """`shape.connections` connections, each with one stream of `shape.streams` watches.

    `create` takes a connection's number and returns the message that creates one of its watches.
    """

    def __init__(self, url: str, shape: Shape, create: Callable[[int], bytes] = lambda number: creation()) -> None:
        self._links = Links(url, (_PATH,), shape.connections)
        self._received = [bytearray() for _ in self._links.links]
        self.created = self.events = 0
        for number, link in enumerate(self._links.links):
            stream = link.http.request(create(number), end=False)
            for _ in range(shape.streams - 1):
                link.http.send(stream, create(number))

    def wait(self, created: int | None = None, events: int | None = None) -> None:
        """Read until the total number of created watches or of events reaches the given value."""
        self._links.pump(self._take, lambda: created == self.created or events == self.events)

    def _take(self, number: int, stream: int, data: bytes | None) -> None:
        if data is None:
            raise LoadFailedError("a watch stream ended")
        self._received[number] += data
        for response in responses(self._received[number]):
            self.created += response.created
            self.events += len(response.events)

    def close(self) -> None:
        self._links.close()


@contextmanager
def watched_keys(url: str) -> Iterator[None]:
    """Watch each of `real_use.WATCHES` keys on one stream, and discard the events."""
    links = Links(url, (_PATH,), 1)
    link = links.links[0]
    requests = [
        grpc_message(
            etcdserverpb.WatchRequest(create_request=etcdserverpb.WatchCreateRequest(key=real_use.key(number)))
        )
        for number in range(real_use.WATCHES)
    ]
    stream = link.http.request(requests[0], end=False)
    for request in requests[1:]:
        link.http.send(stream, request)
    received, created = bytearray(), 0

    def take(number: int, stream: int, data: bytes | None) -> None:
        nonlocal created
        received.extend(data or b"")
        created += sum(response.created for response in responses(received))

    def drain() -> None:
        while link.socket.recv(1 << 20):
            pass

    links.pump(take, lambda: created == real_use.WATCHES)
    draining = Thread(target=drain)
    draining.start()
    try:
        yield
    finally:
        link.socket.shutdown(socket.SHUT_RDWR)
        draining.join()
        links.close()


def fan_out(bench: Bench, shape: Shape) -> Sample:
    """Measure sequential Puts that each reach every watch before the next. Each delivered event is an operation."""
    watchers = Watchers(bench.target.servers[0].url, shape)
    total = shape.at_once
    took: list[int] = []
    try:
        watchers.wait(created=total)
        for number in range(PUTS + 1):
            if number == 1:  # the first Put is a warm-up
                before, started = bench.target.cpu_seconds(), time.perf_counter()
            began = time.perf_counter()
            bench.target.client.Put(key=PREFIX + b"key", value=VALUE)
            watchers.wait(events=(number + 1) * total)
            took.append(int((time.perf_counter() - began) * 1e6))
        seconds = time.perf_counter() - started
        spent = bench.target.cpu_seconds() - before
    finally:
        watchers.close()
    return sample_of(Load(PUTS * total, seconds, 0, sorted(took[1:])), spent)


class _UnderLoad:
    """A watch on the first connection, and Puts of distinct keys at a fixed rate on the others."""

    def __init__(self, links: Links) -> None:
        self._links = links
        self._received = bytearray()
        self._sent_at: dict[bytes, float] = {}
        self.pace = Pace(PUTS_PER_SECOND, 0, 0.0)
        self.is_watching = False
        self.answered = 0
        self.latencies: list[int] = []
        links.links[0].http.request(creation(), end=False)

    def tick(self) -> float:
        first = self.pace.sent
        for number in range(first, first + self.pace.due(time.perf_counter())):
            link = self._links.links[1 + number % PUT_CONNECTIONS]
            key = PREFIX + b"%06d" % number
            link.http.request(grpc_message(etcdserverpb.PutRequest(key=key, value=VALUE)), path=1)
            self._sent_at[key] = time.perf_counter()
            link.flush()
        return self.pace.wait_seconds(time.perf_counter())

    def take(self, link: int, stream: int, data: bytes | None) -> None:
        if link:
            self.answered += data is None
            return
        if data is None:
            raise LoadFailedError("a watch stream ended")
        now = time.perf_counter()
        self._received += data
        for response in responses(self._received):
            self.is_watching |= response.created
            for event in response.events:
                self.latencies.append(int((now - self._sent_at.pop(event.kv.key)) * 1e6))

    def is_done(self) -> bool:
        return len(self.latencies) == self.answered == self.pace.count


def latency_under_load(bench: Bench, seconds: float) -> Sample:
    """Measure the latency from a Put to its watch event. The Put and the event count as one operation."""
    links = Links(bench.target.servers[0].url, (_PATH, path_of("Put")), 1 + PUT_CONNECTIONS)
    try:
        load = _UnderLoad(links)
        links.pump(load.take, lambda: load.is_watching)
        before, started = bench.target.cpu_seconds(), time.perf_counter()
        load.pace = Pace(PUTS_PER_SECOND, int(PUTS_PER_SECOND * seconds), started)
        links.pump(load.take, load.is_done, load.tick)
        took = time.perf_counter() - started
        spent = bench.target.cpu_seconds() - before
    finally:
        links.close()
    return sample_of(Load(load.pace.count, took, 0, sorted(load.latencies)), spent)
