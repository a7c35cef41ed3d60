"""Make the markers that place a backup among the histories of a location. There is no I/O here."""

from __future__ import annotations

from collections.abc import Sequence

from dualmode.backups.format.lineage import Lineage
from dualmode.backups.format.listing import RecordedBackup
from dualmode.backups.format.names import (
    EpochRecord,
    Marker,
    Merger,
    Record,
    SeenRevision,
    SourceHealth,
    Supersession,
    stem_of,
)
from dualmode.backups.planning.histories import MAX_CLOCK_SKEW_SECONDS, Histories, History
from dualmode.backups.planning.relations import Origin, SnapshotRelation, relate


def place(histories: Histories, name: str, origin: Origin, lineage: Lineage) -> list[Marker]:
    """Return the markers for the new backup `name`, which say what it continues and supersedes."""
    relations = relate(histories, origin, lineage)
    joined = next((history for history, relation in relations.items() if relation is SnapshotRelation.CONTINUES), None)
    superseded = [history for history, relation in relations.items() if relation is SnapshotRelation.REPLACES]
    # The markers are written before the backup, which may never arrive. They must not favour an older backup over
    # data that it lacks, so they name a new history, which counts only once it has a backup.
    if joined and any(other.last_revision > 1 for other in superseded):
        superseded, joined = [*superseded, joined], None
    stem = stem_of(name)
    history = joined.name if joined else stem
    record = Record(stem, history, origin.health, origin.cluster_id, lineage.revision, lineage.samples)
    epoch_id = origin.epochs.current_id or (joined.epoch_id if joined else "")
    epochs = [EpochRecord(stem, epoch_id)] if epoch_id else []
    return [record, *epochs, *_supersede(histories, [other.tip for other in superseded], history)]


def mergers(histories: Histories, record: Record, earlier: Histories) -> list[Merger]:
    """Return the markers that merge a history which `record` has just begun with those that appeared meanwhile.

    `earlier` is from before its snapshot. The evidence is that another job stored a sound backup of the same
    cluster and epoch during this one. It is wrong if two clusters with one ID were given this location at once.
    """
    own = histories.by_name.get(histories.name_of(record))
    if own is None or record.history != record.stem or record.health is not SourceHealth.SOUND or not record.cluster_id:
        return []
    known = {backup.stem for backup, _ in earlier.entries}

    def is_concurrent(other: History) -> bool:
        backup, theirs = other.tip
        samples = {*record.samples, *theirs.samples}
        return (
            (theirs.cluster_id, theirs.health, other.epoch_id) == (record.cluster_id, record.health, own.epoch_id)
            and known.isdisjoint(one.stem for _, one in other.entries)
            and abs(backup.taken_at - own.tip.backup.taken_at) <= MAX_CLOCK_SKEW_SECONDS
            and len({sample[:2] for sample in samples}) == len(samples)
        )

    return [Merger(own.name, other.name) for other in histories.current if other is not own and is_concurrent(other)]


def _next_number(histories: Histories) -> int:
    return 1 + max((marker.number for marker in histories.listing.supersessions), default=0)


def _supersede(histories: Histories, entries: Sequence[RecordedBackup], by: str) -> list[Supersession]:
    number = _next_number(histories)
    return [Supersession(entry.record.stem, by, number) for entry in entries]


def _supersede_others(histories: Histories, by: str) -> list[Marker]:
    """Return the markers for an operator's choice of the history `by`, which gives up only the writes listed so far."""
    others, number = [other for other in histories.by_name.values() if other.name != by], _next_number(histories)
    seen = [SeenRevision(other.tip.record.stem, number, other.last_revision) for other in others]
    # The limits come first, so that an interruption leaves no supersession without one.
    return [*(seen if histories.listing.has_changes else ()), *_supersede(histories, [one.tip for one in others], by)]


def acceptance(histories: Histories, name: str, now: float) -> list[Marker]:
    """Return the markers that make the history of the backup `name` the only current one, and excuse its dates."""
    history = histories.history_of(name)
    excuses = _supersede(histories, histories.dated_ahead(history, now), history.name)
    return [*_supersede_others(histories, history.name), *excuses]
