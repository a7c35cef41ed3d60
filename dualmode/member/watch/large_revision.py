"""Decides: how a revision with very many changes gets to watchers: read and encoded by and by, sent in one piece.

Whoever watches hears all events of a revision together, since it goes on from the next one. A deletion of a million
keys is no exception, but nothing that long is done in one go.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Protocol

from dualmode import limits
from dualmode.member.watch.delivery import Delivery
from dualmode.member.watch.encoding import Change, Event, LookBack
from dualmode.member.watch.index import Group, WatchIndex
from dualmode.member.watch.watcher import Watcher


class RevisionReader(Protocol):
    """What this needs of the store (`storage.mvcc.Store`)."""

    def some_changes(self, revision: int, start: int, count: int) -> Sequence[Change]:
        """The changes of a revision from the place `start` on, `count` at most."""


class LargeRevision:
    """One revision for some watchers, which belong to this until they have it."""

    def __init__(
        self,
        reader: RevisionReader,
        revision: int,
        watchers: Iterable[Watcher],
        look_back: LookBack,
        step_changes: int = limits.WATCH_LONG_SLICE_CHANGES,
    ) -> None:
        self._step_changes = step_changes
        self.revision = revision
        self.index = WatchIndex()
        for watcher in watchers:
            self.index.add(watcher)
        self._reader = reader
        self._look_back = look_back
        self._place = 0
        #: Group and wants -> the events, joined by the slice.
        self._encoded: dict[tuple[Group, int], list[bytes]] = {}

    def step(self) -> bool:
        """Reads and encodes some more; True when that was all, or nobody is left who wants it."""
        if not self.index.size:
            return True
        changes = self._reader.some_changes(self.revision, self._place, self._step_changes)
        self._place += len(changes)
        found: dict[tuple[Group, int], list[bytes]] = {}
        for change in changes:
            groups = self.index.matching(change.key)
            if groups:
                event = Event(self.revision, change, self._look_back)
                for group in groups:
                    for wants in {wants for _, wants, _ in group.equal_watchers}:
                        if not wants & event.without:
                            found.setdefault((group, wants), []).append(event.encoded(wants))
        for key, events in found.items():
            self._encoded.setdefault(key, []).append(b"".join(events))
        return len(changes) < self._step_changes

    def deliver(self, delivery: Delivery) -> None:
        """Sends it to everybody who wants something of it. A watcher whose stream is full is paused."""
        for (group, wants), pieces in self._encoded.items():
            watchers = [one for one in group.watchers() if one.wants == wants and one.from_revision <= self.revision]
            delivery.send_revision(self.revision, pieces, watchers)
