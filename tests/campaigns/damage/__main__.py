"""The command that runs the damage matrix: `python -m tests.campaigns.damage --trials 1000`."""

from __future__ import annotations

import shutil
import sys
import tempfile
from collections import Counter
from pathlib import Path

import click

from tests.campaigns.damage.directories import ORIGINS, build
from tests.campaigns.damage.trials import ViolationError, plan, run
from tests.harness import forked
from tests.harness.processes import ServerProcess


@click.command()
@click.option(
    "--trials", default=1000, show_default=True, help="Number of trials. The first 500 or so cover every cell."
)
@click.option("--first", default=0, show_default=True, help="Seed of the first trial.")
def main(trials: int, first: int) -> None:
    """Damage one file of a data directory per trial, and require complete data or a named failure."""
    ServerProcess.start_child = staticmethod(forked.start_child)
    work = Path(tempfile.mkdtemp(prefix="damage-"))
    bases = [base for origin in ORIGINS for base in build(origin, work)]
    outcomes: Counter[tuple[str, str]] = Counter()
    violations = 0
    for done, trial in enumerate(plan(bases, range(first, first + trials)), 1):
        try:
            outcomes[trial.kind, ", then ".join(dict.fromkeys(run(trial, work)))] += 1
        except ViolationError as error:
            violations += 1
            print(f"VIOLATION {trial}: {error}", flush=True)
        if done % 50 == 0:
            print(f"{done} of {trials} trials, {violations} violations", flush=True)
    for (kind, outcome), count in sorted(outcomes.items()):
        print(f"{count:5}  {kind}: {outcome}")
    print(f"{trials} trials, {violations} violations")
    if violations:
        sys.exit(f"the files of the failed trials are in {work}")
    shutil.rmtree(work)


if __name__ == "__main__":
    main()
