"""Does: tells in the log of limits that were met: whose, which one, and how often it was met without a line since."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from time import monotonic
from typing import Final

from dualmode.edge.log_limiter import LogLimiter
from dualmode.runtime import log

#: Of whom it is known how often they had no line. Who was refused longest ago goes first.
_MAX_CLIENTS: Final = 1000

_log = log.get("limits")


class RefusalLog:
    """Of one kind, with the text of its lines. `now` is the clock, in seconds."""

    def __init__(self, text: str, now: Callable[[], float] = monotonic) -> None:
        self._text = text
        self._now = now
        self._refusals = LogLimiter()
        self._suppressed: Counter[str] = Counter()

    def tell(self, option: str, **whose: str) -> None:
        """Somebody was refused because of this option's limit. `whose` it is stands in the line, if that is known."""
        name = " ".join(whose.values())
        if self._refusals.take(self._now(), name) is None:
            self._suppressed[name] = self._suppressed.pop(name, 0) + 1
            if len(self._suppressed) > _MAX_CLIENTS:
                del self._suppressed[next(iter(self._suppressed))]
            return
        _log.warning(self._text, **whose, limit=f"--{option}", untold=self._suppressed.pop(name, 0))
