"""The schedule of a fixed-rate load, which does not depend on how fast the server responds."""

from __future__ import annotations


class Pace:
    """A schedule of `count` requests at `per_second`, beginning at the time `start`."""

    def __init__(self, per_second: float, count: int, start: float) -> None:
        self._per_second = per_second
        self._start = start
        self.count = count
        self.sent = 0

    def due(self, now: float) -> int:
        """Return how many requests are due, and count them as sent."""
        wanted = min(self.count, int((now - self._start) * self._per_second) + 1)
        due = max(wanted - self.sent, 0)
        self.sent += due
        return due

    def due_at(self, number: int) -> float:
        """Return the scheduled time of a request, numbered from 0."""
        return self._start + number / self._per_second

    def wait_seconds(self, now: float) -> float:
        """Return the seconds until the next request is due, or 1 if all have been sent."""
        if self.sent == self.count:
            return 1.0
        return max(self.due_at(self.sent) - now, 0.0)
