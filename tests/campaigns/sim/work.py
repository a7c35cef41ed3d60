"""The bound on the work of one event-loop iteration, and the check that the loop does not spin.

No iteration may grow with the size of the data. A run with a large store shrinks the thresholds, so that correct code
touches a small part of the store at a time, and code that touches all of it exceeds the bound.
"""

from __future__ import annotations

import sys
import traceback
from collections.abc import Iterator
from typing import Any, Final

import trio

from tests.campaigns.sim import rows
from tests.campaigns.sim.loop import Clock
from tests.campaigns.sim.trace import Violation

#: The keys of a large store and the size of their values.
LARGE_STORE_KEYS: Final = 1200
LARGE_STORE_VALUE_BYTES: Final = 400
#: Less than one row and the whole value of each of those keys, but several times what the largest request needs.
_MAX_ROWS: Final = 1100
_MAX_BYTES: Final = 450_000
_MAX_ITERATIONS_WITHOUT_TIME: Final = 100_000
#: The simulation's functions that stand for a thread, run before the member serves, or check it.
_OUTSIDE_THE_LOOP: Final = frozenset(("run_blocking", "run_inline", "read_in_thread", "_open", "compare", "on_commits"))


class WorkMeter(trio.abc.Instrument):
    """Counts the rows and bytes that the stores read and write in each iteration, and fails the run at the bound."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._rows = self._bytes = self._iterations = 0
        self._time = 0.0

    def before_io_wait(self, timeout: float) -> None:
        """Start a new iteration."""
        self._rows = self._bytes = 0
        now = self._clock.current_time()
        self._iterations = self._iterations + 1 if now == self._time else 0
        self._time = now
        if self._iterations == _MAX_ITERATIONS_WITHOUT_TIME:
            self._clock.fail(Violation("the event loop spins without waiting for anything"))

    def charge(self, row_count: int, size_bytes: int) -> None:
        """Record an access to a store."""
        self._rows += row_count
        self._bytes += size_bytes
        if self._rows <= _MAX_ROWS and self._bytes <= _MAX_BYTES:
            return
        frames = [frame for frame, _ in traceback.walk_stack(sys._getframe())]
        if not any(one.f_code.co_name in _OUTSIDE_THE_LOOP and "tests" in one.f_code.co_filename for one in frames):
            path = [one.f_code.co_qualname for one in frames if one.f_globals["__name__"].startswith("dualmode")]
            touched = f"{self._rows} rows and {self._bytes} bytes"
            self._clock.fail(Violation(f"one iteration has touched {touched}, in {' > '.join(reversed(path))}"))
        self._rows = self._bytes = 0


class MeteredEngine(rows.Engine):
    """An engine that reports each access to `meter`."""

    meter: WorkMeter

    def get(self, key: bytes, is_reused: bool = True) -> bytes | None:
        value = super().get(key)
        self.meter.charge(1, len(value or b""))
        return value

    def new_batch(self) -> rows.Batch:
        return _MeteredBatch()

    def keys(self, low: bytes, high: bytes, limit: int, is_reused: bool) -> list[bytes]:
        keys = super().keys(low, high, limit, is_reused)
        self.meter.charge(len(keys), 0)
        return keys

    def rows_in(self, state: Any, low: bytes, high: bytes) -> Iterator[tuple[bytes, bytes]]:
        for key, value in super().rows_in(state, low, high):
            self.meter.charge(1, len(value))
            yield key, value


class _MeteredBatch(rows.Batch):
    """A batch whose rows count when they are added. A large revision is built in steps, but must be written at once."""

    def append(self, row: tuple[str, bytes, bytes]) -> None:
        MeteredEngine.meter.charge(1, len(row[2]))
        super().append(row)
