"""What three members with mutual TLS and authentication spend on a real Kubernetes control plane.

The load is the part without faults of the comparison's event `kubernetes-workload`, whose checks it must pass. Both
programs get the same flags, so the cluster is a manual one, as under kubeadm.
"""

from __future__ import annotations

import tempfile
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import click

from benchmarks.options import RUNS_OPTION, programs_options
from benchmarks.publishing import Measured, published
from benchmarks.tables import Rows, comparison_of_runs, describe_runs, transposed
from tests.campaigns.comparison.applications.catalog import EVENTS
from tests.campaigns.comparison.applications.control_plane import quiet_workload
from tests.campaigns.comparison.applications.kubernetes import ApiServer
from tests.campaigns.comparison.applications.operators import Operator
from tests.campaigns.comparison.applications.run import application_site
from tests.campaigns.comparison.applications.scene import Scene
from tests.campaigns.comparison.outcomes import Outcome
from tests.campaigns.comparison.programs import ROOT, Program, missing_programs
from tests.campaigns.comparison.run import run_isolated
from tests.harness.programs import command, is_etcd, label

CPU_ROW: Final = "CPU time of all members, s"
MEMORY_ROW: Final = "Largest peak resident memory, MiB"
_TIMEOUT_SECONDS: Final = 120


async def _run(program: Program, etcd: Path, directory: Path) -> Outcome:
    deployment = replace(EVENTS["kubernetes-workload"].deployment, unattended=False)
    async with (
        application_site(deployment, program, etcd, _TIMEOUT_SECONDS, directory) as site,
        AsyncExitStack() as stack,
    ):
        site.begin_step(b"/", stack)
        with site.outcome.recording():
            await site.start()
            server = ApiServer(site, "kube-apiserver", is_late=False)
            await quiet_workload(Scene(site, Operator(site), [server]), server)
        return site.outcome


def _measure(name: str) -> dict[str, float]:
    source, build = (None, ()) if is_etcd(name) else (ROOT, command(name))
    program = Program(label(name), source, application_wrapper=("nice",), build=build)
    with tempfile.TemporaryDirectory(prefix="bench-") as root:
        outcome = run_isolated(partial(_run, program, Path(command(name)[0])), Path(root, "site"))
    for kind, details in outcome.failures.items():
        raise click.ClickException(f"the workload failed on {label(name)}: {kind}: {next(iter(details))}")
    usage = outcome.usage["members"]
    return {
        CPU_ROW: usage.cpu_seconds,
        MEMORY_ROW: usage.peak_mib,
        "Duration of the workload, s": outcome.seconds,
    }


@click.command()
@programs_options
@published
@RUNS_OPTION
def main(programs: list[str], runs: int) -> Measured:
    """Measure the members' CPU time and memory under kube-apiserver, its controllers and a scheduler."""
    for missing in filter(None, (missing_programs(), ApiServer.missing())):
        raise click.ClickException(f"this benchmark {missing}")
    figures = [transposed({label(one): _measure(one) for one in programs}) for _ in range(runs)]
    return figures, describe_runs(runs)


def render(figures: list[Rows]) -> str:
    """Return the table, with the median of the runs in each cell."""
    return comparison_of_runs("Measurement", figures, False, [{}])
