"""One measured run: generate the load, record the server's CPU time and verify that every request succeeded."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from benchmarks import loaders, native_load
from benchmarks.costs import loader_cpu_seconds
from benchmarks.h2load import Load, LoadFailedError
from benchmarks.results import Sample, percentile
from benchmarks.scripts import Script
from benchmarks.targets import Target
from benchmarks.workloads import (
    PUT_KEY,
    SPAN_KEYS,
    VALUE,
    Shape,
    Topology,
    Workload,
    span_key,
)
from dualmode.api import etcdserverpb
from tests.interop.grpc_client import Client
from tests.interop.servers import Server

#: The size of the warm-up run, whose speed determines the number of requests in a measured run.
WARM_UP_REQUESTS: Final = 300
#: Opening the connections is part of a run. With many connections, each therefore does a minimum number of operations,
#: unless that would make the run more than `LONGEST` times as long. Both servers get the same number, so that the cost
#: of connecting is spread equally.
MANY_CONNECTIONS: Final = 1000
OPERATIONS_OF_A_CONNECTION: Final = 20
LONGEST: Final = 10


@dataclass
class Bench:
    """One server under test, in one topology.

    `speeds` holds each load's last operations per second, and `scripts` the prepared scripts. `of_many`, which both
    servers share, holds the number of operations for runs with many connections.
    """

    target: Target
    topology: Topology
    directory: Path
    loader: str  #: "h2load" or "native"
    of_many: dict[tuple[str, str], int] = field(default_factory=dict)
    speeds: dict[tuple[str, str], float] = field(default_factory=dict)
    scripts: dict[str, Script] = field(default_factory=dict)

    def fill(self) -> None:
        """Write the keys that the read workloads use."""
        self.target.client.Put(key=PUT_KEY, value=VALUE)
        put_all(self.target.client, [span_key(number) for number in range(SPAN_KEYS)])

    def sample(self, workload: Workload, shape: Shape, seconds: float) -> Sample:
        """Measure a run of about `seconds`."""
        return self.timed(workload.name, shape, seconds, lambda count: self._proven(workload, shape, count))

    def scripted(
        self,
        name: str,
        prepare: Callable[[Client], Script],
        shape: Shape,
        seconds: float,
        warm_up: int = WARM_UP_REQUESTS,
    ) -> Sample:
        """Measure a run of varying requests. `prepare` is called once per server to build the script."""
        if name not in self.scripts:
            self.scripts[name] = prepare(self.target.client)
        script, url = self.scripts[name], self.target.servers[0].url
        return self.timed(name, shape, seconds, lambda count: native_load.run(url, script, shape, count), warm_up)

    def timed(
        self, name: str, shape: Shape, seconds: float, run: Callable[[int], Load], warm_up: int = WARM_UP_REQUESTS
    ) -> Sample:
        """Measure `run(operations)` for about `seconds`. The first call of a load is preceded by a warm-up run."""
        key = name, str(shape)
        if key not in self.speeds:
            first = run(max(warm_up, shape.at_once))
            self.speeds[key] = first.requests / first.seconds
        operations = operations_of(shape, self.speeds[key] * seconds)
        if shape.connections >= MANY_CONNECTIONS:
            operations = self.of_many.setdefault(key, operations)
        before, loader_before = self.target.cpu_seconds(), loader_cpu_seconds()
        load = run(operations)
        loader_spent = loader_cpu_seconds() - loader_before
        self.target.settle(PUT_KEY)
        spent = self.target.cpu_seconds() - before
        self.speeds[key] = load.requests / load.seconds
        return sample_of(load, spent, loader_spent)

    def _proven(self, workload: Workload, shape: Shape, requests: int) -> Load:
        """Run a load, and verify writes by the store's revision and reads by the size of the responses.

        h2load checks only the HTTP status, which is 200 for gRPC errors too.
        """
        servers = self.target.loaded(self.topology)
        clients = [self.target.clients[self.target.servers.index(server)] for server in servers]
        answers = [
            loaders.answer_size(server.url, client, workload, self.target.headers)
            for server, client in zip(servers, clients, strict=True)
        ]
        revision = self._revision()
        with ThreadPoolExecutor() as together:
            parts = shape.divided(len(servers))
            running = [
                together.submit(self._load, server, workload, part, requests * part.at_once // shape.at_once, answer)
                for server, part, answer in zip(servers, parts, answers, strict=False)
            ]
            loads = [it.result() for it in running]
        load = joined(loads)
        if workload.is_write:
            happened = self._revision() - revision
            if happened != load.requests:
                raise LoadFailedError(f"{workload.name}: {happened} of {load.requests} writes were applied")
        for one, answer in zip(loads, answers, strict=False):
            if not workload.is_write and one.data_bytes != one.requests * answer:
                raise LoadFailedError(f"{workload.name}: {one.data_bytes} bytes, not {one.requests} times {answer}")
        return load

    def _load(self, server: Server, workload: Workload, shape: Shape, requests: int, answer_bytes: int) -> Load:
        requests = max(requests // shape.at_once, 1) * shape.at_once
        directory, headers = self.directory / server.name, self.target.headers
        return loaders.load(self.loader, server.url, workload, shape, requests, directory, answer_bytes, headers)

    def _revision(self) -> int:
        return int(self.target.client.Range(key=PUT_KEY).header.revision)


def operations_of(shape: Shape, usual: float) -> int:
    """Return the number of operations in a run, given that `usual` operations fit in its nominal duration."""
    least = OPERATIONS_OF_A_CONNECTION * shape.connections if shape.connections >= MANY_CONNECTIONS else 0
    return max(int(usual), min(least, int(usual * LONGEST)), shape.at_once)


def put_all(client: Client, keys: Sequence[bytes], value: bytes = VALUE) -> None:
    """Put `keys` in transactions of 100."""
    for first in range(0, len(keys), 100):
        puts = [etcdserverpb.PutRequest(key=key, value=value) for key in keys[first : first + 100]]
        client.Txn(success=[etcdserverpb.RequestOp(request_put=put) for put in puts])


def joined(loads: list[Load]) -> Load:
    """Combine the results of loads that ran concurrently."""
    latencies = sorted(took for load in loads for took in load.latencies_microseconds)
    requests, size = sum(load.requests for load in loads), sum(load.data_bytes for load in loads)
    return Load(requests, max(load.seconds for load in loads), size, latencies)


def sample_of(load: Load, cpu: float, loader_cpu: float = 0.0) -> Sample:
    took = load.latencies_microseconds
    p50, p99, p999 = (percentile(took, share) for share in (0.50, 0.99, 0.999))
    return Sample(load.requests, load.seconds, cpu, p50, p99, p999, loader_cpu)
