"""Run dualmode on a disk that takes 8 ms to sync the log, and that hangs for as long as a file exists.

While FILE.slow exists a sync takes 150 ms, and while FILE.full exists the disk reports no free space.

python slow_disk.py FILE member [FLAGS]
"""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path

from dualmode.main import console

SYNC_SECONDS = 0.008
SLOW_SYNC_SECONDS = 0.15


def program(hang_file: Path) -> tuple[str, ...]:
    """Return the start of the command line of a member whose disk hangs while `hang_file` exists."""
    return sys.executable, "-P", __file__, str(hang_file), "member"


def main() -> None:
    hang_file, fdatasync = Path(sys.argv.pop(1)), getattr(os, "fdatasync", os.fsync)

    def slow_fdatasync(descriptor: int) -> None:
        time.sleep(SLOW_SYNC_SECONDS if os.path.exists(f"{hang_file}.slow") else SYNC_SECONDS)
        while hang_file.exists():
            time.sleep(SYNC_SECONDS)
        fdatasync(descriptor)

    def full_statvfs(path: Path, statvfs=os.statvfs) -> os.statvfs_result:
        status = statvfs(path)
        return os.statvfs_result((*status[:3], 0, 0, *status[5:])) if os.path.exists(f"{hang_file}.full") else status

    os.fdatasync, os.statvfs = slow_fdatasync, full_statvfs
    console()


if __name__ == "__main__":
    main()
