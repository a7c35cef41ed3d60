"""Read the whole store slowly and repeatedly, so that damage is found while the other members' copies are good.

Reading a row verifies the checksum of its block. Damage is recorded in the store's `FailureLatch`, which stops the
member.

Blocks that are in the operating system's cache are not read from the disk again.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from dualmode.errors import StorageError
from dualmode.runtime import conditions, log
from dualmode.runtime.conditions import Problem
from dualmode.storage.layout import RECORDS_FROM
from dualmode.storage.mvcc.store import Store

#: The limits of one step, which takes about a millisecond.
STEP_ROWS: Final = 512
STEP_BYTES: Final = 256 * 1024
#: The longest pause between two steps. It is short so that a member which restarts daily still completes its passes.
MAX_PAUSE_SECONDS: Final = 0.25
#: The shortest pause, which limits the scrub's share of the event loop.
MIN_PAUSE_SECONDS: Final = 0.005
#: The rows per record: the record itself, its history row and at most one head row.
_ROWS_PER_RECORD: Final = 3

_log = log.get("scrub")


class Scrubber:
    """The task that starts a pass over the store every `interval_seconds`."""

    def __init__(self, store: Store, interval_seconds: float, unix_seconds: Callable[[], float]) -> None:
        self._store = store
        self._interval_seconds = interval_seconds
        self._unix_seconds = unix_seconds
        #: The Unix time at which the last pass ended, or 0.
        self.completed_at = 0.0

    async def run(self) -> None:
        """Scrub the store until cancelled."""
        while True:
            next_at = trio.current_time() + self._interval_seconds
            try:
                await self._read(b"", RECORDS_FROM)
                await self._read(RECORDS_FROM, b"\xff")
            except StorageError as error:
                _log.error("the scrub could not read the store", error=str(error))
                remedy = "Check its disk, and replace the member while the others are healthy."
                conditions.hold(Problem.STORE_UNREADABLE, f"the scrub failed: {error}", remedy)
            else:
                conditions.release(Problem.STORE_UNREADABLE)
                self.completed_at = self._unix_seconds()
            await trio.sleep_until(next_at)

    async def _read(self, low: bytes, high: bytes) -> None:
        while True:
            await trio.sleep(self._pause_seconds())
            # Each step has its own view: an open one keeps old files alive, and a snapshot may replace the store.
            view = self._store.backend.view((low, high))
            try:
                rows = view.rows(low, high, STEP_ROWS, STEP_BYTES)
            finally:
                view.close()
            if not rows:
                return
            low = rows[-1][0] + b"\x00"

    def _pause_seconds(self) -> float:
        """Return a pause with which a pass takes at most about half of the interval. Values may be stored twice."""
        store = self._store
        steps = 1 + 2 * store.total_size / STEP_BYTES + _ROWS_PER_RECORD * store.state.record_count / STEP_ROWS
        return max(MIN_PAUSE_SECONDS, min(MAX_PAUSE_SECONDS, self._interval_seconds / 2 / steps))
