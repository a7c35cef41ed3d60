"""Run `backup take --continuous` through recoveries, damage and full disks, and compare its backups with a model.

python -m tests.campaigns.backups FIRST_SEED COUNT

With a COUNT of 1, a failure prints the events and the job's log.
"""

from __future__ import annotations

import sys
import time
from collections import Counter

from tests.campaigns.backups.scenario import run


def main(first, count):
    counts, failures = Counter(), 0
    for done, seed in enumerate(range(first, first + count), 1):
        try:
            counts += run(seed)
        except Exception as error:
            if count == 1:
                raise
            failures += 1
            print(f"seed {seed}: {error!r}", flush=True)
        if done % 100 == 0 or done == count:
            print(f"{done} seeds, {failures} failed, {time.process_time():.0f} CPU s", flush=True)
    print(", ".join(f"{name} {number}" for name, number in sorted(counts.items())))
    return bool(failures)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
