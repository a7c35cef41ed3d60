"""Decides: which refused connections get a line in the log, so that a scanner or a lost fleet does not fill it."""

from __future__ import annotations

from collections import Counter
from typing import Final

#: Lines about refused TLS connections, and in what time: enough to see who and why, too few to fill a disk.
TOLD_REFUSALS: Final = 10
#: Of these, lines with one reason: a client that tries again and again must not hide the others.
TOLD_REFUSALS_OF_A_REASON: Final = 3
TOLD_REFUSALS_SECONDS: Final = 60.0


class LogLimiter:
    """Of one kind of listener: some lines a period, and how many were left out before each."""

    def __init__(self, lines: int = TOLD_REFUSALS, period_seconds: float = TOLD_REFUSALS_SECONDS) -> None:
        self._lines = lines
        self._period_seconds = period_seconds
        self._began_at = float("-inf")
        #: Of this period, by reason.
        self._told: Counter[str] = Counter()
        self._untold = 0

    def take(self, now: float, reason: str) -> int | None:
        """For one refusal at `now`: how many had no line since the last one that had; None when this has none."""
        if now - self._began_at >= self._period_seconds:
            self._began_at = now
            self._told.clear()
        if self._told.total() >= self._lines or self._told[reason] >= TOLD_REFUSALS_OF_A_REASON:
            self._untold += 1
            return None
        self._told[reason] += 1
        untold, self._untold = self._untold, 0
        return untold
