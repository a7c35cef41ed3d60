"""What each of three members with mutual TLS spends on watched updates of large pods, and their compaction.

The figures include the compactions, the background work of the store, and dualmode's comparisons of the members after
each compaction. etcd makes no such comparisons by default.
"""

from __future__ import annotations

import os
import tempfile
import time
from pathlib import Path
from typing import Final

import click

from benchmarks.control_plane import ControlPlane
from benchmarks.dataset import VALUES
from benchmarks.measure import settled_cpu_seconds
from benchmarks.options import RUNS_OPTION, programs_options, values_option
from benchmarks.publishing import Measured, published
from benchmarks.tables import Rows, comparison_of_runs, describe_runs, transposed
from tests.harness import costs
from tests.harness.deployment import started
from tests.harness.programs import is_etcd, label
from tests.harness.servers import make_certificates

#: How often the leader looks for a compaction to check. The default would miss the last one, or all in a short run.
_CHECK_SECONDS: Final = 2
#: A stalled machine must not cause an election, which would mix the figures of the leader and a follower.
_FLAGS: Final = (f"--quota-backend-bytes={64 << 30}", "--election-timeout=5000")


def _measure(program: str, values: str, megabytes: int, turnovers: int, per_second: float) -> dict[str, float]:
    click.echo(label(program), err=True)
    flags = _FLAGS if is_etcd(program) else (*_FLAGS, f"--compact-hash-check-time={_CHECK_SECONDS}s")
    with (
        tempfile.TemporaryDirectory(prefix="bench-") as root,
        started([program] * 3, Path(root), flags, make_certificates(Path(root, "tls"))) as deployment,
    ):
        members = [deployment.leader(), *deployment.followers()]
        pids = dict(zip(("Leader", "Follower 1", "Follower 2"), (one.process.pid for one in members), strict=True))
        load = ControlPlane(members, VALUES[values], megabytes)
        before = {name: (settled_cpu_seconds(pid), costs.written_bytes(pid)) for name, pid in pids.items()}
        os.sync()
        device_bytes = costs.device_written_bytes(Path(root))
        with load.connected(per_second):
            results = [load.turn_over() for _ in range(turnovers)]
            results.append(load.update(lambda: True))  # A compaction is checked only after another write.
        time.sleep(_CHECK_SECONDS)
        if deployment.leader() is not members[0]:
            raise click.ClickException("the leader changed during the run; run it again on a quieter machine")
        updates, figures = sum(result.operations for result in results), {}
        for name, pid in pids.items():
            figures[f"{name}, CPU µs per update"] = (settled_cpu_seconds(pid) - before[name][0]) * 1e6 / updates
        updated_bytes = updates * VALUES[values].mean_bytes
        for name, pid in pids.items():
            figures[f"{name}, page-cache bytes modified per byte written"] = (
                costs.written_bytes(pid) - before[name][1]
            ) / updated_bytes
        if device_bytes:
            os.sync()
            written_bytes = costs.device_written_bytes(Path(root)) - device_bytes
            figures["Mean of the members, disk writes per byte"] = written_bytes / len(pids) / updated_bytes
        figures["Largest peak resident memory, MiB"] = max(map(costs.peak_mib, pids.values()))
        figures["p99 of the slowest turnover, ms"] = max(result.p99_ms for result in results[:-1])
        return figures


@click.command()
@programs_options
@published
@values_option("pods")
@click.option("--megabytes", type=click.IntRange(1), default=500, help="Total size of the live values.")
@click.option("--turnovers", type=click.IntRange(1), default=3, help="Number of compactions.")
@click.option("--per-second", default=200.0, help="Updates per second. 0 means as many as possible.")
@RUNS_OPTION
def main(programs: list[str], values: str, megabytes: int, turnovers: int, per_second: float, runs: int) -> Measured:
    """Measure each member's CPU time and disk writes under watched updates and compactions."""
    figures = [
        transposed({label(one): _measure(one, values, megabytes, turnovers, per_second) for one in programs})
        for _ in range(runs)
    ]
    rate = f"{per_second:g} updates/s" if per_second else "full speed"
    load = f"{megabytes:,} MB of {values}; {turnovers} turnovers at {rate}"
    return figures, f"three members with TLS; {load}; {describe_runs(runs)}"


def render(figures: list[Rows] | Rows) -> str:
    """Return the table, with the median of the runs in each cell."""
    runs = figures if isinstance(figures, list) else [figures]  # Files from 0.9.0 and earlier hold one run.
    return comparison_of_runs("Measurement", runs, False, [{}])
