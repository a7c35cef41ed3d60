"""One member with very many connections or leases. Each measurement uses a new member."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Final

import click

from benchmarks.load.result import LoadFailedError
from benchmarks.load.session import READY, Script, Session, after
from benchmarks.measure import cpu_microseconds
from benchmarks.options import SECONDS_OPTION, programs_options
from benchmarks.publishing import Measured, published
from benchmarks.tables import Rows, comparison, transposed
from dualmode.api import etcdserverpb as pb
from tests.harness.deployment import Deployment, started
from tests.harness.grpc_client import connect
from tests.harness.programs import label

#: Long enough that no lease expires during the benchmark.
_TTL_SECONDS: Final = 7 * 24 * 3600
_TIMEOUT_SECONDS: Final = 600.0


def _connections(deployment: Deployment, count: int, seconds: float) -> Iterator[tuple[str, float]]:
    """Open connections that each watch their own key, and put random ones of these keys."""
    keys, rng = [b"scale/%06d" % number for number in range(count)], Random(1)

    def puts() -> Script:
        while True:
            yield READY
            yield "KV/Put", pb.PutRequest(key=rng.choice(keys), value=bytes(256))

    with Session([deployment.members[0].target], puts, connections=10, streams=10) as session:
        memory_mib, cpu_seconds = deployment.resident_mib(), deployment.cpu_seconds()
        session.watch([[pb.WatchCreateRequest(key=key)] for key in keys], events_per_operation=1)
        yield "Connect and watch, CPU µs", (deployment.cpu_seconds() - cpu_seconds) / count * 1e6
        yield "Memory for the connections, MiB", deployment.resident_mib() - memory_mib
        yield "Watched Put, CPU µs", cpu_microseconds(deployment.cpu_seconds, lambda: session.run(after(seconds)))


def _leases(deployment: Deployment, count: int, _: float) -> Iterator[tuple[str, float]]:
    """Grant leases, restart the member, and check that it still has them."""
    [member], lease_ids = deployment.members, iter(range(1, count + 1))

    def grants() -> Script:
        for lease_id in lease_ids:
            yield READY
            yield "Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease_id, TTL=_TTL_SECONDS)

    with Session([member.target], grants, connections=10, streams=100) as session:
        yield "Grant a lease, CPU µs", cpu_microseconds(deployment.cpu_seconds, lambda: session.run(lambda: False))
    yield "Memory with the leases, MiB", deployment.resident_mib()
    member.stop()
    began = time.monotonic()
    member.launch()
    member.process.wait_ready(_TIMEOUT_SECONDS)
    yield "Restart with the leases, s", time.monotonic() - began
    with connect(member) as client:
        leases = client.call("LeaseLeases", pb.LeaseLeasesRequest(), _TIMEOUT_SECONDS).leases
    if {lease.ID for lease in leases} != set(range(1, count + 1)):
        raise LoadFailedError(f"the member has {len(leases)} leases, which are not the {count} that were granted")


@click.command()
@programs_options
@published
@click.option("--connections", type=click.IntRange(1), default=10_000, help="Connections, each with one watch.")
@click.option("--leases", type=click.IntRange(1), default=1_000_000, help="Number of leases.")
@SECONDS_OPTION
def main(programs: list[str], connections: int, leases: int, seconds: float) -> Measured:
    """Measure one member with very many connections, and one with very many leases."""
    columns: dict[str, dict[str, float]] = {label(program): {} for program in programs}
    for measure, count in ((_connections, connections), (_leases, leases)):
        for program in programs:
            with tempfile.TemporaryDirectory(prefix="bench-") as root, started([program], Path(root)) as deployment:
                for name, figure in measure(deployment, count, seconds):
                    click.echo(f"{label(program)}: {name}: {figure:,.1f}", err=True)
                    columns[label(program)][name] = figure
    return transposed(columns), f"{connections:,} connections; {leases:,} leases; one run"


def render(rows: Rows) -> str:
    """Return the table."""
    return comparison("Measurement", rows)
