"""Measure the time and memory that a step takes."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from tests.campaigns.comparison.outcomes import Outcome, Usage
from tests.harness.costs import cpu_seconds, forget_peak, peak_mib, resident_mib

_SAMPLE_SECONDS: Final = 0.1
_SETTLE_SAMPLES: Final = 50


class IdleClock:
    """A clock that advances only while every thread of this PID namespace sleeps.

    Waiting for a processor or for the disk does not count, so a busy machine adds no idle time.
    """

    def __init__(self) -> None:
        self._samples = multiprocessing.get_context("fork").RawValue("q")

    def start(self) -> None:
        """Start the clock. This forks a process, so call it before any thread starts."""
        multiprocessing.get_context("fork").Process(target=self._sample, daemon=True).start()

    @property
    def seconds(self) -> float:
        """The idle time so far."""
        return self._samples.value * _SAMPLE_SECONDS

    async def settle(self) -> None:
        """Wait a few seconds at most for background work, such as closing connections, to finish."""
        before = self._samples.value
        for _ in range(_SETTLE_SAMPLES):
            if self._samples.value > before:
                return
            await asyncio.sleep(_SAMPLE_SECONDS)

    def _sample(self) -> None:
        while True:
            time.sleep(_SAMPLE_SECONDS)
            pids = (name for name in os.listdir("/proc") if name.isdigit() and int(name) != os.getpid())
            threads = (f"/proc/{pid}/task/{thread}/stat" for pid in pids for thread in os.listdir(f"/proc/{pid}/task"))
            with suppress(OSError):  # A thread has exited, so it was not asleep.
                self._samples.value += not any(map(_is_busy, threads))


def _is_busy(stat_path: str) -> bool:
    with open(stat_path, "rb", buffering=0) as file:
        return file.read(100).rpartition(b") ")[2][:1] in (b"R", b"D")


class Meter:
    """A measurement that starts when it is created. `pids` lists the processes of each role."""

    def __init__(self, pids: Mapping[str, Sequence[int]], idle_clock: IdleClock) -> None:
        self.pids, self._idle_clock = pids, idle_clock
        self._cpu_seconds = {role: sum(map(cpu_seconds, group)) for role, group in pids.items()}
        self._resident_mib = {pid: resident_mib(pid) for group in pids.values() for pid in group}
        for pid in self._resident_mib:
            forget_peak(pid)
        self._idle_seconds, self._began = idle_clock.seconds, time.monotonic()

    def read_time(self, outcome: Outcome) -> None:
        """Store the elapsed and the idle time."""
        outcome.seconds = time.monotonic() - self._began
        outcome.idle_seconds = self._idle_clock.seconds - self._idle_seconds

    def read_usage(self, outcome: Outcome) -> None:
        """Store the usage of each role. Its processes must still be running."""
        for role, group in self.pids.items():
            outcome.usage[role] = Usage(
                sum(map(cpu_seconds, group)) - self._cpu_seconds[role],
                max(map(peak_mib, group)),
                max(peak_mib(pid) - self._resident_mib[pid] for pid in group),
            )
