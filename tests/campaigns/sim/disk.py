"""A simulated disk: its latency, and the fate of its files when a member crashes.

The files are simulated (`files.py`), so a crash can precede any file operation, during start-up or under load. A crash
is either a power failure or a killed process. RocksDB runs without its own log, so its memtables are lost with the
process. Syncs take the time that the plan specifies.
"""

from __future__ import annotations

import errno
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import trio

from tests.campaigns.sim import system_calls
from tests.campaigns.sim.files import FileSystem
from tests.member.threadless_disk import OnDone, ThreadlessDiskSync


class Disk:
    """The disk of one machine. `directory` is the path of its files until the next crash."""

    def __init__(
        self, name: str, rng: random.Random, slow_syncs: float, sync_seconds: float, step_seconds: float = 0.0
    ) -> None:
        self._name = name
        self._rng = rng
        self._slow_syncs = slow_syncs
        self._sync_seconds = sync_seconds
        #: The duration of one step of incremental work on this machine.
        self.step_seconds = step_seconds
        self._generation = 0
        self.files = FileSystem(rng)
        system_calls.MACHINES[self._mount] = self.files
        #: The factor by which a fault slows the disk.
        self.slowness = 1.0
        self.stalled_until = self.least_sync_seconds = 0.0
        #: The time by which the waits that have begun are over.
        self.busy_until = 0.0

    @property
    def _mount(self) -> str:
        return f"{self._name}.{self._generation}"

    @property
    def directory(self) -> Path:
        """The data directory.

        It changes at each crash, so code of the crashed process can no longer reach the files.
        """
        return Path(system_calls.ROOT, self._mount, "data")

    @property
    def is_quick(self) -> bool:
        """Whether the next sync is done inline, in no simulated time."""
        is_degraded = self.slowness > 1 or self.least_sync_seconds > 0 or trio.current_time() < self.stalled_until
        return not is_degraded and self._rng.random() >= self._slow_syncs

    async def wait(self) -> None:
        """Sleep for half of a sync."""
        await self._sleep(self.least_sync_seconds / 2 + self._rng.expovariate(1 / self._sync_seconds) * self.slowness)
        if self.stalled_until > trio.current_time():
            await self._sleep(self.stalled_until - trio.current_time())

    async def _sleep(self, seconds: float) -> None:
        self.busy_until = max(self.busy_until, trio.current_time() + seconds)
        await trio.sleep(seconds)

    # --- Faults -------------------------------------------------------------------------------------------------

    def crash(self, is_power_cut: bool) -> None:
        """Replace the file system with what survives a crash, and cut off the running process from it."""
        former = self.files
        self.files = former.after_power_cut() if is_power_cut else former.after_kill()
        self.files.is_full, self.files.has_quota, self.files.ignores_syncs = (
            former.is_full,
            former.has_quota,
            former.ignores_syncs,
        )
        self.files.on_change = former.on_change
        former.is_gone, former.before_change = True, None
        del system_calls.MACHINES[self._mount]
        self._generation += 1
        system_calls.MACHINES[self._mount] = self.files

    def crash_after(self, changes: int, crash_now: Callable[[], None]) -> None:
        """Call `crash_now` instead of performing the file operation that follows the next `changes` ones."""
        remaining = changes

        def count_down() -> None:
            nonlocal remaining
            remaining -= 1
            if remaining < 0:
                crash_now()
                raise OSError(errno.EIO, "the machine is off")

        self.files.before_change = count_down


class SimulatedDiskSync(ThreadlessDiskSync):
    """A simulated `DiskSync`. `read` runs a function as the poller would run the callback of a socket."""

    def __init__(self, disk: Disk, read: Callable[[Callable[[], None]], None]) -> None:
        super().__init__()
        self._read = read
        self._disk = disk
        self._files = disk.files

    @property
    def is_quick(self) -> bool:
        return self._disk.is_quick

    def report(self, on_done: OnDone, failure: BaseException | None) -> None:
        if not self._files.is_gone:
            self._read(lambda: on_done(failure))

    async def perform(self, function: Callable[[], object], is_sync: bool) -> None:
        await self._disk.wait()
        function()
        await self._disk.wait()

    async def let_finish(self) -> None:
        """Let the time of one step of incremental work pass. The member calls this before each step."""
        if self._disk.step_seconds:
            await trio.sleep(self._disk.step_seconds)


def make_run_blocking(disk: Disk) -> Any:
    """Return a `RunBlocking` that runs the function inline, between two disk delays."""

    async def run_blocking(function: Callable[..., Any], /, *arguments: Any) -> Any:
        await disk.wait()
        files, outcome = disk.files, function(*arguments)
        try:
            await disk.wait()
        except trio.Cancelled:
            # A graceful shutdown still gets a thread's result, and is cancelled again at its next checkpoint.
            if files.is_gone:
                raise
        return outcome

    return run_blocking
