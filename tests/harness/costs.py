"""The CPU time, memory and disk use of a process, read from Linux."""

from __future__ import annotations

import contextlib
import os
import time
from pathlib import Path
from typing import Final

#: The clock ID bits that select a whole process's scheduler time, as `clock_getcpuclockid` sets them on Linux.
_PROCESS_CPU_CLOCK: Final = 2


def cpu_seconds(pid: int) -> float:
    """Return the user and system time of all threads of a process, including those that have exited."""
    return time.clock_gettime(~pid << 3 | _PROCESS_CPU_CLOCK)


def stalled_seconds() -> float | None:
    """Return how long this machine's processes have waited for a processor or a disk, or None if that is unknown."""
    try:
        lines = [Path("/proc/pressure", resource).read_text().splitlines()[0] for resource in ("cpu", "io")]
    except OSError:
        return None
    return sum(int(line.rpartition("total=")[2]) for line in lines) / 1e6


def resident_mib(pid: int) -> float:
    """Return the resident memory, which includes mapped files."""
    return _field(pid, "status", "VmRSS") / 1024


def heap_mib(pid: int) -> float:
    """Return the resident memory that no file backs."""
    return _field(pid, "status", "RssAnon") / 1024


def peak_mib(pid: int) -> float:
    """Return the highest resident memory since the start or since `forget_peak`."""
    return _field(pid, "status", "VmHWM") / 1024


def forget_peak(pid: int) -> None:
    """Reset the peak resident memory that `peak_mib` reports."""
    Path(f"/proc/{pid}/clear_refs").write_text("5")


def written_bytes(pid: int) -> int:
    """Return the size of the cached pages that a process has dirtied.

    Linux counts a large folio in full, although it writes only the changed blocks to the disk.
    """
    return _field(pid, "io", "write_bytes")


def device_written_bytes(directory: Path) -> int:
    """Return the bytes that all processes have written to the block device of `directory`, or 0 if it has none."""
    device = directory.stat().st_dev
    statistics = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(statistics.read_text().split()[6]) * 512 if statistics.exists() else 0


def disk_mib(directory: Path, without: str = "") -> float:
    """Return the disk space that is allocated to the files under `directory`, skipping directories named `without`."""
    blocks = 0
    for parent, directories, files in os.walk(directory):
        directories[:] = [name for name in directories if name != without]
        for name in files:
            with contextlib.suppress(FileNotFoundError):  # The server deletes files meanwhile.
                blocks += Path(parent, name).stat().st_blocks
    return blocks * 512 / 2**20


def _field(pid: int, file: str, name: str) -> int:
    for line in Path(f"/proc/{pid}/{file}").read_text().splitlines():
        if line.startswith(f"{name}:"):
            return int(line.split()[1])
    raise ValueError(f"no {name} for process {pid}")
