"""Run dualmode on a disk that takes 8 ms to sync the log, and that hangs for as long as a file exists.

python slow_disk.py FILE member [FLAGS]
"""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path

from dualmode.main import console

SYNC_SECONDS = 0.008


def program(hang_file: Path) -> tuple[str, ...]:
    """Return the start of the command line of a member whose disk hangs while `hang_file` exists."""
    return sys.executable, "-P", __file__, str(hang_file), "member"


def main() -> None:
    hang_file, fdatasync = Path(sys.argv.pop(1)), getattr(os, "fdatasync", os.fsync)

    def slow_fdatasync(descriptor: int) -> None:
        time.sleep(SYNC_SECONDS)
        while hang_file.exists():
            time.sleep(SYNC_SECONDS)
        fdatasync(descriptor)

    os.fdatasync = slow_fdatasync
    console()


if __name__ == "__main__":
    main()
