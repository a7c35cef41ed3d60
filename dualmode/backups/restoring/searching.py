"""Find the changes to a range of keys in the backups of one history."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from typing import NamedTuple

from dualmode.api import mvccpb
from dualmode.backups.format.folding import Row, compacted_revision, is_deletion, revision_in
from dualmode.backups.format.listing import Backup
from dualmode.backups.planning.histories import History
from dualmode.backups.restoring.past import Past, usable_entries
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


def find_changes(past: Past, history: History, is_wanted: Callable[[bytes], bool], after: int) -> Iterator[FoundChange]:
    """Yield the changes to the wanted keys after the revision `after`, oldest first. Raises the errors of `Past`."""
    entries, chains = usable_entries(history), past.chains_of(history)
    skipped = max(0, sum(entry.record.revision <= after for entry in entries) - 1)
    since, reached = None, 0
    #: The row that each wanted key had at the revision `reached`.
    live: dict[bytes, bytes] = {}

    def revisions(rows: Iterable[Row]) -> Iterator[tuple[int, list[mvccpb.Event]]]:
        wanted = (row for row in rows if revision_in(row[0]) > reached and is_wanted(key_of(row[1])))
        for revision, group in groupby(wanted, lambda row: revision_in(row[0])):
            events = [_apply(name, value, live) for name, value in group]
            if revision > after:
                yield revision, events

    for backup, record in entries[skipped:]:
        if record.revision > reached:
            file = past.snapshot(backup)
            if (oldest := compacted_revision(file)) > reached:
                events = _catch_up(file, oldest, is_wanted, live)
                if events and reached and oldest > after:
                    yield FoundChange(reached, oldest, events, backup, since, backup.taken_at)
                reached = oldest
            for revision, events in revisions(file.items(b"key")):
                yield FoundChange(revision - 1, revision, events, backup, since, backup.taken_at)
            reached = record.revision
        since = backup.taken_at if record.revision == reached else since
        for segment in (one for chain in chains if chain.start == record.revision for one in chain.unbroken):
            if segment.last > reached:
                rows, marks, _ = past.replayer.read(segment)
                for revision, events in revisions(rows):
                    earlier = [since, *(mark.time for mark in marks if mark.revision < revision)]
                    until = next((mark.time for mark in marks if mark.revision >= revision), None)
                    yield FoundChange(revision - 1, revision, events, backup, earlier[-1], until)
                since, reached = segment.until or since, segment.last
                past.progress("revision reached", reached)


def _catch_up(
    file: BboltFile, revision: int, is_wanted: Callable[[bytes], bool], live: dict[bytes, bytes]
) -> list[mvccpb.Event]:
    """Bring `live` to `revision`, and return one event for each key that differs."""
    earlier = live.copy()
    live.clear()
    for name, value in file.items(b"key"):
        if revision_in(name) > revision:
            break
        if is_wanted(key_of(value)):
            _apply(name, value, live)
    events = [mvccpb.Event(type="DELETE", kv=mvccpb.KeyValue(key=key)) for key in earlier if key not in live]
    changed = (key for key, name in live.items() if earlier.get(key) != name)
    return events + [mvccpb.Event(kv=mvccpb.KeyValue(key=key, version=1 + (key in earlier))) for key in changed]


def _apply(name: bytes, value: bytes, live: dict[bytes, bytes]) -> mvccpb.Event:
    kv = mvccpb.KeyValue.FromString(value)
    kv.ClearField("value")
    if is_deletion(name):
        live.pop(kv.key, None)
        return mvccpb.Event(type="DELETE", kv=kv)
    live[kv.key] = name
    return mvccpb.Event(kv=kv)
