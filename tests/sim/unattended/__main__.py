"""Run many seeds: `python -m tests.sim.unattended --seeds 3000`."""

from __future__ import annotations

import argparse
import sys
from collections import Counter

from tests.sim.unattended.run import run
from tests.sim.unattended.world import ViolationError


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=3000, help="how many seeds; a single one prints its events")
    options = parser.parse_args()
    counts = Counter[str]()
    for seed in range(options.first, options.first + options.seeds):
        try:
            counts += run(seed).counts
        except ViolationError as error:
            counts["violations"] += 1
            print(f"seed {seed}: {error}", *(error.__notes__ if options.seeds == 1 else ()), sep="\n", flush=True)
    print(f"{options.seeds} seeds, {counts['violations']} violations:", dict(sorted(counts.items())))
    return int(counts["violations"] > 0)


if __name__ == "__main__":
    sys.exit(main())
