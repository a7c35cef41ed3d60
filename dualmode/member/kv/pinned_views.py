"""Views of the store that are pinned by the first page of a paginated list and serve its later pages.

Later pages request the first page's revision, which a view can read at the same cost however much has been written
since. A view is nearly free until RocksDB flushes or compacts; after that it holds old data in memory and on disk. So
there are only a few, and unused ones are closed.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, Protocol

import trio

from dualmode.member.kv.segment import RESPONSE_READ_BYTES
from dualmode.runtime.waking import next_multiple
from dualmode.storage.mvcc import large_records
from dualmode.storage.mvcc.head_cache import head_rows
from dualmode.storage.mvcc.interval import FROM_KEY
from dualmode.storage.view import View

#: Each view can keep a memtable alive.
MAX_PINNED_VIEWS: Final = 4
#: A view is closed if no page has been read from it for this long.
PINNED_VIEW_SECONDS: Final = 10.0
#: A request with a smaller limit is taken to be a lookup, not the start of a list.
PAGE_KEYS: Final = 100


class ViewSource(Protocol):
    """The part of the store that `PinnedViews` uses."""

    revision: int

    def view_at(self, revision: int) -> View: ...


class PinnedViews:
    """The pinned views of one store. They may only be used between apply batches."""

    def __init__(
        self,
        store: ViewSource,
        clock: Callable[[], float] = time.monotonic,
        least_keys: int = PAGE_KEYS,
        most_bytes: int = RESPONSE_READ_BYTES,
    ) -> None:
        self._store = store
        self._clock = clock
        self._least_keys = least_keys
        self._most_bytes = most_bytes
        #: Views by revision, least recently used first, and when each was last used.
        self._views: dict[int, View] = {}
        self._used_at: dict[int, float] = {}

    def begin(self, limit: int) -> None:
        """Pin the current revision, after a first page with this `limit` has been read and more keys remain."""
        revision = self._store.revision
        if limit < self._least_keys or revision in self._views:
            return
        if len(self._views) == MAX_PINNED_VIEWS:
            self._release(next(iter(self._views)))
        self._views[revision], self._used_at[revision] = self._store.view_at(0), self._clock()

    def read(self, low: bytes, high: bytes | None, limit: int, revision: int) -> list[bytes] | None:
        """Return the first `limit` KeyValues in [low, high) at `revision`.

        Returns None if that revision is not pinned or the records are too large to read in one step.
        """
        view = self._views.pop(revision, None)
        if view is None:
            return None
        self._views[revision], self._used_at[revision] = view, self._clock()
        rows = view.rows(*head_rows(low, FROM_KEY if high is None else high), limit, self._most_bytes)
        found, is_full = large_records.records_within(view, [head for _, head in rows], self._most_bytes)
        return None if is_full else found

    async def run(self) -> None:
        """Close unused views periodically, and all views when cancelled."""
        try:
            while True:
                await trio.sleep_until(next_multiple(PINNED_VIEW_SECONDS / 2))
                too_old = self._clock() - PINNED_VIEW_SECONDS
                for revision in [revision for revision, used_at in self._used_at.items() if used_at < too_old]:
                    self._release(revision)
        finally:
            self.close()

    def close(self) -> None:
        """Close all views."""
        for revision in list(self._views):
            self._release(revision)

    def _release(self, revision: int) -> None:
        self._views.pop(revision).close()
        del self._used_at[revision]
