"""The command that checks that the members of mixed etcd and dualmode clusters never diverge."""

from __future__ import annotations

import sys
import tempfile
import time
from pathlib import Path
from typing import Final

import click

from tests.campaigns.differential.history import line_of
from tests.campaigns.differential.mixed_run import MixedRun, Report, format_history, parse_history
from tests.harness import forked, processes
from tests.harness.cluster import Cluster

#: Cheap password hashes, because a run authenticates often, and no fsync, because durability is not compared.
FLAGS: Final = ("--bcrypt-cost=4", "--unsafe-no-fsync")

#: Generous, because long runs usually have a low scheduling priority.
START_SECONDS: Final = 300.0


def members_of(etcd_program: str, etcds: int, dualmodes: int) -> dict[str, str]:
    """Return the program of each member by name."""
    members = {f"e{number}": etcd_program for number in range(1, etcds + 1)}
    return members | {f"d{number}": "dualmode" for number in range(1, dualmodes + 1)}


@click.command()
@click.option("--seed", default=1, show_default=True, help="Seed of the first cluster.")
@click.option("--seconds", default=60.0, show_default=True, help="Total duration of the run.")
@click.option("--seconds-each", default=300.0, show_default=True, help="Time spent on each cluster.")
@click.option(
    "--theirs", "etcd_program", default="etcd", show_default=True, help="etcd, etcd-3.4, or the path of an etcd."
)
@click.option("--etcds", default=1, show_default=True, help="Number of etcd members.")
@click.option("--ours", "dualmodes", default=2, show_default=True, help="Number of dualmode members.")
@click.option("--odd", default=0.0, show_default=True, help="Probability in percent of each unusual encoding.")
@click.option(
    "--replay", type=click.Path(exists=True, dir_okay=False, path_type=Path), help="Replay this history file."
)
@click.option("--history", type=click.Path(path_type=Path), default=Path("mixed.history"), show_default=True)
def main(
    seed: int,
    seconds: float,
    seconds_each: float,
    etcd_program: str,
    etcds: int,
    dualmodes: int,
    odd: float,
    replay: Path | None,
    history: Path,
) -> None:
    """Send random edge-case requests to mixed clusters until their members differ or the time is up."""
    processes.ServerProcess.start_child = staticmethod(forked.start_child)
    processes.READY_TIMEOUT_SECONDS = START_SECONDS
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        started_at = time.monotonic()
        with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory)) as cluster:
            cluster.start_new(members_of(etcd_program, etcds, dualmodes), FLAGS)
            run = MixedRun(cluster, seed, odd)
            if replay is not None:
                with replay.open() as lines:
                    report = run.replay(parse_history(lines))
            else:
                until = min(end, started_at + seconds_each)
                report = run.run_random(lambda _, until=until: time.monotonic() >= until)
        show(report, time.monotonic() - started_at)
        if report.difference:
            history.write_text("\n".join(format_history(report)) + "\n")
            click.echo(f"\nto replay: python -m tests.campaigns.differential.mixed --replay {history}")
            sys.exit(1)
        if replay is not None:
            return
        seed += 1


def show(report: Report, seconds: float) -> None:
    click.echo(
        f"seed {report.seed}: {len(report.history)} operations, {report.comparisons} comparisons, {seconds:.0f} s"
    )
    for name, count in sorted(report.counts.items()):
        click.echo(f"{count:8d}  {name}")
    if report.difference:
        click.echo(f"\nDIFFERENCE: {report.difference}\n\nsince the last successful comparison:")
        for name, operation in report.history[report.since :]:
            click.echo(f"  {name} {line_of(operation)[:300]}")


if __name__ == "__main__":
    main()
