"""Prefetching on a simulated disk: the store turns cold and warm at random, and threads are slow or fail."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import ExitStack
from typing import Final
from unittest.mock import patch

import trio

from dualmode.errors import StorageError
from dualmode.storage.mvcc.store import Store
from tests.campaigns.sim.disk import Disk
from tests.campaigns.sim.rows import Engine

#: The modules that decide which records are stored by reference.
_WRITERS: Final = ("mvcc.store", "mvcc.large_records", "bbolt.record_tables")
_FAILURES: Final = 0.05
_COLD_SHARE: Final = 0.75


def with_large_records_from(size_bytes: int) -> ExitStack:
    """Store records of at least this size by reference during the block, so that small values are prefetched too."""
    stack = ExitStack()
    for module in _WRITERS:
        stack.enter_context(patch(f"dualmode.storage.{module}.LARGE_RECORD_BYTES", size_bytes))
    return stack


class SimulatedPrefetches:
    """The threads and the switch of one member process. A read takes `read_seconds` on average."""

    def __init__(self, disk: Disk, store: Store, rng: random.Random, read_seconds: float) -> None:
        self._disk = disk
        self._store = store
        self._rng = rng
        self._read_seconds = read_seconds
        self._held_until = 0.0
        #: When the last of the reads that an injected fault has delayed is reported.
        self.delayed_until = 0.0

    def hold(self, seconds: float) -> None:
        """Make the store cold, and let no new prefetch end, for `seconds`."""
        self._held_until = trio.current_time() + seconds
        self._store.backend.cold_reads.is_cold = True

    async def switch(self) -> None:
        """Turn prefetching on and off until cancelled."""
        while True:
            cold = self._store.backend.cold_reads
            if self._rng.random() < _COLD_SHARE or trio.current_time() < self._held_until:
                cold.is_cold = True
            else:
                cold.measure_again()
            await trio.sleep(self._rng.choice((0.01, 0.2, 1.0)))

    def start(self, work: Callable[[], None], on_done: Callable[[], None]) -> None:
        """See `StartThread`. The store can change before the read, and between the read and its report."""
        clock = trio.lowlevel.current_clock()
        read_at = clock.current_time() + self._delay_seconds()
        if self._rng.random() >= _FAILURES:
            clock.at(read_at, lambda: self.read_in_thread(work))
        released_at = max(self._held_until, self._disk.stalled_until)
        done_at = max(read_at, released_at) + self._delay_seconds()
        if self._disk.slowness > 1 or released_at > read_at:
            self.delayed_until = max(self.delayed_until, done_at)
        clock.at(done_at, on_done)

    def read_in_thread(self, work: Callable[[], None]) -> None:
        """Run a job, whose reads sometimes fail."""
        if self._rng.random() >= _FAILURES:
            work()
            return
        with patch.object(Engine, "get_many", side_effect=StorageError("cannot read the store: Too many open files")):
            work()

    def _delay_seconds(self) -> float:
        return self._rng.expovariate(2 / self._read_seconds) * self._disk.slowness
