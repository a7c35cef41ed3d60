"""Delivery of past revisions from the store to watchers that are behind, in bounded slices.

**Groups.** Watchers at about the same revision form a group, which has an index of watchers and a cursor: the next
revision to read. A slice reads the next revisions of one group once for all its watchers, delivers them and advances
the cursor. When a group reaches the current revision, its watchers become synced.

**Scheduling.** Slices alternate between the lowest and the highest group. The highest is closest to the current
revision, so it finishes quickly however far behind the others are. The lowest merges with each group that it reaches,
so it reads history only once. The highest never gets more slices than the lowest, so the total work is at most twice
etcd's single sweep, and recent watchers do not wait for that sweep.

**Large revisions.** A revision with very many changes stops its group. The watchers receive it through
`large_revision.py` and then continue with the next revision.

**Limits.** A slice reads a bounded number of revisions, changes and bytes, and moves a bounded number of watchers. A
watcher that is behind buffers nothing, because the events that it missed stay in the store.
"""

from __future__ import annotations

import sys
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final, Protocol

from dualmode.member.watch.delivery import Delivery
from dualmode.member.watch.encoding import Commit
from dualmode.member.watch.index import WatchIndex
from dualmode.member.watch.large_revision import LargeRevision, RevisionReader
from dualmode.member.watch.watcher import DEFAULT_BOUNDS, WatchBounds, Watcher, WatchStream
from dualmode.storage.mvcc.changes import LargeCommit

#: The amount of history that one slice reads. With previous values it still fits one response. A slow client's stream
#: accepts only one at a time, and whatever else was read has to be read again.
WATCH_SLICE_BYTES: Final = 192 * 1024
#: The amount for a group whose streams are all stalled, so that the first event will only pause its watcher.
WATCH_STALLED_SLICE_BYTES: Final = 16 * 1024

#: The range of all keys, in the form that requests use.
_FIRST_KEY: Final = b"\0"
_TO_THE_END: Final = b"\0"


class History(RevisionReader, Protocol):
    """The part of `storage.mvcc.store.Store` that watches use."""

    @property
    def revision(self) -> int: ...

    @property
    def compacted(self) -> int:
        """The revision before which history has been compacted, or -1 if there was no compaction."""

    def changes(
        self, low_revision: int, high_revision: int, key: bytes, range_end: bytes, most_changes: int = sys.maxsize
    ) -> Iterator[Commit]:
        """Yield the commits from `low_revision` to `high_revision` inclusive, restricted to the range.

        A commit with more than `most_changes` changes is yielded as a `LargeCommit` and ends the iteration.
        """


class CatchUpGroup:
    """Watchers that have received everything below `cursor`, or below their own `from_revision` if that is higher."""

    __slots__ = ("cursor", "index")

    def __init__(self, cursor: int) -> None:
        self.cursor = cursor
        self.index = WatchIndex()


