"""The check that a cluster still has the writes that it acknowledged.

Every write creates a unique key, so a lost write is a missing key. Restoring a backup or recovering from quorum loss
starts a new history and may lose the latest writes, but all writes up to some revision must remain.
"""

from __future__ import annotations

import threading
from collections.abc import Collection


class LostWriteError(Exception):
    """An acknowledged write is missing."""


class Ledger:
    """A thread-safe record of acknowledged writes."""

    def __init__(self) -> None:
        self._revisions: dict[str, int] = {}
        self._lock = threading.Lock()
        #: The number of writes that were legitimately lost when a new history began.
        self.lost = 0

    def __len__(self) -> int:
        return len(self._revisions)

    def acknowledged(self, key: str, revision: int) -> None:
        with self._lock:
            self._revisions[key] = revision

    def written(self) -> dict[str, int]:
        """Return the revision of every key that later reads must find."""
        with self._lock:
            return dict(self._revisions)

    def check(self, before: dict[str, int], present: Collection[str]) -> None:
        """Raise LostWriteError unless `present` has all keys of `before`, an earlier result of `written`."""
        missing = sorted(before.keys() - set(present), key=before.__getitem__)
        if missing:
            named = ", ".join(f"{key} (revision {before[key]})" for key in missing[:5])
            raise LostWriteError(f"{len(missing)} of {len(before)} acknowledged writes are missing: {named}")

    def check_end_of_history(self, before: dict[str, int], present: Collection[str], kept_revision: int = 0) -> int:
        """Check the keys `present` in a new history against those written `before` the old one ended.

        All writes up to some revision, at least `kept_revision`, must be present. Later ones are removed from the
        ledger, and their number is returned.
        """
        missing = before.keys() - set(present)
        kept_revision = max(kept_revision, max((before[key] for key in before.keys() - missing), default=0))
        self.check({key: revision for key, revision in before.items() if revision <= kept_revision}, present)
        with self._lock:
            for key in missing:
                del self._revisions[key]
        self.lost += len(missing)
        return len(missing)
