"""Incremental key counting, and the total number of keys for the metrics."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import Final

import trio

from dualmode.member.state.kv.counts import CountedView, CountIncompleteError, Counts
from dualmode.member.state.kv.ranges import ReadTooLargeError
from dualmode.rpc.calls import Turn
from dualmode.status.prometheus_text import Value

#: How long a metrics scrape waits for the key count. An unfinished count resumes at the next scrape.
KEY_COUNT_SECONDS: Final = 1.0

#: As both key and range_end, this selects all keys.
_ALL = b"\0"


class KeyCount:
    """The number of keys in a store, counted once and then kept current from creations and deletions."""

    def __init__(self, store: CountedView, counts: Counts) -> None:
        self._store = store
        self._counts = counts
        self._counting: CountIncompleteError | None = None
        #: The total minus `counts.growth`, and the value of `counts.stores` for which it is valid.
        self._base: int | None = None
        self._of_store = -1

    async def update(self) -> None:
        """Continue counting for a limited time, unless the total is already known."""
        counts = self._counts
        if self._of_store != counts.stores:
            self._base = self._counting = None
            self._of_store = counts.stores
        if self._base is not None:
            return
        with trio.move_on_after(KEY_COUNT_SECONDS), suppress(ReadTooLargeError):
            if self._counting is not None:
                await finish_count(counts, self._counting, trio.lowlevel.checkpoint)
        try:
            total = counts.total(self._store, _ALL, _ALL, 0)
        except CountIncompleteError as incomplete:
            self._counting = incomplete
        else:
            self._base, self._counting = total - counts.growth, None

    def value(self) -> Value:
        """Return the metric's value, or no samples while the count is incomplete."""
        if self._base is None or self._of_store != self._counts.stores:
            return {}
        return self._base + self._counts.growth


async def finish_count(counts: Counts, pending: CountIncompleteError, turn: Turn) -> None:
    """Finish an incomplete count, awaiting `turn` between steps.

    The caller then repeats its query. Keys written in the meantime may require another count. A count of an old
    revision cannot be resumed after a cancellation.

    Raises `ReadTooLargeError` if its progress is lost meanwhile. The caller must then count in a view of the store,
    because a series of large revisions would restart this count indefinitely.
    """
    began, setbacks = time.perf_counter(), counts.setbacks
    try:
        while not counts.advance(pending):
            if time.perf_counter() - began > counts.bounds.step_seconds:
                await turn()
                # Counted blocks have been discarded meanwhile, so a count of the current keys might never end. A count
                # of an old revision has its own view, and can continue.
                if counts.setbacks != setbacks and pending.past is None:
                    raise ReadTooLargeError
                began = time.perf_counter()
    finally:
        if pending.past is not None:
            pending.past.close()
