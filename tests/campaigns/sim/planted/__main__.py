"""Plant each bug in a copy of the source, and run seeds until the simulation finds it."""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

from tests.campaigns.sim.planted.bugs import BUGS, SEEDS
from tests.campaigns.sim.planted.planting import SourceCopy


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.campaigns.sim.planted", description=__doc__)
    parser.add_argument("names", nargs="*", help="the bugs to plant (default: all)")
    parser.add_argument("--seeds", type=int, default=SEEDS, help=f"the most seeds for one bug (default {SEEDS})")
    parser.add_argument("--first", type=int, default=0, help="first seed (default 0)")
    arguments = parser.parse_args()
    by_name = {bug.name: bug for bug in BUGS}
    if unknown := set(arguments.names) - by_name.keys():
        parser.error(f"no such bug: {', '.join(sorted(unknown))}; choose from {', '.join(by_name)}")
    bugs = [by_name[name] for name in arguments.names] or BUGS
    with tempfile.TemporaryDirectory(prefix="planted-") as directory:
        copy = SourceCopy(Path(directory))
        found = sum(copy.finds(bug, range(arguments.first, arguments.first + arguments.seeds)) for bug in bugs)
    print(f"found {found} of {len(bugs)}")
    return 0 if found == len(bugs) else 1


if __name__ == "__main__":
    sys.exit(main())
