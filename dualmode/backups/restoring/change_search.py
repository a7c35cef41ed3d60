"""Find the changes to a range of keys in the backups of one history."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from typing import NamedTuple

from dualmode.api import mvccpb
from dualmode.backups.format.folded_snapshots import Row, compacted_revision, is_deletion, revision_in
from dualmode.backups.format.listing import Backup, RecordedBackup
from dualmode.backups.planning.histories import History
from dualmode.backups.planning.routes import Route
from dualmode.backups.restoring.past import Past
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.mvcc.keyvalue import key_of


class FoundChange(NamedTuple):
    """The events of one revision, or the difference across revisions that were compacted between two backups."""

    #: The last revision before the change that can be restored.
    before: int
    #: The revision of the change, or the one by which it had happened.
    revision: int
    events: list[mvccpb.Event]
    #: A backup of its history.
    backup: Backup
    #: Unix times between which it happened, as far as they are known.
    since: float | None
    until: float | None

    @property
    def is_gap(self) -> bool:
        """Whether it is the combined effect of several revisions."""
        return self.before + 1 < self.revision


class Gap(NamedTuple):
    """Revisions that were compacted before a backup had their single changes."""

    first: int
    last: int
    #: The last revision of the same history before them that can be restored, or 0.
    before: int
    #: Whether a restore or a forcing preceded them.
    follows_recovery: bool


class ChangeSearch:
    """A search of one history for the changes to the wanted keys after the revision `after`."""

    def __init__(self, past: Past, history: History, is_wanted: Callable[[bytes], bool], after: int) -> None:
        self._past = past
        self._history = history
        self._is_wanted = is_wanted
        self._after = after
        #: The last revision that has been searched.
        self.reached = 0
        self.gaps: list[Gap] = []
        #: A Unix time at which the cluster had not passed that revision, if one is known.
        self._since: float | None = None
        #: The name of the row that each wanted key had at that revision.
        self._live: dict[bytes, bytes] = {}

    def changes(self) -> Iterator[FoundChange]:
        """Yield the changes that the plan reaches, oldest first. Raises the errors of `Past`."""
        while route := self._next_route():
            with self._past.skipping_unusable():
                yield from self._in_backup(route.entry) if route.first > self.reached else self._in_runs(route)

    def _next_route(self) -> Route | None:
        """Return the preferred route that skips no requested revision, or else the one that skips the fewest."""
        routes = [route for route in self._past.plan.routes[self._history] if route.last > self.reached]
        start = max(self.reached, self._after)
        if adjoining := [route for route in routes if route.first <= start]:
            return adjoining[0]
        # Of several backups with the same revision, the earliest has compacted the least.
        return min(routes, key=lambda route: (route.first, route.entry.backup.taken_at), default=None)

    def _in_backup(self, entry: RecordedBackup) -> Iterator[FoundChange]:
        backup, file = entry.backup, self._past.snapshot(entry.backup)
        until = backup.taken_at or None
        if (oldest := compacted_revision(file)) > self.reached:
            events, restored_at = _catch_up(file, oldest, self._is_wanted, self._live)
            if events and self.reached and oldest > self._after:
                yield FoundChange(self.reached, oldest, events, backup, self._since, until)
            self._note_gap(oldest if entry.record.is_prepared else restored_at, oldest)
            self.reached = oldest
        for revision, events in self._revisions(file.items(b"key")):
            yield FoundChange(revision - 1, revision, events, backup, self._since, until)
        self.reached = entry.record.revision
        self._since = max(one.taken_at for one, record in self._history.entries if record.revision == self.reached)

    def _note_gap(self, restored_at: int, oldest: int) -> None:
        """Record the requested revisions up to `oldest`, which a backup has compacted."""
        is_single_change = self.reached and oldest == self.reached + 1
        # A recovery skips revisions, so those before it were never written in this history.
        first = max(1, restored_at, self.reached, self._after) + 1
        if first <= oldest and not is_single_change:
            self.gaps.append(Gap(first, oldest, self.reached, restored_at > 0))

    def _in_runs(self, route: Route) -> Iterator[FoundChange]:
        segments = [segment for segment, _ in route.state_at(route.last).segments() if segment.last > self.reached]
        for segment, (rows, marks, *_) in zip(segments, self._past.reader.segments(segments), strict=True):
            for revision, events in self._revisions(rows):
                earlier = [self._since, *(mark.time for mark in marks if mark.revision < revision)]
                until = next((mark.time for mark in marks if mark.revision >= revision), None)
                yield FoundChange(revision - 1, revision, events, route.entry.backup, earlier[-1], until)
            self._since, self.reached = segment.until or self._since, segment.last
            self._past.progress("revision reached", self.reached)

    def _revisions(self, rows: Iterable[Row]) -> Iterator[tuple[int, list[mvccpb.Event]]]:
        wanted = (row for row in rows if revision_in(row[0]) > self.reached and self._is_wanted(key_of(row[1])))
        for revision, group in groupby(wanted, lambda row: revision_in(row[0])):
            events = [_apply(name, value, self._live) for name, value in group]
            if revision > self._after:
                yield revision, events


def _catch_up(
    file: BboltFile, revision: int, is_wanted: Callable[[bytes], bool], live: dict[bytes, bytes]
) -> tuple[list[mvccpb.Event], int]:
    """Bring `live` to `revision`. Return one event for each key that differs, and the last recovery's revision or 0."""
    earlier, restored_at = live.copy(), 0
    live.clear()
    for name, value in file.items(b"key"):
        if revision_in(name) > revision:
            break
        if not (key := key_of(value)):  # A recovery leaves a record without a key.
            restored_at = revision_in(name)
        elif is_wanted(key):
            _apply(name, value, live)
    events = [mvccpb.Event(type="DELETE", kv=mvccpb.KeyValue(key=key)) for key in earlier if key not in live]
    changed = (key for key, name in live.items() if earlier.get(key) != name)
    events += [mvccpb.Event(kv=mvccpb.KeyValue(key=key, version=1 + (key in earlier))) for key in changed]
    return events, restored_at


def _apply(name: bytes, value: bytes, live: dict[bytes, bytes]) -> mvccpb.Event:
    kv = mvccpb.KeyValue.FromString(value)
    kv.ClearField("value")
    if is_deletion(name):
        live.pop(kv.key, None)
        return mvccpb.Event(type="DELETE", kv=kv)
    live[kv.key] = name
    return mvccpb.Event(kv=kv)
