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

#: Requests of the run that warms up and tells how many make a run of the wanted length.
WARM_UP_REQUESTS: Final = 300
#: To open connections is part of a run. Where they are many, each makes at least so many operations, unless the run
#: would take so many times as long as others. Both sides get the same number, or one would divide the price by more.
MANY_CONNECTIONS: Final = 1000
OPERATIONS_OF_A_CONNECTION: Final = 20
LONGEST: Final = 10


@dataclass
class Bench:
    """One side in one topology. `speeds` remembers each load's operations per second, `scripts` what was prepared.
    `of_many` is shared by both sides: how many operations a run over very many connections has."""

    target: Target
    topology: Topology
    directory: Path
    loader: str  #: "h2load" or "native"
    of_many: dict[tuple[str, str], int] = field(default_factory=dict)
    speeds: dict[tuple[str, str], float] = field(default_factory=dict)
    scripts: dict[str, Script] = field(default_factory=dict)

    def fill(self) -> None:
        """What the reads read."""
        self.target.client.Put(key=PUT_KEY, value=VALUE)
        put_all(self.target.client, [span_key(number) for number in range(SPAN_KEYS)])

    def sample(self, workload: Workload, shape: Shape, seconds: float) -> Sample:
        """A run of about `seconds`."""
        return self.timed(workload.name, shape, seconds, lambda count: self._proven(workload, shape, count))

    def scripted(
        self,
        name: str,
        prepare: Callable[[Client], Script],
        shape: Shape,
        seconds: float,
        warm_up: int = WARM_UP_REQUESTS,
    ) -> Sample:
        """The same for requests that vary; `prepare` is called once for each side."""
        if name not in self.scripts:
            self.scripts[name] = prepare(self.target.client)
        script, url = self.scripts[name], self.target.servers[0].url
        return self.timed(name, shape, seconds, lambda count: native_load.run(url, script, shape, count), warm_up)

    def timed(
        self, name: str, shape: Shape, seconds: float, run: Callable[[int], Load], warm_up: int = WARM_UP_REQUESTS
    ) -> Sample:
        """`run(operations)` once for about `seconds`, behind a first short one that tells how fast it is."""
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
        """h2load sees HTTP's 200, which a gRPC error has too: the store says whether writes were applied, the size of
        the answers whether reads did."""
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
    """How many make a run, where `usual` would be done in the time of one."""
    least = OPERATIONS_OF_A_CONNECTION * shape.connections if shape.connections >= MANY_CONNECTIONS else 0
    return max(int(usual), min(least, int(usual * LONGEST)), shape.at_once)


def put_all(client: Client, keys: Sequence[bytes], value: bytes = VALUE) -> None:
    """In transactions of a hundred."""
    for first in range(0, len(keys), 100):
        puts = [etcdserverpb.PutRequest(key=key, value=value) for key in keys[first : first + 100]]
        client.Txn(success=[etcdserverpb.RequestOp(request_put=put) for put in puts])


def joined(loads: list[Load]) -> Load:
    """Several loads that ran beside each other, as one."""
    latencies = sorted(took for load in loads for took in load.latencies_microseconds)
    requests, size = sum(load.requests for load in loads), sum(load.data_bytes for load in loads)
    return Load(requests, max(load.seconds for load in loads), size, latencies)


def sample_of(load: Load, cpu: float, loader_cpu: float = 0.0) -> Sample:
    took = load.latencies_microseconds
    p50, p99, p999 = (percentile(took, share) for share in (0.50, 0.99, 0.999))
    return Sample(load.requests, load.seconds, cpu, p50, p99, p999, loader_cpu)
