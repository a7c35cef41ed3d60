"""The command that runs sequences of recoveries: `python -m tests.campaigns.recoveries --seeds 200`."""

from __future__ import annotations

import multiprocessing
import shutil
import sys
import tempfile
from collections import Counter
from concurrent.futures import ProcessPoolExecutor, as_completed
from functools import partial
from pathlib import Path

import click

from tests.campaigns.comparison.programs import CHECKOUT, oracle
from tests.campaigns.histories.releases import prepare_worker
from tests.campaigns.recoveries.applications.sequence import run_sequence as run_under_applications
from tests.campaigns.recoveries.sequence import run_sequence


@click.command()
@click.argument("chosen", metavar="[SEED]...", nargs=-1, type=int)
@click.option("--seeds", default=200, show_default=True, help="Number of sequences, if no SEED is given.")
@click.option("--first", default=0, show_default=True, help="Seed of the first sequence.")
@click.option("--jobs", default=3, show_default=True, help="Number of sequences that run concurrently.")
@click.option("--commit", help="Test this commit instead of the checkout.")
@click.option("--applications", is_flag=True, help="Run the sequences that have recipes, etcdctl, users and a proxy.")
@click.option("--verbose", is_flag=True, help="Print the steps of every sequence.")
def main(chosen, seeds, first, jobs, commit, applications, verbose) -> None:
    """Stop, wipe, copy, force, back up and restore members in random orders, under a watcher and a writer."""
    work = Path(tempfile.mkdtemp(prefix="recoveries-"))
    program = oracle(commit, work) if commit else CHECKOUT
    has_online_restore = (program.source / "dualmode/member/restore").exists()
    run = run_under_applications if applications else partial(run_sequence, has_online_restore=has_online_restore)
    print(f"{program.name}, in {work}", flush=True)
    counts, reasons, failures = Counter(), Counter(), 0
    with ProcessPoolExecutor(jobs, multiprocessing.get_context("spawn"), prepare_worker, (program.source,)) as pool:
        seeds = chosen or range(first, first + seeds)
        futures = [pool.submit(run, seed, work / f"seed-{seed}") for seed in seeds]
        try:
            for future in as_completed(futures):
                result = future.result()
                counts += result.counts
                if result.violation:
                    reasons.update({line.partition(":")[0] for line in result.violation.splitlines()})
                    failures += 1
                else:
                    shutil.rmtree(work / f"seed-{result.seed}")
                steps = result.steps if verbose or result.violation else ()
                print(f"seed {result.seed}: {result.violation or 'passed'}", *steps, sep="\n    ", flush=True)
        finally:
            pool.shutdown(cancel_futures=True)
    print(", ".join(f"{name} {count}" for name, count in sorted(counts.items())))
    for reason, count in reasons.most_common():
        print(f"{count} times, {reason}")
    print(f"{len(seeds) - failures} passed, {failures} failed")
    if not reasons:
        shutil.rmtree(work)
    sys.exit(1 if reasons else 0)


if __name__ == "__main__":
    main()
