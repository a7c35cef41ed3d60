"""The previous values of recently changed keys, from which an older revision can be reconstructed.

A paginated list reads every page at the revision of the first one, while other clients write. Recording a change only
appends it to a list. The changes are indexed by key when an older revision is first read.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Iterable
from operator import itemgetter
from typing import Final

from dualmode.storage.mvcc.changes import Commit

#: CPython's memory overhead for each recorded change.
_CHANGE_OVERHEAD_BYTES: Final = 250
#: Above this number of new keys, copying the index once is cheaper than inserting each.
_MERGED_TOGETHER: Final = 64
#: An idle log keeps a quarter of its budget, which still lets the first read of a recent revision avoid the history.
_IDLE_DIVISOR: Final = 4
#: How much a log that has become idle shrinks per apply batch, because removing indexed changes is slow.
_SHRINK_STEP_BYTES: Final = 64 * 1024

_revision_of: Final = itemgetter(0)


class UndoLog:
    """All changes of one store after revision `start`, limited to `budget_bytes`."""

    def __init__(self, revision: int, budget_bytes: int) -> None:
        self.start = revision
        self.budget_bytes = budget_bytes
        self._size_bytes = 0
        #: (revision, key, previous KeyValue or b""), oldest first. `_sorted` has been indexed and `_fresh` has not.
        self._sorted: deque[tuple[int, bytes, bytes]] = deque()
        self._fresh: list[tuple[int, bytes, bytes]] = []
        #: The index: (revision, previous KeyValue) for each key, and the keys in order.
        self._by_key: dict[bytes, list[tuple[int, bytes]]] = {}
        self._keys: list[bytes] = []
        #: The revision of each key's last change. It is an array because reads scan it for whole intervals.
        self._newest = array("q")

    def forget(self, revision: int) -> None:
        """Discard all changes and restart at `revision`."""
        self.start = revision
        self._size_bytes = 0
        self._sorted.clear()
        self._fresh.clear()
        self._by_key.clear()
        self._keys.clear()
        self._newest = array("q")

    def on_change(self, commits: Iterable[Commit], is_idle: bool = False) -> None:
        """Record the commits of an apply batch. `is_idle` means that nothing is likely to read the log soon."""
        fresh = self._fresh
        size_bytes = self._size_bytes
        limit_bytes = self.budget_bytes
        if is_idle:
            limit_bytes = min(limit_bytes, max(limit_bytes // _IDLE_DIVISOR, size_bytes - _SHRINK_STEP_BYTES))
        for commit in commits:
            revision = commit.revision
            for change in commit.changes:
                before = change.previous or b""
                fresh.append((revision, change.key, before))
                size_bytes += len(change.key) + len(before) + _CHANGE_OVERHEAD_BYTES
        self._size_bytes = size_bytes
        if size_bytes > limit_bytes:
            self._evict(limit_bytes)

    def between(self, low: bytes, high: bytes | None, revision: int) -> dict[bytes, bytes]:
        """Return the keys in [low, high) that changed after `revision`, with their KeyValues at that revision.

        A key that did not exist maps to b"". `revision` must not be below `start`.
        """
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
        """Add the fresh changes to the index."""
        by_key, keys, newest = self._by_key, self._keys, self._newest
        new: list[bytes] = []
        for revision, key, before in self._fresh:
            versions = by_key.get(key)
            if versions is None:
                by_key[key] = [(revision, before)]
                new.append(key)
            elif versions[-1][0] != revision:  # of two changes in one revision, the first has the old value
                versions.append((revision, before))
                place = bisect_left(keys, key)
                if place < len(keys) and keys[place] == key:
                    newest[place] = revision
        self._sorted.extend(self._fresh)
        self._fresh = []
        if len(new) > _MERGED_TOGETHER:
            self._merge(sorted(new))
        else:
            for key in new:
                place = bisect_left(keys, key)
                keys.insert(place, key)
                newest.insert(place, by_key[key][-1][0])

    def _merge(self, new: list[bytes]) -> None:
        """Add sorted keys to the index. The keys between them are copied in slices, without looking at each."""
        keys: list[bytes] = []
        newest, start = array("q"), 0
        for key in new:
            end = bisect_left(self._keys, key, start)
            if end > start:
                keys += self._keys[start:end]
                newest += self._newest[start:end]
                start = end
            keys.append(key)
            newest.append(self._by_key[key][-1][0])
        keys += self._keys[start:]
        newest += self._newest[start:]
        self._keys, self._newest = keys, newest

    def _evict(self, limit_bytes: int) -> None:
        """Discard the oldest changes: a quarter of them if none are indexed, and otherwise just the excess."""
        if not self._sorted:
            removed = self._fresh[: len(self._fresh) // 4 + 1]
            del self._fresh[: len(removed)]
            self.start = removed[-1][0]
            self._size_bytes -= sum([len(key) + len(before) + _CHANGE_OVERHEAD_BYTES for _, key, before in removed])
        while self._size_bytes > limit_bytes and self._sorted:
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
