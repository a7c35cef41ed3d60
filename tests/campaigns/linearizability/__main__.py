"""The checker's command line: `python -m tests.campaigns.linearizability --seconds 3600 --members 3`."""

from __future__ import annotations

import resource
import shutil
import sys
import tempfile
import time
from pathlib import Path

import click

from tests.campaigns.linearizability.run import Plan, run
from tests.campaigns.sim.trace import Violation
from tests.harness import forked
from tests.harness.cluster import PROGRAMS
from tests.harness.processes import ServerProcess


@click.command()
@click.option("--seconds", default=3600.0, show_default=True, help="Duration of the run.")
@click.option("--members", default=3, show_default=True)
@click.option("--seed", default=1, show_default=True, help="Seed for the requests and faults, but not their timing.")
@click.option(
    "--program",
    "programs",
    multiple=True,
    default=["dualmode"],
    help=f"{', '.join(PROGRAMS)}, or the path of an etcd. Repeat for a mixed cluster.",
)
@click.option(
    "--calls-a-second",
    "calls_per_second",
    default=8.0,
    show_default=True,
    help="Request rate of each of the eight clients.",
)
@click.option("--proxy", is_flag=True, help="Put a proxy in front of the members.")
@click.option("--sync-ms", default=0.0, help="Delay every sync by this time. Needs cc and Linux 5.19.")
@click.option("--power-cuts", is_flag=True, help="Also cut the members' power. Needs root and loop devices.")
@click.option("--fault", "faults", multiple=True, help='Inject only this fault, such as "power cut". Repeatable.')
def main(
    seconds: float,
    members: int,
    seed: int,
    programs: tuple[str, ...],
    calls_per_second: float,
    proxy: bool,
    sync_ms: float,
    power_cuts: bool,
    faults: tuple[str, ...],
) -> None:
    """Run clients against failing members, and check every response."""
    ServerProcess.start_child = staticmethod(forked.start_child)
    directory = Path(tempfile.mkdtemp(prefix="judge-"))
    plan = Plan(seconds, members, seed, programs, calls_per_second, faults or None, proxy, sync_ms, power_cuts)
    try:
        statistics = run(directory, plan)
    except Violation as violation:
        print(f"{violation}\nData and logs are in {directory}")
        sys.exit(1)
    shutil.rmtree(directory)
    statistics["CPU time of the checker and its clients, s"] = round(time.process_time())
    statistics["peak memory of the checker and its clients, MiB"] = (
        resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10
    )
    for name, value in statistics.items():
        print(f"{name}: {value}")


if __name__ == "__main__":
    main()
