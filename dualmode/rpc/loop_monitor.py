"""Does: measures how long each turn of the loop takes, and names what has made one long: everybody waits for it.

A turn is all that the loop does between two looks at its sockets. Who does what may be long tells `note` how long it
took, so that the log can name the request; nobody else pays for a clock but the loop itself, twice a turn.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

import trio

from dualmode.runtime import log

#: A turn that is named in the log: as long as etcd's time between two heartbeats.
LOGGED_TURN_SECONDS: Final = 0.1
#: One line in this time tells of the longest; all of them would be a line for each request that is too large.
LOGGED_EVERY_SECONDS: Final = 10.0
#: The metric is of the last one to two of these: a scrape a minute misses none, and what is long gone does not stay.
LONGEST_OF_SECONDS: Final = 60.0

#: From so much on a request may be what makes a turn long, and is timed.
LARGE_REQUEST_BYTES: Final = 64 * 1024

_log = log.get("loop")


class LoopMonitor(trio.abc.Instrument):
    """Of the loop that it is added to (`trio.lowlevel.add_instrument`), from `begin` on: nobody waits before."""

    def __init__(self, clock: Callable[[], float] = time.perf_counter) -> None:
        self._clock = clock
        self._has_begun = False
        self._began = clock()
        #: The longest turn of this period, and of the one before.
        self._longest = 0.0
        self._longest_before = 0.0
        self._period_ends = self._began + LONGEST_OF_SECONDS
        #: The longest piece of work of this turn: how long, and what.
        self._work_seconds = 0.0
        self._work: dict[str, object] = {}
        self._logged_at = -LOGGED_EVERY_SECONDS

    def begin(self) -> None:
        """There are clients from here on."""
        self._has_begun = True

    def longest_seconds(self) -> float:
        """Of the last minute or two."""
        self._look_at_period(self._clock())
        return max(self._longest, self._longest_before)

    def note(self, took_seconds: float, **work: object) -> None:
        """A piece of work in this turn has taken so long."""
        if took_seconds > self._work_seconds:
            self._work_seconds, self._work = took_seconds, work

    def note_request(self, began: float, method: str, size_bytes: int, address: str) -> None:
        """The same for a request with a long body. `began` is `time.perf_counter()` before it was looked at."""
        self.note(self._clock() - began, method=method, size_bytes=size_bytes, client=address)

    def after_io_wait(self, timeout: float) -> None:
        """A turn begins."""
        self._began = self._clock()

    def before_io_wait(self, timeout: float) -> None:
        """It has ended."""
        now = self._clock()
        took = now - self._began
        if not self._has_begun:
            return
        if took > self._longest or now > self._period_ends:
            self._look_at_period(now)
            self._longest = max(took, self._longest)
        if took > LOGGED_TURN_SECONDS and now - self._logged_at > LOGGED_EVERY_SECONDS:
            self._logged_at = now
            _log.warning(
                "the event loop was blocked; a request was very large or this machine is overloaded",
                took=f"{took * 1000:.0f}ms",
                **self._work,
            )
        if self._work_seconds:
            self._work_seconds, self._work = 0.0, {}

    def _look_at_period(self, now: float) -> None:
        if now > self._period_ends:
            is_last = now - self._period_ends < LONGEST_OF_SECONDS
            self._longest_before, self._longest = self._longest if is_last else 0.0, 0.0
            self._period_ends = now + LONGEST_OF_SECONDS


#: Of this process' loop: whoever serves on it adds it once.
LOOP_MONITOR: Final = LoopMonitor()
