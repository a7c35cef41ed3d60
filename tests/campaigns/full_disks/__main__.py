"""`python -m tests.campaigns.full_disks --seeds 30`: fill clusters on real volumes, and free them by the manual."""

from __future__ import annotations

import shutil
import signal
import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path

import click

from tests.campaigns.full_disks.plan import Plan, draw
from tests.campaigns.full_disks.run import run_plan
from tests.campaigns.runbooks.operator import StuckError
from tests.harness.cluster import Program


@click.command()
@click.option("--seeds", default=30, show_default=True, help="Number of runs.")
@click.option("--first", default=0, show_default=True, help="Seed of the first run.")
@click.option("--usable-mib", default=0, help="Shorten the runs: another file takes all but this and the reserve.")
@click.option("--source", type=click.Path(exists=True), help="Directory with the dualmode package that members run.")
def main(seeds: int, first: int, usable_mib: int, source: str | None) -> None:
    """Fill one cluster for each seed until it refuses writes, and free it as the page "A disk is full" says."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))  # The volumes are then unmounted.
    program = (
        ("env", f"PYTHONPATH={source}", sys.executable, "-P", "-m", "dualmode", "member") if source else "dualmode"
    )
    plans = [replace(draw(seed), usable_mib=usable_mib) for seed in range(first, first + seeds)]
    failed = [plan.seed for plan in plans if not _passes(plan, program)]
    print(f"{seeds - len(failed)} of {seeds} runs passed; failed seeds: {failed}")
    sys.exit(bool(failed))


def _passes(plan: Plan, program: Program) -> bool:
    directory, began = Path(tempfile.mkdtemp(prefix=f"full-disks-{plan.seed}-")), time.monotonic()

    def report(text: str) -> None:
        print(f"seed {plan.seed} {time.monotonic() - began:4.0f} s  {text}", flush=True)

    report(str(plan))
    try:
        run_plan(plan, directory, report, program)
    except (AssertionError, StuckError) as error:
        report(f"FAILED, with logs in {directory}: {error}")
        return False
    shutil.rmtree(directory)
    return True


if __name__ == "__main__":
    main()
