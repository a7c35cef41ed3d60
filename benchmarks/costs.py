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
    """Return the CPU time of this process and its finished children, which include h2load."""
    return sum(os.times()[:4])


def resident_mib(pid: int) -> float:
    return _status_mib(pid, "VmRSS")


def _status_mib(pid: int, name: str) -> float:
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith(f"{name}:"):
            return int(line.split()[1]) / 1024
    raise ValueError(f"no {name} for process {pid}")


def forget_peak(pid: int) -> None:
    """Reset the peak resident memory that `peak_mib` reports."""
    Path(f"/proc/{pid}/clear_refs").write_text("5")


def peak_mib(pid: int) -> float:
    return _status_mib(pid, "VmHWM")
