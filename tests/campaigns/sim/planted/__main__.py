"""Plant each former bug in a copy of the source, and run seeds until the simulation finds it.

The seed that last found a bug runs first, because a search for all of them takes many hours.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
from pathlib import Path
from typing import Final

from tests.campaigns.sim.planted.bugs import BUGS
from tests.campaigns.sim.planted.planting import Bug, SourceCopy

#: The seed that last found each bug.
KNOWN_SEEDS: Final = Path(__file__).with_name("known_seeds.json")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.campaigns.sim.planted", description=__doc__)
    parser.add_argument("names", nargs="*", help="the bugs to plant (default: all that have been found before)")
    parser.add_argument("--list", action="store_true", help="list the bugs, and why some have not been found")
    parser.add_argument("--seeds", type=int, default=50_000, help="the most seeds for one bug (default 50,000)")
    parser.add_argument("--first", type=int, default=0, help="first seed (default 0)")
    parser.add_argument("--blind", action="store_true", help="search without trying the known seed first")
    parser.add_argument("--save", action="store_true", help=f"record the successful seeds in {KNOWN_SEEDS.name}")
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - {bug.name for bug in BUGS}:
        parser.error(f"no such bug: {', '.join(sorted(unknown))}; --list shows the names")
    if arguments.list:
        for bug in BUGS:
            print(f"{bug.name} ({bug.mode}){bug.missed and f': not found; {bug.missed}'}")
        return 0
    bugs = [bug for bug in BUGS if (bug.name in arguments.names if arguments.names else not bug.missed)]
    seeds = range(arguments.first, arguments.first + arguments.seeds)
    known_seeds = json.loads(KNOWN_SEEDS.read_text())
    found = 0
    with tempfile.TemporaryDirectory(prefix="planted-") as directory:
        copy = SourceCopy(Path(directory))
        for bug in bugs:
            seed = _hunt(copy, bug, None if arguments.blind else known_seeds.get(bug.name), seeds)
            if seed is None:
                continue
            found += 1
            if arguments.save:
                known_seeds[bug.name] = seed
                KNOWN_SEEDS.write_text(json.dumps(known_seeds, indent=2, sort_keys=True) + "\n")
    print(f"found {found} of {len(bugs)}")
    return 0 if found == len(bugs) else 1


def _hunt(copy: SourceCopy, bug: Bug, known_seed: int | None, seeds: range) -> int | None:
    """Return a seed that fails with the bug and passes without it, or None. Print the result."""
    print(f"{bug.name}: ", end="", flush=True)
    with copy.planted(bug):
        finding = None
        if known_seed is not None:
            finding = copy.simulate(bug.mode, range(known_seed, known_seed + 1))
        if finding is None:
            finding = copy.simulate(bug.mode, seeds)
    if finding is None:
        print(f"NOT FOUND in {len(seeds)} seeds")
        return None
    if copy.simulate(bug.mode, range(finding.seed, finding.seed + 1)) is not None:
        print(f"seed {finding.seed} FAILS WITHOUT THE BUG too")
        return None
    print(f"found by seed {finding.seed}: {finding.violation.strip().splitlines()[-1][:100]}")
    return finding.seed


if __name__ == "__main__":
    sys.exit(main())
