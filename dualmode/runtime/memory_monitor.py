"""The periodic comparison of a server with the memory that it really has and uses."""

from __future__ import annotations

import gc
import io
import math
import mmap
import time
from collections.abc import Callable
from typing import Final

from dualmode.runtime import conditions, log
from dualmode.runtime.conditions import Problem
from dualmode.runtime.memory_budget import MemoryBudget

#: The smallest limits that docs/limits.md supports.
MIN_MEMBER_BYTES: Final = 256 * 1024 * 1024
MIN_PROXY_BYTES: Final = 128 * 1024 * 1024
#: How often the limit is read again.
LIMIT_SECONDS: Final = 2.0
#: The growth of resident memory that starts a collection, if no limit suggests less.
_GROWTH_BYTES: Final = 64 * 1024 * 1024
#: A collection is followed by a pause of this many times its CPU time, which bounds their cost at 2%.
_PAUSE_FACTOR: Final = 50

_log = log.get("memory")


def resident_bytes() -> int:
    """Return the resident memory of this process that no file backs, or 0 if the system does not report it."""
    try:
        with io.FileIO("/proc/self/statm") as file:  # Buffering would double the system calls of each tick.
            _, resident, shared, *_ = file.read(mmap.PAGESIZE).split()
    except (OSError, ValueError):
        return 0
    return (int(resident) - int(shared)) * mmap.PAGESIZE


class LimitFollower:
    """Resizes a budget when its memory limit changes, or the socket buffers that count toward it.

    `read` returns both in bytes. A limit below `least_bytes` is logged, and reported as a condition.
    """

    def __init__(self, budget: MemoryBudget, read: Callable[[], tuple[int, int]], least_bytes: int) -> None:
        self._budget = budget
        self._read = read
        self._least_bytes = least_bytes
        self._subscribers: list[Callable[[int], None]] = []
        self._due_at = -math.inf
        self._warn_if_low()

    def subscribe(self, on_limit: Callable[[int], None]) -> None:
        """Call `on_limit` with the current limit in bytes, and with each new one."""
        self._subscribers.append(on_limit)
        on_limit(self._budget.limit_bytes)

    def tick(self, now: float) -> None:
        """Read the limit if that is due, and apply it."""
        if now < self._due_at:
            return
        self._due_at = now + LIMIT_SECONDS
        try:
            limit_bytes, socket_bytes = self._read()
        except OSError:  # The last known limit stays until it can be read again.
            return
        before_bytes = self._budget.limit_bytes
        self._budget.resize(limit_bytes, socket_bytes)
        if limit_bytes != before_bytes:
            _log.info("the memory limit has changed", limit_bytes=limit_bytes, previous_bytes=before_bytes)
            for subscriber in self._subscribers:
                subscriber(limit_bytes)
            self._warn_if_low()
        if 0 < limit_bytes < self._least_bytes:
            evidence = f"the memory limit is {limit_bytes >> 20} MiB, so load may get this process killed"
            conditions.hold(Problem.MEMORY_LIMIT, evidence, f"Raise it to at least {self._least_bytes >> 20} MiB.")
        else:
            conditions.release(Problem.MEMORY_LIMIT)

    def _warn_if_low(self) -> None:
        if 0 < self._budget.limit_bytes < self._least_bytes:
            _log.warning(
                "the memory limit is below the supported minimum, so load may get this process killed",
                limit_bytes=self._budget.limit_bytes,
                minimum_bytes=self._least_bytes,
                remedy="raise the limit; see `dualmode help limits`",
            )


class GrowthCollector:
    """Runs the garbage collector when resident memory has grown.

    The collector counts objects, not bytes, so a few cycles with large buffers would never start it. Calls are meant to
    form no such cycles. This limits the damage of one that does.
    """

    def __init__(self, budget: MemoryBudget, read: Callable[[], int] = resident_bytes) -> None:
        self._budget = budget
        self._read = read
        #: The lowest reading since the last collection.
        self._lowest_bytes = read()
        self._allowed_at = -math.inf

    def tick(self, now: float) -> None:
        """Collect if memory has grown enough, unless the program has disabled the collector."""
        if now < self._allowed_at or not gc.isenabled():
            return
        size_bytes = self._read()
        self._lowest_bytes = min(self._lowest_bytes, size_bytes)
        if size_bytes - self._lowest_bytes >= min(self._budget.limit_bytes // 8 or _GROWTH_BYTES, _GROWTH_BYTES):
            began = time.thread_time()
            gc.collect()
            self._allowed_at = now + _PAUSE_FACTOR * (time.thread_time() - began)
            self._lowest_bytes = self._read()
