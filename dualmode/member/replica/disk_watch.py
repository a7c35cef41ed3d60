"""Does: says in the log that the disk does not answer, while that is so.

In a thread of its own, since the loop may be what waits for the disk: then nobody else could say anything, and the
other members only see one that is silent.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final

from dualmode.runtime import log

#: A busy disk takes a second now and then. Behind this clients are told of timeouts, and others have elected a leader.
DISK_PATIENCE_SECONDS: Final = 5.0
_LOOKS_PER_PATIENCE: Final = 5

_log = log.get("disk")


class DiskWatch:
    """`busy_since` gives when (time.perf_counter) the work began that the disk is at, 0 while it is at none."""

    def __init__(self, busy_since: Callable[[], float], patience_seconds: float = DISK_PATIENCE_SECONDS) -> None:
        self._busy_since = busy_since
        self._patience_seconds = patience_seconds
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._look, name="disk-watch", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Ends the thread."""
        self._is_over.set()
        self._thread.join()

    def _look(self) -> None:
        told = 0.0
        while not self._is_over.wait(self._patience_seconds / _LOOKS_PER_PATIENCE):
            since = self._busy_since()
            if told and since != told:
                _log.warning("the disk answers again")
                told = 0.0
            if since and since != told and time.perf_counter() - since > self._patience_seconds:
                told = since
                _log.error(
                    f"the disk has not answered for {self._patience_seconds:g} s: nothing is written until it does. "
                    "Look at the disk and at who else uses it; if it is lost, replace this member"
                )
