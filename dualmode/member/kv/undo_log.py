"""Decides: what keys were before their last changes: an older revision is the present with these undone.

Who lists many keys page by page reads them all at the revision of the first page, while others write. The store tells
of every change together with what was there before; the last of them are kept, in order. Nothing more is done for a
change until somebody reads the past: then they are sorted by keys.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Iterable
from operator import itemgetter
from typing import Final

from dualmode.storage.mvcc.changes import Commit

#: What CPython takes for a remembered change besides its bytes.
_CHANGE_OVERHEAD_BYTES: Final = 250
#: More new keys than this are sorted together, fewer are put into their places.
_SORTED_TOGETHER: Final = 64

_revision_of: Final = itemgetter(0)


class UndoLog:
    """The last changes of one store, `budget_bytes` of them. All behind the revision `start` are here."""

    def __init__(self, revision: int, budget_bytes: int) -> None:
        self.start = revision
        self._budget_bytes = budget_bytes
        self._size_bytes = 0
        #: (revision, key, its KeyValue before, empty when there was none), in order: those that are in `_by_key`, then
        #: those that are not yet.
        self._sorted: deque[tuple[int, bytes, bytes]] = deque()
        self._fresh: list[tuple[int, bytes, bytes]] = []
        #: (revision, the KeyValue before) of each key, and all its keys in order.
        self._by_key: dict[bytes, list[tuple[int, bytes]]] = {}
        self._keys: list[bytes] = []
        #: The revision of the last change of each. Who asks for the past looks at those of all cache, so they
        #: stand in one piece of memory.
        self._newest = array("q")

    def forget(self, revision: int) -> None:
        """Nothing is known of what was before this revision."""
        self.start = revision
        self._size_bytes = 0
        self._sorted.clear()
        self._fresh.clear()
        self._by_key.clear()
        self._keys.clear()
        self._newest = array("q")

    def on_change(self, commits: Iterable[Commit]) -> None:
        """A pass has ended with these commits."""
        fresh = self._fresh
        size_bytes = self._size_bytes
        for commit in commits:
            revision = commit.revision
            for change in commit.changes:
                before = change.previous or b""
                fresh.append((revision, change.key, before))
                size_bytes += len(change.key) + len(before) + _CHANGE_OVERHEAD_BYTES
        self._size_bytes = size_bytes
        if size_bytes > self._budget_bytes:
            self._evict()

    def between(self, low: bytes, high: bytes | None, revision: int) -> dict[bytes, bytes]:
        """The keys in [low, high) that were changed behind `revision`, with their KeyValues at it: empty where there
        was none. The revision is not before `start`."""
        if self._fresh:
            self._sort()
        keys, by_key = self._keys, self._by_key
        first = bisect_left(keys, low)
        end = len(keys) if high is None else bisect_left(keys, high)
        found: dict[bytes, bytes] = {}
        for place, newest in enumerate(self._newest[first:end], first):
            if newest > revision:
                versions = by_key[keys[place]]
                found[keys[place]] = versions[bisect_right(versions, revision, key=_revision_of)][1]
        return found

    def _sort(self) -> None:
        """Puts what is fresh in its place."""
        by_key, keys, newest = self._by_key, self._keys, self._newest
        new: list[bytes] = []
        for revision, key, before in self._fresh:
            versions = by_key.get(key)
            if versions is None:
                by_key[key] = [(revision, before)]
                new.append(key)
            elif versions[-1][0] != revision:  # else it was changed twice at one: the first tells what was before
                versions.append((revision, before))
                place = bisect_left(keys, key)
                if place < len(keys) and keys[place] == key:
                    newest[place] = revision
        self._sorted.extend(self._fresh)
        self._fresh = []
        if len(new) > _SORTED_TOGETHER:
            keys += new
            keys.sort()
            self._newest = array("q", [by_key[key][-1][0] for key in keys])
        else:
            for key in new:
                place = bisect_left(keys, key)
                keys.insert(place, key)
                newest.insert(place, by_key[key][-1][0])

    def _evict(self) -> None:
        """Forgets the oldest changes: some of those that nobody has asked for, or as much as is too much."""
        if not self._sorted:
            gone = self._fresh[: len(self._fresh) // 4 + 1]
            del self._fresh[: len(gone)]
            self.start = gone[-1][0]
            self._size_bytes -= sum([len(key) + len(before) + _CHANGE_OVERHEAD_BYTES for _, key, before in gone])
        while self._size_bytes > self._budget_bytes and self._sorted:
            revision, key, before = self._sorted.popleft()
            self.start = revision
            self._size_bytes -= len(key) + len(before) + _CHANGE_OVERHEAD_BYTES
            versions = self._by_key.get(key)
            if versions is None or versions[0][0] != revision:
                continue
            del versions[0]
            if not versions:
                place = bisect_left(self._keys, key)
                del self._by_key[key], self._keys[place], self._newest[place]
