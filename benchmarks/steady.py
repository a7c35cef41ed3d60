"""A fixed-rate load of alternating Puts and Ranges, for measuring how other work affects latency."""

from __future__ import annotations

import selectors
import time
from collections.abc import Callable
from typing import Final

from benchmarks.h2load import LoadFailedError
from benchmarks.native_load import Links
from benchmarks.pace import Pace
from benchmarks.results import percentile
from benchmarks.workloads import GRPC_PREFIX, PUT_KEY, VALUE, grpc_message
from dualmode.api import etcdserverpb
from tests.interop.grpc_client import path_of

PER_SECOND: Final = 1000
CONNECTIONS: Final = 10
#: The maximum duration of a run.
LONGEST_SECONDS: Final = 300.0
KINDS: Final = ("Put", "Range")


class SteadyLoad:
    """A context manager whose connections stay open between runs.

    `key` returns the key for each request. That key must exist, with a value at least as long as `value`.
    """

    def __init__(
        self, url: str, per_second: int = PER_SECOND, key: Callable[[], bytes] = lambda: PUT_KEY, value: bytes = VALUE
    ) -> None:
        # epoll rounds its timeout to milliseconds, which is longer than a response takes.
        self._links = Links(url, [path_of(kind) for kind in KINDS], CONNECTIONS, selector=selectors.SelectSelector())
        self._per_second = per_second
        self._key = key
        self._value = value
        self._asked: dict[tuple[int, int], tuple[int, float]] = {}
        self._came: dict[tuple[int, int], int] = {}
        self._pace = Pace(per_second, 0, 0.0)
        self.latencies: dict[str, list[int]] = {}

    def run(self, is_done: Callable[[], bool]) -> float:
        """Send requests until `is_done`, wait for those in flight, and return the elapsed seconds.

        Afterwards `latencies` holds the sorted microseconds for each kind, measured from each request's scheduled time.
        """
        started = time.perf_counter()
        self.latencies = {kind: [] for kind in KINDS}
        self._pace = Pace(self._per_second, int(self._per_second * LONGEST_SECONDS), started)
        self._links.pump(self._take, lambda: is_done() or self._is_over(), self._tick, 2 * LONGEST_SECONDS)
        self._links.pump(self._take, lambda: not self._asked)
        for took in self.latencies.values():
            took.sort()
        return time.perf_counter() - started

    def summary(self) -> dict[str, list[float]]:
        """Return the last run's p50, p99 and maximum latency for each kind, in microseconds."""
        return {
            kind: [percentile(took, 0.5), percentile(took, 0.99), float(took[-1])]
            for kind, took in self.latencies.items()
        }

    def _request(self, kind: str) -> bytes:
        if kind == "Put":
            return grpc_message(etcdserverpb.PutRequest(key=self._key(), value=self._value))
        return grpc_message(etcdserverpb.RangeRequest(key=self._key()))

    def _is_over(self) -> bool:
        return self._pace.sent == self._pace.count

    def _tick(self) -> float:
        first = self._pace.sent
        for number in range(first, first + self._pace.due(time.perf_counter())):
            kind, link = number % len(KINDS), number // len(KINDS) % CONNECTIONS
            stream = self._links.links[link].http.request(self._request(KINDS[kind]), path=kind)
            self._asked[link, stream] = kind, self._pace.due_at(number)
            self._links.links[link].flush()
        return min(self._pace.wait_seconds(time.perf_counter()), 0.05)

    def _take(self, link: int, stream: int, data: bytes | None) -> None:
        if data is not None:
            self._came[link, stream] = self._came.get((link, stream), 0) + len(data)
            return
        kind, began = self._asked.pop((link, stream))
        # An error has no message, and the response for a missing key has no value.
        least_bytes = len(self._value) if KINDS[kind] == "Range" else len(GRPC_PREFIX)
        if self._came.pop((link, stream), 0) < least_bytes:
            raise LoadFailedError(f"a {KINDS[kind]} failed")
        self.latencies[KINDS[kind]].append(int((time.perf_counter() - began) * 1e6))

    def __enter__(self) -> SteadyLoad:
        return self

    def __exit__(self, *_: object) -> None:
        self._links.close()
