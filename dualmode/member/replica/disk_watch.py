"""A watchdog that logs when the disk stops responding and when it recovers.

It runs in its own thread, because the event loop itself may be blocked on the disk. The other members would then only
see a silent peer.

If an inline sync (`disk_sync.py`) hangs, the member responds to nothing, not even to serializable reads, keep-alives or
health checks. Its connections stay open, so its clients leave only through their own timeouts or keepalive pings.

If a sync in the thread hangs, the member soon reports that it has no leader, unless it is the only voter. Proxies then
leave it, although the TCP gateway does not. A follower still forwards keep-alives to the leader that it last knew.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final

from dualmode.runtime import log

#: A busy disk occasionally takes a second. After this long, clients time out and another leader has been elected.
DISK_TIMEOUT_SECONDS: Final = 5.0
_CHECKS_PER_TIMEOUT: Final = 5

_log = log.get("disk")


class DiskWatch:
    """A thread that logs disk operations that take too long.

    `busy_since` returns the `time.perf_counter` at which the current operation began, or 0 if there is none.
    """

    def __init__(self, busy_since: Callable[[], float], timeout_seconds: float = DISK_TIMEOUT_SECONDS) -> None:
        self._busy_since = busy_since
        self._timeout_seconds = timeout_seconds
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="disk-watch", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop the thread and wait for it."""
        self._stopped.set()
        self._thread.join()

    def _watch(self) -> None:
        reported = 0.0
        while not self._stopped.wait(self._timeout_seconds / _CHECKS_PER_TIMEOUT):
            since = self._busy_since()
            if reported and since != reported:
                _log.warning("the disk is responding again")
                reported = 0.0
            if since and since != reported and time.perf_counter() - since > self._timeout_seconds:
                reported = since
                _log.error(
                    f"the disk has not responded for {self._timeout_seconds:g} s, so writes are blocked. "
                    "Check the disk and its other users, and replace this member if the disk has failed"
                )
