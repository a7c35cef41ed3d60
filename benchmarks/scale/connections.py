"""Open very many connections with one watch each, and measure Puts that one of the watches receives."""

from __future__ import annotations

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from statistics import median
from typing import Final

from benchmarks import native_load, real_use
from benchmarks.h2load import Load
from benchmarks.measure import Bench
from benchmarks.targets import Target
from benchmarks.watching import Watchers, creation
from benchmarks.workloads import ONE, VALUE, Shape
from dualmode.api import etcdserverpb as pb

#: The concurrency of the Puts.
SHAPE: Final = Shape(10, 10)


def key(number: int) -> bytes:
    return b"scale/%06d" % number


def measure(target: Target, connections: int, seconds: float) -> Iterator[tuple[str, float]]:
    """Measure connections that each watch their own key. `seconds` is the duration of a run of Puts."""
    yield "connections, each with a watch", connections
    url, memory = target.servers[0].url, target.resident_mib()
    before, began = target.cpu_seconds(), time.monotonic()
    watchers = Watchers(url, Shape(connections, 1), lambda number: creation(key(number), b""))
    try:
        watchers.wait(created=connections)
        yield "until all watches are confirmed, s", time.monotonic() - began
        yield "CPU to create the watches, s", target.cpu_seconds() - before
        yield "memory for the connections, MiB", target.resident_mib() - memory
        yield "CPU per watched Put, us", cost_of_a_put(target, watchers, connections, seconds)
    finally:
        watchers.close()


def cost_of_a_put(target: Target, watchers: Watchers, keys: int, seconds: float) -> float:
    """Return the CPU microseconds per Put, as the median of 3 runs. A run ends when every Put's event has arrived."""
    draw = Random(1)
    script = real_use.script(
        lambda slot, turn: (real_use.call("Put", pb.PutRequest(key=key(draw.randrange(keys)), value=VALUE)),)
    )

    def run(puts: int) -> Load:
        with ThreadPoolExecutor(1) as beside:
            seen = beside.submit(watchers.wait, events=watchers.events + puts)
            load = native_load.run(target.servers[0].url, script, SHAPE, puts)
            seen.result()
        return load

    bench = Bench(target, ONE, Path(), "native")
    return median(bench.timed("Put", SHAPE, seconds, run).cpu_microseconds for _ in range(3))
