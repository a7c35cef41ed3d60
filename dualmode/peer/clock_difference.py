"""Estimation of a peer's clock offset from its response to a probe."""

from __future__ import annotations

import json
from datetime import datetime
from typing import Final

#: etcd's threshold for a warning. Clocks that NTP synchronises differ by milliseconds.
CLOCK_DIFFERENCE_SECONDS: Final = 1.0


def clock_difference(response: bytes, requested_at: float, responded_at: float) -> float:
    """Return how many seconds the peer's clock is ahead (negative if behind), or 0 if it is within tolerance.

    The two times are this member's Unix times before and after the probe.
    """
    try:
        theirs = datetime.fromisoformat(json.loads(response)["Now"]).timestamp()
    except (ValueError, KeyError, TypeError, RecursionError, OverflowError):
        return 0.0
    difference = theirs - (requested_at + responded_at) / 2
    return difference if abs(difference) > CLOCK_DIFFERENCE_SECONDS + (responded_at - requested_at) / 2 else 0.0
