"""Does: keeps the store as it was when somebody began to read it page by page, for the pages that follow.

All of them are asked for at the revision of the first one. So they are read as that was, whatever others have written
since. A view costs next to nothing until RocksDB writes its memory into a file, or merges files: then it holds what was
there before, in memory and on the disk. So there are few of them, and none that nobody has asked for lately.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, Protocol

import trio

from dualmode.member.kv.segment import RESPONSE_READ_BYTES
from dualmode.storage.mvcc import large_records
from dualmode.storage.mvcc.head_cache import head_rows
from dualmode.storage.mvcc.interval import FROM_KEY
from dualmode.storage.view import View

#: Each may hold a memtable (24 MiB).
MAX_PINNED_VIEWS: Final = 4
#: Whoever reads pages asks for the next one within this time.
PINNED_VIEW_SECONDS: Final = 10.0
#: Who wants fewer keys looks something up, and does not go on.
PAGE_KEYS: Final = 100


class ViewSource(Protocol):
    """What is needed of the store."""

    revision: int

    def view_at(self, revision: int) -> View: ...


class PinnedViews:
    """Those of one store. Used between passes only."""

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
        #: By revision, the one that was used last behind all others; and when each was.
        self._views: dict[int, View] = {}
        self._used_at: dict[int, float] = {}

    def begin(self, limit: int) -> None:
        """Somebody has read the first keys of what is there now, and there are more."""
        revision = self._store.revision
        if limit < self._least_keys or revision in self._views:
            return
        if len(self._views) == MAX_PINNED_VIEWS:
            self._release(next(iter(self._views)))
        self._views[revision], self._used_at[revision] = self._store.view_at(0), self._clock()

    def read(self, low: bytes, high: bytes | None, limit: int, revision: int) -> list[bytes] | None:
        """The KeyValues of the first `limit` keys in [low, high) at `revision`; None where that is not known here, or
        too much at once."""
        view = self._views.pop(revision, None)
        if view is None:
            return None
        self._views[revision], self._used_at[revision] = view, self._clock()
        heads = view.rows(*head_rows(low, FROM_KEY if high is None else high), limit, self._most_bytes)
        found = large_records.some_records_of(view, [head for _, head in heads], self._most_bytes)
        return None if sum(map(len, found)) >= self._most_bytes else found

    async def run(self) -> None:
        """Closes those that nobody has asked for lately, and all when it is cancelled."""
        try:
            while True:
                await trio.sleep(PINNED_VIEW_SECONDS / 2)
                too_old = self._clock() - PINNED_VIEW_SECONDS
                for revision in [revision for revision, used_at in self._used_at.items() if used_at < too_old]:
                    self._release(revision)
        finally:
            self.close()

    def close(self) -> None:
        """Lets go of all."""
        for revision in list(self._views):
            self._release(revision)

    def _release(self, revision: int) -> None:
        self._views.pop(revision).close()
        del self._used_at[revision]
