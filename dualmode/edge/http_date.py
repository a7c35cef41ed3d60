"""The value of the HTTP `Date` header, formatted once per second."""

from __future__ import annotations

import time
from typing import Final

_DAYS: Final = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_MONTHS: Final = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")


def http_date(second: int) -> str:
    """Format a time like `Sun, 06 Nov 1994 08:49:37 GMT`, without importing the large `email` package."""
    year, month, day, hour, minute, rest, weekday, *_ = time.gmtime(second)
    return f"{_DAYS[weekday]}, {day:02} {_MONTHS[month - 1]} {year:04} {hour:02}:{minute:02}:{rest:02} GMT"


class HttpClock:
    """A callable that returns the current value of `Date` (RFC 9110 section 6.6.1)."""

    __slots__ = ("_now", "_second", "_text")

    def __init__(self) -> None:
        self._now = time.time
        self._second = -1
        self._text = b""

    def __call__(self) -> bytes:
        second = int(self._now())
        if second != self._second:
            self._second, self._text = second, http_date(second).encode()
        return self._text
