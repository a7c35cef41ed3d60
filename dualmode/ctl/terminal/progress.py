"""Progress messages on standard error, which keep standard output free for results."""

from __future__ import annotations

import sys
import time
from typing import Final

#: Minimum interval between progress lines.
PROGRESS_SECONDS: Final = 2.0


def print_status(text: str) -> None:
    """Print one line to standard error."""
    print(text, file=sys.stderr, flush=True)


class ProgressPrinter:
    """A progress callback that prints at most one line per interval."""

    def __init__(self, interval_seconds: float = PROGRESS_SECONDS) -> None:
        self._interval_seconds = interval_seconds
        self._printed_at = time.monotonic()

    def __call__(self, stage: str, count: int | str | None, /) -> None:
        """Report that the step `stage` has processed `count` items, or an amount such as "3.1 MB".

        A count of None marks its start and prints nothing.
        """
        now = time.monotonic()
        if count is not None and now - self._printed_at >= self._interval_seconds:
            self._printed_at = now
            print_status(f"{stage}: {count}")
