"""The CPU time and memory of a process, read from Linux."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Final

#: The clock ID bits that select a whole process's scheduler time, as `clock_getcpuclockid` sets them on Linux.
_PROCESS_CPU_CLOCK: Final = 2


def cpu_seconds(pid: int) -> float:
    """Return the user and system time of all threads of a process, including those that have exited."""
    return time.clock_gettime(~pid << 3 | _PROCESS_CPU_CLOCK)


def loader_cpu_seconds() -> float:
    """Of this process and of its children that have ended: the load comes from here or from h2load."""
    return sum(os.times()[:4])


def resident_mib(pid: int) -> float:
    return _status_mib(pid, "VmRSS")


def _status_mib(pid: int, name: str) -> float:
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith(f"{name}:"):
            return int(line.split()[1]) / 1024
    raise ValueError(f"no {name} for process {pid}")


def forget_peak(pid: int) -> None:
    """From here on `peak_mib` is the most that was resident since now."""
    Path(f"/proc/{pid}/clear_refs").write_text("5")


def peak_mib(pid: int) -> float:
    return _status_mib(pid, "VmHWM")
