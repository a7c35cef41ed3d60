"""The caches that serve ranges: key counts, framed records, the undo log and pinned views."""

from __future__ import annotations

from typing import Final

from dualmode.member.kv.pinned_views import PinnedViews
from dualmode.member.kv.range_cache import RangeCache
from dualmode.member.kv.range_limit import NO_LIMIT, RangeLimit
from dualmode.member.kv.undo_log import UndoLog
from dualmode.member.state.kv.counts import Counts
from dualmode.storage.mvcc.changes import Commit, UnreadDeletion
from dualmode.storage.mvcc.store import Store

#: The size of the undo log: about 20,000 changes of 400 bytes.
UNDO_LOG_BYTES: Final = 12 * 1024 * 1024
#: The sizes of the range caches with and without values. The first holds about 100,000 keys of 256 bytes.
SEGMENTS_BYTES: Final = 32 * 1024 * 1024
KEYS_ONLY_SEGMENTS_BYTES: Final = 8 * 1024 * 1024


class ReadCaches:
    """All read caches of one store, which follow its changes from their creation on."""

    def __init__(self, store: Store, range_limit: RangeLimit = NO_LIMIT) -> None:
        self._store = store
        self.counts = Counts(store)
        self.past = UndoLog(store.revision, UNDO_LOG_BYTES)
        self.views = PinnedViews(store)
        self.records = RangeCache(store, self.past, self.views, False, SEGMENTS_BYTES, range_limit=range_limit)
        self.keys = RangeCache(store, self.past, self.views, True, KEYS_ONLY_SEGMENTS_BYTES, range_limit=range_limit)
        store.listeners.append(self)

    def scale(self, fraction: float) -> None:
        """Give the caches this fraction of their full size. They shrink as they are next used."""
        self.past.budget_bytes = int(UNDO_LOG_BYTES * fraction)
        self.records.budget_bytes = int(SEGMENTS_BYTES * fraction)
        self.keys.budget_bytes = int(KEYS_ONLY_SEGMENTS_BYTES * fraction)

    def on_change(self, commits: list[Commit] | None) -> None:
        """Update the caches after an apply batch. None means that the changes are unknown, and clears them."""
        self.counts.on_change(commits)
        if commits is None:
            self.past.forget(self._store.revision)
            self.views.close()
        else:
            # The undo log only serves to undo changes in cached segments.
            self.past.on_change(commits, is_idle=not (self.records.size_bytes or self.keys.size_bytes))
        self.records.on_change(commits)
        self.keys.on_change(commits)

    def on_staged(self, page: Commit) -> None:
        """Prepare the caches for a page of the staged revision."""
        self.counts.on_staged(page)
        if page.revision > self.past.start:
            if UnreadDeletion in set(map(type, page.changes)):
                self.past.forget(page.revision)
            else:
                # The undo log gets this change before it has taken effect. Undoing it then restores the value that the
                # key still has, which is harmless.
                self.past.on_change([page], is_idle=not (self.records.size_bytes or self.keys.size_bytes))
        self.records.on_staged(page)
        self.keys.on_staged(page)

    def on_published(self) -> None:
        """Make the staged pages take effect."""
        self.counts.on_published()
        self.records.on_published()
        self.keys.on_published()
