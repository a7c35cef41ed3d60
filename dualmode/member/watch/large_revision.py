"""Delivery of a revision with very many changes: it is read and encoded in slices, and sent as one response.

A watcher must receive all events of a revision together, because a client resumes from the next revision. That holds
even for the deletion of a million keys, which is too much work for one event-loop iteration.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Protocol

from dualmode.member.watch.delivery import Delivery
from dualmode.member.watch.encoding import Change, Event, LookBack
from dualmode.member.watch.index import Group, WatchIndex
from dualmode.member.watch.watcher import WATCH_LARGE_SLICE_CHANGES


class RevisionReader(Protocol):
    """The part of `storage.mvcc.store.Store` that reads a large revision."""

    def changes_page(self, revision: int, start: int, count: int) -> tuple[Sequence[Change], int]:
        """Return up to `count` changes of a revision from sub-revision `start` on, and the next page's `start`."""

    def previous_records(self) -> AbstractContextManager[LookBack]:
        """Return a context manager for a function that finds the record of a key just before a revision."""


class LargeRevision:
    """One large revision and the watchers in `index`. A watcher that is added later must start after the revision."""

    def __init__(
        self,
        reader: RevisionReader,
        revision: int,
        index: WatchIndex,
        step_changes: int = WATCH_LARGE_SLICE_CHANGES,
    ) -> None:
        self._step_changes = step_changes
        self.revision = revision
        self.index = index
        self._reader = reader
        self._next_sub = 0
        #: The encoded events for each group and option set.
        self._encoded: dict[tuple[Group, int], list[bytes]] = {}

    def step(self) -> bool:
        """Read and encode one slice. Return True if the revision is complete or no watcher is left."""
        if not self.index.size:
            return True
        changes, self._next_sub = self._reader.changes_page(self.revision, self._next_sub, self._step_changes)
        with self._reader.previous_records() as look_back:
            self._encode(changes, look_back)
        return len(changes) < self._step_changes

    def _encode(self, changes: Sequence[Change], look_back: LookBack) -> None:
        matched: dict[Group, list[Event]] = {}
        for change in changes:
            groups = self.index.matching(change.key)
            if groups:
                event = Event(self.revision, change, look_back)
                for group in groups:
                    matched.setdefault(group, []).append(event)
        for group, events in matched.items():
            for wants in {wants for _, wants, _ in group.equal_watchers}:
                encoded = [event.encoded(wants) for event in events if not wants & event.without]
                if encoded:
                    self._encoded.setdefault((group, wants), []).extend(encoded)

    def deliver(self, delivery: Delivery) -> None:
        """Send the revision to every watcher that it matches. A watcher whose stream is full is paused."""
        for (group, wants), events in self._encoded.items():
            watchers = [one for one in group.watchers() if one.wants == wants and one.from_revision <= self.revision]
            delivery.send_revision(self.revision, events, watchers)
