"""Does: knows how many keys the store has, for the metrics: counted once, then told of each that comes and goes."""

from __future__ import annotations

import time
from typing import Final

import trio

from dualmode.member.state.kv.counts import CountedView, CountIncompleteError, Counts
from dualmode.rpc.calls import Turn
from dualmode.status.prometheus_text import Value

#: A page of metrics waits so long for the number of keys; what is left to count goes on with the next page.
KEY_COUNT_SECONDS: Final = 1.0

#: From the first key to the last.
_ALL = b"\0"


class KeyCount:
    """Of one store. Nobody waits long for it: what is not counted yet goes on at the next look."""

    def __init__(self, store: CountedView, counts: Counts) -> None:
        self._store = store
        self._counts = counts
        self._counting: CountIncompleteError | None = None
        #: The number less the growth that `counts` had seen then, and of which store.
        self._base: int | None = None
        self._of_store = -1

    async def look(self) -> None:
        """Counts, unless the number is known."""
        counts = self._counts
        if self._of_store != counts.stores:
            self._base = self._counting = None
            self._of_store = counts.stores
        if self._base is not None:
            return
        with trio.move_on_after(KEY_COUNT_SECONDS):
            if self._counting is not None:
                await finish_count(counts, self._counting, trio.lowlevel.checkpoint)
        try:
            total = counts.total(self._store, _ALL, _ALL, 0)
        except CountIncompleteError as long:
            self._counting = long
        else:
            self._base, self._counting = total - counts.growth, None

    def value(self) -> Value:
        """Nothing while it is not known."""
        if self._base is None or self._of_store != self._counts.stores:
            return {}
        return self._base + self._counts.growth


async def finish_count(counts: Counts, pending: CountIncompleteError, turn: Turn) -> None:
    """Returns when `counts` know the number. What a store has changed meanwhile may have to be counted again. `turn` is
    awaited between steps."""
    began = time.perf_counter()
    while not counts.advance(pending):
        if time.perf_counter() - began > counts.bounds.step_seconds:
            await turn()
            began = time.perf_counter()
