"""Grant very many leases and restart the member."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from typing import Final

from benchmarks import real_use
from benchmarks.h2load import LoadFailedError
from benchmarks.scale import bulk
from benchmarks.scripts import FIRST_LEASE
from benchmarks.targets import Target
from benchmarks.workloads import Shape
from dualmode.api import etcdserverpb as pb

SHAPE: Final = Shape(10, 100)
#: Long enough that no lease expires during the benchmark.
TTL_SECONDS: Final = 7 * 24 * 3600


def measure(target: Target, leases: int, _seconds: float) -> Iterator[tuple[str, float]]:
    yield "leases", leases
    ids = count(FIRST_LEASE)
    script = real_use.script(
        lambda slot, turn: (real_use.call("LeaseGrant", pb.LeaseGrantRequest(ID=next(ids), TTL=TTL_SECONDS)),)
    )
    took, spent = bulk.cost(target, script, SHAPE, leases)
    prove(target, leases)
    yield "until all leases are granted, s", took
    yield "CPU per grant, us", spent / leases * 1e6
    yield "memory with the leases, MiB", target.resident_mib()
    took = target.restart()
    prove(target, leases)
    yield "restart with the leases until healthy, s", took


def prove(target: Target, leases: int) -> None:
    """Raise `LoadFailedError` unless exactly the granted leases exist."""
    answer = target.client.call("LeaseLeases", pb.LeaseLeasesRequest(), bulk.WHOLE_TIMEOUT_SECONDS)
    missing = set(range(FIRST_LEASE, FIRST_LEASE + leases)) ^ {lease.ID for lease in answer.leases}
    if missing:
        raise LoadFailedError(f"{len(missing)} of {leases} leases are missing or were not granted")
