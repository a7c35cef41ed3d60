"""A program that starts to migrate each store it is given, and kills the migration of the n-th store at step n.

    python -m tests.storage.engines.rocksdb.killed_migration DIRECTORY...

The steps are the moments before and after each durable change. It prints the exit code of each migration.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any

from dualmode.storage.backend import Backend
from dualmode.storage.engines.rocksdb import migration
from dualmode.storage.engines.rocksdb.options import Families

#: More than any migration has.
STEPS = 14


def migrate_until(directory: Path, last_step: int) -> None:
    steps = count()

    def step() -> None:
        if next(steps) == last_step:
            os.kill(os.getpid(), signal.SIGKILL)

    def between_steps(function: Callable[..., None]) -> Callable[..., None]:
        def call(*arguments: Any) -> None:
            step()
            function(*arguments)
            step()

        return call

    for owner, name in (
        (migration, "_record_format"),
        (Families, "create_missing"),
        (migration, "flush_atomically"),
        (migration, "compact_fully"),
    ):
        setattr(owner, name, between_steps(getattr(owner, name)))
    Backend.open(directory).close()


def main(directories: list[str]) -> None:
    for last_step, directory in enumerate(directories):
        child = os.fork()
        if not child:
            os.dup2(2, 1)
            migrate_until(Path(directory), last_step)
            os._exit(0)
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
