"""The states of a connection, and the timers that end them. This module does no I/O.

    state     the connection                                     its timer                   when that expires
    OPENING   performs its handshake (`handshake.py`)            the handshake timeout       it is aborted
    OPEN      serves calls                                       the maximum age, if any     it is RETIRING
    RETIRING  finishes its calls, and asks the client to leave   the grace period, if any    it is aborted
    ENDING    sends its last output, and discards its input      the linger time             it is aborted
    CLOSED    has no socket

ENDING and CLOSED can follow any earlier state. The linger time starts again for as long as the client keeps reading.
"""

from __future__ import annotations

import math
import random
from enum import Enum
from typing import Final

from dualmode.edge.options import ServerOptions

#: Spreads the reconnects of clients that connected together.
_MAX_AGE_JITTER: Final = (0.9, 1.1)


class LifetimeState(Enum):
    """The states in the table above."""

    OPENING = 0
    OPEN = 1
    RETIRING = 2
    ENDING = 3
    CLOSED = 4


class Lifetime:
    """The state of one connection, and the time at which it expires."""

    __slots__ = ("_expires_at", "_options", "_retires_at", "_unsent_bytes", "is_ending", "state")

    def __init__(self, options: ServerOptions, now: float) -> None:
        self._options = options
        self.state = LifetimeState.OPENING
        #: Whether the state is ENDING or CLOSED. Every read checks this, so it is not computed.
        self.is_ending = False
        self._expires_at = now + options.handshake_timeout_seconds
        self._retires_at = math.inf
        if options.max_age_seconds:
            self._retires_at = now + options.max_age_seconds * random.uniform(*_MAX_AGE_JITTER)  # noqa: S311
        #: The output that was left when the linger time last started.
        self._unsent_bytes = 0

    @property
    def is_serving(self) -> bool:
        """Whether the state is OPEN or RETIRING."""
        return self.state is LifetimeState.OPEN or self.state is LifetimeState.RETIRING

    @property
    def has_short_timer(self) -> bool:
        """Whether the handshake timeout or the linger time is running."""
        return not self.is_serving and self._expires_at != math.inf

    def suspend_timeout(self, now: float) -> float:
        """Stop the handshake timeout while the server makes the client wait. Return the seconds that remain."""
        remaining_seconds, self._expires_at = self._expires_at - now, math.inf
        return remaining_seconds

    def resume_timeout(self, now: float, remaining_seconds: float) -> None:
        """Continue the handshake timeout with the result of `suspend_timeout`."""
        self._expires_at = now + remaining_seconds

    def open(self) -> None:
        """Enter OPEN."""
        self.state, self._expires_at = LifetimeState.OPEN, self._retires_at

    def end(self, now: float, unsent_bytes: int) -> None:
        """Enter ENDING, or start its linger time again."""
        self.state, self.is_ending = LifetimeState.ENDING, True
        self._expires_at, self._unsent_bytes = now + self._options.linger_seconds, unsent_bytes

    def close(self) -> None:
        """Enter CLOSED."""
        self.state, self.is_ending, self._expires_at = LifetimeState.CLOSED, True, math.inf

    def expire(self, now: float, unsent_bytes: int) -> LifetimeState | None:
        """Check the timer. Return RETIRING if that has just begun, CLOSED if the owner must abort, and else None."""
        if now < self._expires_at:
            return None
        if self.state is LifetimeState.OPEN:
            self.state, self._expires_at = (
                LifetimeState.RETIRING,
                now + (self._options.max_age_grace_seconds or math.inf),
            )
            return LifetimeState.RETIRING
        if self.state is LifetimeState.ENDING and unsent_bytes < self._unsent_bytes:
            self.end(now, unsent_bytes)
            return None
        return LifetimeState.CLOSED
