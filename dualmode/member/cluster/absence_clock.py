"""The clock by which a member measures how long another has been absent.

A process that is paused, as by a suspended machine or a frozen container, observes nothing. That time is no evidence
against its peers, so this clock leaves it out.
"""

from __future__ import annotations

from typing import Final

import trio

from dualmode.runtime.waking import next_multiple

_READING_SECONDS: Final = 1.0
#: At most this much of the time between two readings counts as observed. The margin is for a busy event loop.
LONGEST_GAP_SECONDS: Final = 1.25


class AbsenceClock:
    """trio's clock without the pauses of this process. It keeps pace only while `run` is running."""

    def __init__(self) -> None:
        self._read_at: float | None = None
        self._paused_seconds = 0.0

    def now(self) -> float:
        """Return the observed time in seconds, from an arbitrary origin."""
        return self._read() - self._paused_seconds

    def trio_time_of(self, observed_time: float) -> float:
        """Return the trio time at which `now` reaches `observed_time`, unless the process is paused again."""
        self._read()
        return observed_time + self._paused_seconds

    async def run(self) -> None:
        """Note regularly that this process is running, until cancelled."""
        while True:
            self._read()
            await trio.sleep_until(next_multiple(_READING_SECONDS))

    def _read(self) -> float:
        now = trio.current_time()
        if self._read_at is not None:
            self._paused_seconds += max(now - self._read_at - LONGEST_GAP_SECONDS, 0.0)
        self._read_at = now
        return now
