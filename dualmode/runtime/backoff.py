"""Exponential back-off between retries."""

from __future__ import annotations

from collections.abc import Callable


class Backoff:
    """Retry delays that start at `initial_seconds` and double up to `maximum_seconds`.

    `jitter` returns a number from 0 to 1, as `random.random` does. It scales each delay to between half and all of its
    nominal value, so that clients that failed together do not retry together. Without it the delays are exact.
    """

    def __init__(
        self, initial_seconds: float, maximum_seconds: float, jitter: Callable[[], float] | None = None
    ) -> None:
        self._initial_seconds = min(initial_seconds, maximum_seconds)
        self._maximum_seconds = maximum_seconds
        self._jitter = jitter
        self._nominal_seconds = self._initial_seconds

    def next_delay_seconds(self) -> float:
        """Return how long to wait before the next attempt, and lengthen the delay after that one."""
        nominal = self._nominal_seconds
        self._nominal_seconds = min(2 * nominal, self._maximum_seconds)
        return nominal if self._jitter is None else nominal * (1 + self._jitter()) / 2

    def reset(self) -> None:
        """Return to the initial delay after a successful attempt."""
        self._nominal_seconds = self._initial_seconds
