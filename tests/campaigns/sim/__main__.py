"""The simulation's command line: `--seeds 1000`, or `--seed N` to replay one run with its trace."""

from __future__ import annotations

import argparse
import multiprocessing
import os
import shlex
import sys
import time
from collections import Counter
from collections.abc import Callable
from importlib import import_module

from dualmode.runtime import log
from tests.campaigns.sim.run import Outcome

#: The module whose `run_seed` runs each mode: members without HTTP, and the whole program.
MODES = {"fast": "tests.campaigns.sim.run", "program": "tests.campaigns.sim.program"}

#: The counters of a run, with their labels in the summary. Those that stay at zero are left out.
_SUMMARY_LABELS = {
    "fault": "injected faults",
    "aimed fault": "faults aimed at moments",
    "chained fault": "of them in chains",
    "single fault": "faults in a healthy cluster",
    "incident": "incidents",
    "healthy phase": "healthy phases",
    "kill": "kills",
    "kill during a file operation": "kills during a file operation",
    "power cut": "power cuts",
    "power cut during a file operation": "power cuts during a file operation",
    "stop": "graceful shutdowns",
    "start": "starts",
    "failed sync": "failed syncs",
    "full disk": "full disks",
    "partition": "partitions",
    "flap": "link flaps",
    "refused": "refused reconnections",
    "snapshot": "snapshots between members",
    "paused entry": "paused entries or their steps",
    "power cut during a paused entry": "forced recoveries from a paused entry",
    "inspection": "inspections",
    "crash rehearsal": "rehearsed crashes",
    "snapshot rehearsal": "rehearsed snapshots",
    "pair": "confirmations of pairs",
    "add done": "members added",
    "add refused": "additions refused",
    "promote done": "members promoted",
    "remove done": "members removed",
    "operations": "requests",
    "done": "responses",
    "error": "errors",
    "acquired": "locks acquired",
    "watch events": "watch events",
    "leases": "leases",
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.campaigns.sim", description=__doc__)
    parser.add_argument("--mode", choices=MODES, help="run only this simulation (default: both)")
    parser.add_argument("--seed", type=int, help="replay this seed and print its trace")
    parser.add_argument("--seeds", type=int, default=100, help="number of seeds (default 100)")
    parser.add_argument("--first", type=int, default=0, help="first seed (default 0)")
    parser.add_argument("--jobs", type=int, default=len(os.sched_getaffinity(0)), help="processes (default: all cores)")
    parser.add_argument("--until-failure", action="store_true", help="stop at the first seed that fails")
    parser.add_argument("--log", choices=log.LEVELS, default="error", help="the members' log level (default: error)")
    arguments = parser.parse_args()
    if min(arguments.seeds, arguments.jobs) < 1:
        parser.error("--seeds and --jobs must be at least 1")
    log.configure(arguments.log, "console")
    modes = [arguments.mode] if arguments.mode else list(MODES)
    if arguments.seed is not None:
        return max([_replay(mode, arguments.seed) for mode in modes])
    seeds = range(arguments.first, arguments.first + arguments.seeds)
    return max([_run_many(mode, seeds, arguments.jobs, arguments.until_failure) for mode in modes])


def runner_of(mode: str) -> Callable[..., Outcome]:
    """Return the function that runs one seed in a mode."""
    return import_module(MODES[mode]).run_seed


def _replay(mode: str, seed: int) -> int:
    outcome = runner_of(mode)(seed, print)
    print(f"{mode}: {outcome.violation or f'no violation, digest {outcome.digest}'}")
    return 1 if outcome.violation else 0


def _run_many(mode: str, seeds: range, jobs: int, until_failure: bool) -> int:
    began, failed, simulated = time.monotonic(), [], 0.0
    totals: Counter[str] = Counter()
    with multiprocessing.Pool(jobs, maxtasksperchild=1000) as pool:
        for number, outcome in enumerate(pool.imap_unordered(runner_of(mode), seeds), 1):
            simulated += outcome.simulated_seconds
            totals.update(outcome.counts)
            if outcome.violation is not None:
                failed.append(outcome.seed)
                print(describe_failure(outcome, mode), flush=True)
                if until_failure:
                    break
            if number % 50 == 0 or number == len(seeds):
                hours = simulated / 3600
                print(f"{mode}: {number} seeds, {len(failed)} failed, {hours:.2f} simulated hours", flush=True)
    print(", ".join(f"{totals[name]} {label}" for name, label in _SUMMARY_LABELS.items() if totals[name]))
    print(f"took {time.monotonic() - began:.0f} s; failed: {sorted(failed) or 'none'}")
    return 1 if failed else 0


def describe_failure(outcome: Outcome, mode: str = "fast") -> str:
    """Describe a failed run and how to reproduce it: by its seed, or by the test that has changed the seed's plan."""
    replay = f"python -m tests.campaigns.sim --mode {mode} --seed {outcome.seed}"
    if not outcome.is_seeds_own:
        test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]
        replay = f"python -m pytest {shlex.quote(test)}" if test else "the code that has changed this seed's plan"
    return "\n".join(
        (
            f"seed {outcome.seed} failed after {outcome.simulated_seconds:.3f} s:",
            *outcome.last_lines[-15:],
            f"violation: {outcome.violation}",
            f"replay with: {replay}",
        )
    )


if __name__ == "__main__":
    sys.exit(main())
