"""Decides: which refused connections get a line in the log, so that a scanner or a lost fleet does not fill it."""

from __future__ import annotations

from collections import Counter
from typing import Final

#: Lines about refused TLS connections, and in what time: enough to see who and why, too few to fill a disk.
LINES_PER_PERIOD: Final = 10
#: Of these, lines with one reason: a client that tries again and again must not hide the others.
LINES_PER_REASON: Final = 3
PERIOD_SECONDS: Final = 60.0


class LogLimiter:
    """Of one kind of listener: some lines a period, and how many were left out before each."""

    def __init__(self, lines: int = LINES_PER_PERIOD, period_seconds: float = PERIOD_SECONDS) -> None:
        self._lines = lines
        self._period_seconds = period_seconds
        self._began_at = float("-inf")
        #: Of this period, by reason.
        self._logged: Counter[str] = Counter()
        self._suppressed = 0

    def take(self, now: float, reason: str) -> int | None:
        """For one refusal at `now`: how many had no line since the last one that had; None when this has none."""
        if now - self._began_at >= self._period_seconds:
            self._began_at = now
            self._logged.clear()
        if self._logged.total() >= self._lines or self._logged[reason] >= LINES_PER_REASON:
            self._suppressed += 1
            return None
        self._logged[reason] += 1
        suppressed, self._suppressed = self._suppressed, 0
        return suppressed
