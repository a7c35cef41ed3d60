"""Print the small changes to the source that no test notices. A repeated run continues where it stopped."""

import argparse
import fcntl
import functools
import os
import sys
import time
from pathlib import Path

from tests.campaigns.mutation.campaign import Campaign, Settings
from tests.campaigns.mutation.expressions import expression_edits
from tests.campaigns.mutation.report import report
from tests.campaigns.mutation.selection import CampaignError

ROOT = Path(__file__).parents[3]
DIRECTORY = ROOT / "build/mutation"


def parse_arguments() -> dict:
    parser = argparse.ArgumentParser(prog="python -m tests.campaigns.mutation", description=__doc__)
    add = parser.add_argument
    add("paths", nargs="*", metavar="PATH", help="mutate only these modules or packages, such as dualmode/raft")
    add("--since", metavar="COMMIT", help="mutate only the functions that differ from this commit")
    add("--lines-only", action="store_true", help="with --since, mutate only the changed lines of those functions")
    add("--exclude", action="append", default=[], metavar="PATH", help="leave out these modules or tests")
    add("--tests", action="append", default=[], metavar="PATH", help="also run these tests")
    add("--jobs", type=int, default=os.cpu_count(), help="the number of mutants to test at a time")
    add("--minutes", type=float, default=Settings.minutes, help="stop after this time, with a random sample")
    add("--seed", type=int, default=Settings.seed, help="selects that sample")
    add("--seconds-per-mutant", type=float, default=Settings.seconds_per_mutant, help="the time for a mutant's tests")
    add("--drop-arguments", action="store_true", help="also drop or replace every argument, as suits permission checks")
    add("--skip-failing", action="store_true", help="leave out the tests that fail without a mutant")
    add("--report", action="store_true", help="only print the results so far")
    options = parser.parse_args()
    if not (options.since or options.paths):
        parser.error("pass --since COMMIT, or the paths of the modules to mutate")
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    return vars(options)


def main() -> None:
    started = time.monotonic()
    options = parse_arguments()
    only_reports = options.pop("report")
    edits = functools.partial(expression_edits, drops_arguments=options.pop("drop_arguments"))
    campaign = Campaign(ROOT, DIRECTORY, Settings(**options, pytest_arguments=["--hypothesis-profile=mutation"]), edits)
    if not only_reports:
        with (DIRECTORY / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise CampaignError("Another run uses this checkout. Wait for it, or pass --report.") from None
            campaign.run()
    print(*report(campaign), f"This took {time.monotonic() - started:.0f} s.", sep="\n")


if __name__ == "__main__":
    try:
        main()
    except CampaignError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit("Interrupted. Repeat the command to continue.")