class CatchUp:
    """All watchers that are catching up.

    `on_caught_up` receives a watcher that has caught up, and `end_compacted` one whose next revision has been
    compacted.
    """

    def __init__(
        self,
        history: History,
        delivery: Delivery,
        on_caught_up: Callable[[Watcher], None],
        end_compacted: Callable[[Watcher], None],
        bounds: WatchBounds = DEFAULT_BOUNDS,
    ) -> None:
        self.history = history
        self._delivery = delivery
        self._bounds = bounds
        self._on_caught_up = on_caught_up
        self._end_compacted = end_compacted
        #: Sorted by cursor.
        self._groups: list[CatchUpGroup] = []
        #: Streams whose paused watchers are being resumed.
        self._draining: deque[WatchStream] = deque()
        self._is_turn_of_lowest = False
        #: Large revisions that watchers have reached. Only the first is being processed.
        self._large: deque[LargeRevision] = deque()

    @property
    def has_work(self) -> bool:
        """Whether `slice` has anything to do."""
        return bool(self._groups or self._draining or self._large)

    def add(self, watcher: Watcher) -> None:
        """Add a watcher whose `from_revision` is not above the current revision."""
        wanted = watcher.from_revision
        position = bisect_right(self._groups, wanted, key=_cursor)
        if position and wanted - self._groups[position - 1].cursor < self._bounds.slice_revisions:
            group = self._groups[position - 1]
        else:
            group = CatchUpGroup(wanted)
            self._groups.insert(position, group)
        group.index.add(watcher)

    def add_paused(self, stream: WatchStream) -> None:
        """Resume the paused watchers of a stream that has drained, a few in each slice."""
        if stream.paused and not stream.is_draining:
            stream.is_draining = True
            self._draining.append(stream)

    def slice(self, head: int) -> None:
        """Do a bounded amount of work. `head` is the last published revision."""
        self._delivery.turn += 1
        self._leave_compacted()
        self._bring_back()
        self._advance_large()
        if not self._groups:
            return
        self._is_turn_of_lowest = not self._is_turn_of_lowest
        position = 0 if self._is_turn_of_lowest else len(self._groups) - 1
        self._advance(position, head)

    def _advance(self, position: int, head: int) -> None:
        group = self._groups[position]
        following = self._groups[position + 1] if position + 1 < len(self._groups) else None
        if following is not None and following.cursor == group.cursor:
            self._join(group, following)
            return
        last = min(head, group.cursor + self._bounds.slice_revisions - 1)
        if following is not None:
            last = min(last, following.cursor - 1)
        if group.cursor <= last:
            commits, covered = self._read(group.cursor, last, self._slice_bytes(group))
            if covered < group.cursor:
                self._groups.remove(group)
                step_changes = self._bounds.large_slice_changes
                self._large.append(LargeRevision(self.history, group.cursor, group.index, step_changes))
                return
            group.cursor = covered + 1
            with self.history.previous_records() as look_back:
                self._delivery.deliver(group.index, commits, covered, look_back)
        if group.cursor > head:
            for watcher in list(islice(group.index.watchers(), self._bounds.slice_watchers)):
                group.index.remove(watcher)
                self._on_caught_up(watcher)
        if not group.index.size:
            self._groups.remove(group)

    def _slice_bytes(self, group: CatchUpGroup) -> int:
        if group.index.size > self._bounds.slice_watchers:
            return WATCH_SLICE_BYTES
        is_stalled = all(watcher.stream.is_stalled for watcher in group.index.watchers())
        return WATCH_STALLED_SLICE_BYTES if is_stalled else WATCH_SLICE_BYTES

    def _read(self, low: int, high: int, limit_bytes: int) -> tuple[list[Commit], int]:
        """Return the commits from `low` on, and the revision up to which they are complete.

        That revision is `low - 1` if the first commit has too many changes.
        """
        commits: list[Commit] = []
        changes = size = 0
        most = self._bounds.large_revision_changes
        for commit in self.history.changes(low, high, _FIRST_KEY, _TO_THE_END, most_changes=most):
            if type(commit) is LargeCommit:
                return commits, commit.revision - 1
            commits.append(commit)
            changes += len(commit.changes)
            size += sum(len(change.kv) for change in commit.changes)
            if changes >= self._bounds.slice_changes or size >= limit_bytes:
                return commits, commit.revision
        return commits, high

    def _advance_large(self) -> None:
        if not self._large:
            return
        large = self._large[0]
        if large.revision < self.history.compacted:
            self._large.popleft()
            for watcher in large.index.release():
                self._add_unless_compacted(watcher)
        elif large.step():
            self._large.popleft()
            large.deliver(self._delivery)
            for watcher in large.index.release():  # paused watchers have left the index
                watcher.from_revision = max(watcher.from_revision, large.revision + 1)
                self.add(watcher)

    def _join(self, group: CatchUpGroup, following: CatchUpGroup) -> None:
        """Move a slice of watchers from the smaller to the larger of two groups with the same cursor."""
        smaller, larger = (group, following) if group.index.size < following.index.size else (following, group)
        for watcher in list(islice(smaller.index.watchers(), self._bounds.slice_watchers)):
            smaller.index.remove(watcher)
            larger.index.add(watcher)
        if not smaller.index.size:
            self._groups.remove(smaller)

    def _bring_back(self) -> None:
        if not self._draining:
            return
        stream = self._draining[0]
        if stream.is_stalled:
            # Its watchers would only be paused again. The stream is added again when it drains.
            self._stop_draining(stream)
            return
        for watcher in list(islice(stream.paused, self._bounds.slice_watchers)):
            del stream.paused[watcher]
            self._add_unless_compacted(watcher)
        if stream.paused:
            self._draining.rotate(-1)
        else:
            self._stop_draining(stream)

    def _stop_draining(self, stream: WatchStream) -> None:
        self._draining.popleft()
        stream.is_draining = False

    def _leave_compacted(self) -> None:
        """Cancel the watchers whose next revision has been compacted."""
        while self._groups and self._groups[0].cursor < self.history.compacted:
            for watcher in self._groups.pop(0).index.release():
                self._add_unless_compacted(watcher)

    def _add_unless_compacted(self, watcher: Watcher) -> None:
        """Add a watcher again, or cancel it. It may start later than the compacted revision that its group was at."""
        if watcher.from_revision < self.history.compacted:
            self._end_compacted(watcher)
        else:
            self.add(watcher)


def _cursor(group: CatchUpGroup) -> int:
    return group.cursor
