"""A rate limit for log lines, so that a port scanner, a misconfigured fleet or a repeated bug cannot fill the log."""

from __future__ import annotations

from collections import Counter
from typing import Final

#: The number of lines per period, which is enough to show who is refused and why.
LINES_PER_PERIOD: Final = 10
#: The number of those lines with the same reason, so that one client's retries cannot hide other clients.
LINES_PER_REASON: Final = 3
PERIOD_SECONDS: Final = 60.0


class LogLimiter:
    """A limiter that allows a few lines per period and counts the suppressed ones."""

    def __init__(self, lines: int = LINES_PER_PERIOD, period_seconds: float = PERIOD_SECONDS) -> None:
        self._lines = lines
        self._period_seconds = period_seconds
        self._began_at = float("-inf")
        #: The lines logged in this period, by reason.
        self._logged: Counter[str] = Counter()
        self._suppressed = 0

    def take(self, now: float, reason: str = "") -> int | None:
        """Return None to suppress a line, or else the number of lines suppressed since the last logged one."""
        if now - self._began_at >= self._period_seconds:
            self._began_at = now
            self._logged.clear()
        if self._logged.total() >= self._lines or self._logged[reason] >= LINES_PER_REASON:
            self._suppressed += 1
            return None
        self._logged[reason] += 1
        suppressed, self._suppressed = self._suppressed, 0
        return suppressed
