"""Rate-limited logging of requests that a limit has refused."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from time import monotonic
from typing import Final

from dualmode.runtime import log
from dualmode.runtime.log_limiter import LogLimiter

#: The maximum number of clients with a count of suppressed lines. The least recently refused is evicted first.
_MAX_CLIENTS: Final = 1000

_log = log.get("limits")


class RefusalLog:
    """Logs refusals of one kind with the message `text`. `now` returns the time in seconds."""

    def __init__(self, text: str, now: Callable[[], float] = monotonic) -> None:
        self._text = text
        self._now = now
        self._refusals = LogLimiter()
        self._suppressed: Counter[str] = Counter()

    def record(self, option: str, **whose: str) -> None:
        """Log that the limit `option` refused a request, unless too many lines were logged recently.

        `whose` holds the log fields that identify the client or prefix. The `untold` field counts its suppressed lines.
        """
        name = " ".join(whose.values())
        if self._refusals.take(self._now(), name) is None:
            self._suppressed[name] = self._suppressed.pop(name, 0) + 1
            if len(self._suppressed) > _MAX_CLIENTS:
                del self._suppressed[next(iter(self._suppressed))]
            return
        _log.warning(self._text, **whose, limit=f"--{option}", untold=self._suppressed.pop(name, 0))
