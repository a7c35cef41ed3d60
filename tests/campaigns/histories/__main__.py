"""The command that runs histories: `python -m tests.campaigns.histories --seeds 300`."""

from __future__ import annotations

import multiprocessing
import shutil
import sys
import tempfile
from collections import Counter
from concurrent.futures import ProcessPoolExecutor, as_completed
from pathlib import Path

import click

from tests.campaigns.comparison.programs import CHECKOUT, oracle
from tests.campaigns.histories.history import ETCD_BROKEN, FAILED, OUTCOMES, run_history
from tests.campaigns.histories.releases import USUAL_PROGRAMS, find_releases, prepare_worker


@click.command()
@click.argument("chosen", metavar="[SEED]...", nargs=-1, type=int)
@click.option("--seeds", default=100, show_default=True, help="Number of histories, if no SEED is given.")
@click.option("--first", default=0, show_default=True, help="Seed of the first history.")
@click.option("--jobs", default=3, show_default=True, help="Number of histories that run concurrently.")
@click.option("--commit", help="Test this commit instead of the checkout.")
@click.option(
    "--etcd",
    "programs",
    multiple=True,
    default=USUAL_PROGRAMS,
    type=click.Path(exists=True, path_type=Path),
    help="An etcd 3.4 with etcdctl beside it, or an etcd 3.5 with etcdutl. Repeat it for each release.",
)
@click.option("--skip", default="", metavar="N,N", help="Leave out these steps, to find the ones that a failure needs.")
@click.option("--verbose", is_flag=True, help="Print the steps of every history, and keep its files.")
def main(chosen, seeds, first, jobs, commit, programs, skip, verbose) -> None:
    """Give etcd clusters a history, migrate them, and compare them with an etcd that was only restarted."""
    work, releases = Path(tempfile.mkdtemp(prefix="histories-")), find_releases(programs)
    program = oracle(commit, work) if commit else CHECKOUT
    skipped = {int(number) for number in skip.split(",") if number}
    print(f"{program.name} with etcd {', '.join(map(str, releases))}, in {work}", flush=True)
    counts = Counter()
    with ProcessPoolExecutor(jobs, multiprocessing.get_context("spawn"), prepare_worker, (program.source,)) as pool:
        seeds = chosen or range(first, first + seeds)
        futures = [pool.submit(run_history, seed, releases, work / f"seed-{seed}", skipped) for seed in seeds]
        try:
            for future in as_completed(futures):
                result = future.result()
                counts[result.outcome] += 1
                if verbose or result.outcome in (ETCD_BROKEN, FAILED):
                    (work / f"seed-{result.seed}" / "steps").write_text("\n".join([*result.steps, str(result), ""]))
                else:
                    shutil.rmtree(work / f"seed-{result.seed}")
                print(result, *(result.steps if verbose or result.outcome == FAILED else ()), sep="\n", flush=True)
        finally:
            pool.shutdown(cancel_futures=True)
    print(", ".join(f"{counts[outcome]} {outcome}" for outcome in OUTCOMES))
    if not (verbose or counts[FAILED] or counts[ETCD_BROKEN]):
        shutil.rmtree(work)
    sys.exit(1 if counts[FAILED] else 0)


if __name__ == "__main__":
    main()
