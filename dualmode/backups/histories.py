"""Decide what continues what, which backup is the newest, and which may be deleted. There is no I/O here.

A history is a series of backups in which each continues the one before it. Its tip is the one with the highest
revision, since clocks can be wrong. A history is current until another one supersedes its tip, and it is current again
if it gets a new tip. A location is unambiguous if exactly one history is current.

A history never spans two epochs, so backups are pruned only within one, and the newest of each stays. A new epoch
supersedes the history from which it was forced or restored. Samples of writes are compared within an epoch too, because
a manual cluster that lost its data, or volumes that were rolled back, begin no new one.

Only markers that are present count, so a replica that misses deletions, or a bucket that refuses them, has the same
newest backup.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Final, NamedTuple

from dualmode.api.snapshot_epochs import NO_EPOCHS, SnapshotEpochs
from dualmode.backups.errors import AmbiguousBackupsError, DamagedBackupError, NoBackupsError
from dualmode.backups.interface import ABANDONED_SECONDS
from dualmode.backups.lineage import Lineage
from dualmode.backups.listing import Backup, Listing, time_order
from dualmode.backups.names import (
    EpochRecord,
    Health,
    Marker,
    Merger,
    Record,
    Sample,
    Supersession,
    parse_stem,
    stem_of,
)
from dualmode.backups.retention import KeepRule

#: Clocks may differ by this much. A backup dated further ahead shows that one of them is or was wrong.
MAX_CLOCK_SKEW_SECONDS: Final = 3600.0
#: What an operator needs to know about a backup that is not sound.
_DOUBTS: Final = {
    Health.ISOLATED: "its member had no quorum, so it may lack recent writes",
    Health.CORRUPT: "its member had the CORRUPT alarm",
}


def describe_doubt(name: str, health: Health) -> str:
    """Return the problem with the backup `name`, whose member was isolated or corrupt."""
    return f"{name} replaces no older backup, because {_DOUBTS[health]}. Repair the cluster, or add a healthy endpoint"


class Origin(NamedTuple):
    """The member that supplied a snapshot. `cluster_id` is 0 if it is unknown."""

    cluster_id: int
    health: Health
    epochs: SnapshotEpochs = NO_EPOCHS


class Entry(NamedTuple):
    """A backup with its record."""

    backup: Backup
    record: Record


@dataclass(frozen=True, slots=True, eq=False)
class History:
    """The backups of one history, sorted by time."""

    name: str
    entries: list[Entry]
    tip: Entry
    #: Empty for etcd, and for a cluster that was never forced or restored.
    epoch_id: str

    @property
    def evidence(self) -> Record | None:
        """The most advanced record that describes the cluster, or None if all are from an earlier release."""
        if self.tip.record.health is not Health.UNKNOWN:
            return self.tip.record
        records = [record for _, record in self.entries if record.health in (Health.SOUND, Health.ISOLATED)]
        return max(records, key=lambda record: record.revision, default=None)


class _Relation(IntEnum):
    """How a new snapshot relates to the tip of a history."""

    NONE = 0
    #: It was forced or restored from that history, but may lack the tip's last writes.
    RESTORED = 1
    #: Only the tip's revision is known, and the snapshot's is not lower.
    PRESUMED = 2
    #: It is from another cluster or a restored one, and has the tip's last write.
    CONTAINS = 3
    #: It is from the same cluster, which has compacted the tip's last write.
    SAME = 4
    #: It is from the same cluster, and has the tip's last write.
    SAME_AND_CONTAINS = 5


def _relation(history: History, origin: Origin, lineage: Lineage) -> _Relation:
    """Compare a new snapshot with a history.

    This is the evidence for pruning. It is wrong only if a cluster with the same ID has lost its data, overtaken the
    tip's revision and compacted every sampled revision without a different write surviving at any of them.
    """
    tip, evidence = history.tip.record, history.evidence
    is_same = evidence is not None and evidence.cluster_id == origin.cluster_id != 0
    if history.epoch_id != origin.epochs.current_id:
        if _began_from(history, origin, lineage, is_same):
            return _Relation.RESTORED
        # etcd and earlier releases name no epoch, whichever one their cluster is in.
        is_same = is_same and not (history.epoch_id and origin.epochs.ids)
    if tip.health is Health.CORRUPT:
        return _Relation.SAME if is_same else _Relation.NONE
    if lineage.revision < tip.revision:
        return _Relation.NONE
    if evidence is None:
        return _Relation.PRESUMED
    if any(map(lineage.contradicts, evidence.samples)):
        return _Relation.NONE
    # The tip's last write has no sample if it was a deletion that has been compacted.
    has_all = tip.revision <= 1 or any(one.revision == tip.revision and lineage.has(one) for one in tip.samples)
    if is_same and lineage.restored_at <= tip.revision:
        return _Relation.SAME_AND_CONTAINS if has_all else _Relation.SAME
    if has_all:
        return _Relation.CONTAINS
    return _Relation.RESTORED if any(map(lineage.has, evidence.samples)) else _Relation.NONE


def _began_from(history: History, origin: Origin, lineage: Lineage, is_same_cluster: bool) -> bool:
    """Return whether the snapshot's cluster was forced or restored from an epoch that `history` has backed up."""
    epochs = origin.epochs
    if history.epoch_id in epochs.ids:
        return True
    if epochs.restored_revision:
        sources = [
            record
            for backup, record in history.entries
            if epochs.restored_revision in (backup.revision, record.revision)
        ]
        return any(not any(map(lineage.contradicts, record.samples)) for record in sources)
    if not epochs.ids or history.epoch_id or not (is_same_cluster or history.evidence is None):
        return False
    # The first epoch has no ID, so a member that was wiped and then forced differs only in its writes.
    earlier = [record for _, record in history.entries if record.samples or record == history.tip.record]
    return any(one.revision <= lineage.revision and not any(map(lineage.contradicts, one.samples)) for one in earlier)


def _with_records(listing: Listing) -> Iterator[Entry]:
    """Yield each backup with its record. One without a record joins the previous one, unless the revision went back."""
    records = {record.stem: record for record in listing.records}
    # A lifecycle rule can expire the oldest record before its backup, so the start of each history counts too.
    starts = filter(None, map(parse_stem, {record.history for record in listing.records}))
    pending = sorted(starts, key=lambda start: (start.taken_at, start.revision), reverse=True)
    history, revision = "", 0
    for backup in listing.backups:
        while pending and (pending[-1].taken_at, pending[-1].revision) <= time_order(backup):
            history, _, revision, _ = pending.pop()
        if (record := records.get(backup.stem)) is None:
            joined = history if history and backup.revision >= revision else backup.stem
            record = Record(backup.stem, joined, Health.UNKNOWN, 0, backup.revision)
        history, revision = record.history, backup.revision
        yield Entry(backup, record)


def _merged_names(mergers: Sequence[Merger]) -> dict[str, str]:
    """Return, for the name of each merged history, the earliest name of those that it is merged with."""
    groups: dict[str, set[str]] = {}
    for merger in mergers:
        group = set(merger).union(*(groups.get(name, ()) for name in merger))
        groups |= dict.fromkeys(group, group)
    return {name: min(group) for name, group in groups.items()}


class Histories:
    """The histories in one listing of a location."""

    def __init__(self, listing: Listing) -> None:
        self._listing = listing
        self._recorded = list(_with_records(listing))
        names = self._names = _merged_names(listing.mergers)
        self._entries = [
            Entry(backup, record._replace(history=names.get(record.history, record.history)))
            for backup, record in self._recorded
        ]
        self._supersessions = [one._replace(by=names.get(one.by, one.by)) for one in listing.supersessions]
        #: The backups whose date in the future an operator has accepted, each with its history.
        self._misdated = {(marker.stem, marker.by) for marker in self._supersessions}
        grouped: dict[str, list[Entry]] = {}
        for entry in self._entries:
            grouped.setdefault(entry.record.history, []).append(entry)
        epochs = {marker.stem: marker.epoch_id for marker in listing.epochs}
        self._all = {
            name: History(
                name, entries, max(entries, key=self._rank), max(epochs.get(one.stem, "") for _, one in entries)
            )
            for name, entries in grouped.items()
        }
        self.current = [history for history in self._all.values() if not self._is_superseded(history)]

    def _rank(self, entry: Entry) -> tuple[bool, int, bool, float]:
        backup, record = entry
        return record.health is not Health.CORRUPT, record.revision, not self._is_excused(entry), backup.taken_at

    def _is_excused(self, entry: Entry) -> bool:
        return (entry.record.stem, entry.record.history) in self._misdated

    def _is_superseded(self, history: History) -> bool:
        markers = self._supersessions
        accepted = max((marker.number for marker in markers if marker.by == history.name), default=0)
        return any(
            marker.stem == history.tip.record.stem and marker.by in self._all and marker.number > accepted
            for marker in markers
        )

    def history_of(self, name: str) -> History:
        """Return the history of the backup `name`. Raises NoBackupsError if there is no such backup."""
        for backup, record in self._entries:
            if backup.name == name:
                return self._all[record.history]
        raise NoBackupsError(f"{self._listing.location} has no backup {name}; `dualmode backup list` shows the names")

    # --- Taking ----------------------------------------------------------------------------------------------------

    def timestamp(self, now: float) -> float:
        """Return the time for a new backup: `now`, or just after that of a backup from a slightly faster clock."""
        stems = {backup.stem for backup in self._listing.backups} | {record.stem for record in self._listing.records}
        after = (parsed.taken_at + 1 for parsed in filter(None, map(parse_stem, stems)))
        return max([now, *(time for time in after if time <= now + MAX_CLOCK_SKEW_SECONDS)])

    def samples(self) -> set[Sample]:
        """Return the samples for which a new snapshot must be searched."""
        return {sample for _, record in self._entries for sample in record.samples}

    def missing_records(self) -> list[Record]:
        """Return the records that backups lack. Once stored, they keep their history whatever is added or deleted."""
        stored = set(self._listing.records)
        return list(dict.fromkeys(record for _, record in self._recorded if record not in stored))

    def place(self, name: str, origin: Origin, lineage: Lineage) -> list[Marker]:
        """Return the markers for the new backup `name`, which say what it continues and supersedes."""
        relations = {history.name: _relation(history, origin, lineage) for history in self._all.values()}
        joined = self._history_to_join(relations, origin, lineage)
        if origin.health is Health.SOUND and joined not in self.current:
            joined = None  # A superseded cluster that still runs must be noticed, whatever its revision and clock.
        superseded = self._replaced_tips(relations, joined) if origin.health is Health.SOUND else []
        # The markers are written before the backup, which may never arrive. They must not favour an older backup over
        # data that it lacks, so they name a new history, which counts only once it has a backup.
        if joined and any(tip.record.revision > 1 for tip in superseded):
            superseded, joined = [*superseded, joined.tip], None
        stem = stem_of(name)
        history = joined.name if joined else stem
        record = Record(stem, history, origin.health, origin.cluster_id, lineage.revision, lineage.samples)
        epoch_id = origin.epochs.current_id or (joined.epoch_id if joined else "")
        return [record, *([EpochRecord(stem, epoch_id)] if epoch_id else []), *self._supersede(superseded, history)]

    def mergers(self, record: Record, earlier: Histories) -> list[Merger]:
        """Return the markers that merge a history which `record` has just begun with those that appeared meanwhile.

        `earlier` is from before its snapshot. The evidence is that another job stored a sound backup of the same
        cluster and epoch during this one. It is wrong if two clusters with one ID were given this location at once.
        """
        own = self._all.get(self._names.get(record.history, record.history))
        if own is None or record.history != record.stem or record.health is not Health.SOUND or not record.cluster_id:
            return []
        known = {backup.stem for backup, _ in earlier._entries}

        def is_concurrent(other: History) -> bool:
            backup, theirs = other.tip
            samples = {*record.samples, *theirs.samples}
            return (
                (theirs.cluster_id, theirs.health, other.epoch_id) == (record.cluster_id, record.health, own.epoch_id)
                and known.isdisjoint(one.stem for _, one in other.entries)
                and abs(backup.taken_at - own.tip.backup.taken_at) <= MAX_CLOCK_SKEW_SECONDS
                and len({sample[:2] for sample in samples}) == len(samples)
            )

        return [Merger(own.name, other.name) for other in self.current if other is not own and is_concurrent(other)]

    def merged(self, mergers: Sequence[Merger]) -> Histories:
        """Return these histories as they are once `mergers` are stored."""
        return Histories(replace(self._listing, mergers=[*self._listing.mergers, *mergers]))

    def _replaced_tips(self, relations: dict[str, _Relation], joined: History | None) -> list[Entry]:
        """Return the tips of the other current histories that a sound snapshot takes over from."""
        if joined and relations[joined.name] is _Relation.PRESUMED:
            return []
        # Only a cluster's first backup takes over from what it was restored from. If a later one could, a copy of a
        # cluster would take over again after each backup of the original.
        begun = {record.history for _, record in self._entries if record.health not in _DOUBTS}
        is_first = all(relations[name] < _Relation.SAME for name in begun)

        def is_replaced(history: History) -> bool:
            relation = relations[history.name]
            if relation is _Relation.CONTAINS:
                return is_first or history.tip.record.revision <= 1
            return relation is _Relation.SAME_AND_CONTAINS or (is_first and relation is _Relation.RESTORED)

        return [history.tip for history in self.current if history is not joined and is_replaced(history)]

    def _history_to_join(self, relations: dict[str, _Relation], origin: Origin, lineage: Lineage) -> History | None:
        def preference(history: History) -> tuple[bool, bool, bool, int, float]:
            relation, tip = relations[history.name], history.tip
            has_all = relation in (_Relation.CONTAINS, _Relation.SAME_AND_CONTAINS)
            revision = tip.record.revision if has_all else 0
            return relation >= _Relation.SAME, history in self.current, has_all, revision, tip.backup.taken_at

        def may_join(history: History) -> bool:
            if origin.epochs.current_id not in ("", history.epoch_id):
                return False
            if relations[history.name] is _Relation.PRESUMED:
                return history in self.current and history.name == self._entries[-1].record.history
            # The snapshot of a member that lags or is corrupt says nothing new about its cluster.
            is_behind = origin.health is Health.ISOLATED and lineage.revision < history.tip.record.revision
            is_same = history.evidence is not None and history.evidence.cluster_id == origin.cluster_id != 0
            is_excused = is_same and (is_behind or origin.health is Health.CORRUPT)
            return is_excused or relations[history.name] > _Relation.PRESUMED

        return max(filter(may_join, self._all.values()), key=preference, default=None)

    def _supersede(self, entries: Sequence[Entry], by: str) -> list[Supersession]:
        number = 1 + max((marker.number for marker in self._listing.supersessions), default=0)
        return [Supersession(entry.record.stem, by, number) for entry in entries]

    def accept(self, name: str, now: float) -> list[Supersession]:
        """Return the markers that make the history of the backup `name` the only current one, and excuse its dates."""
        history = self.history_of(name)
        others = [other.tip for other in self._all.values() if other is not history]
        return self._supersede([*others, *self._ahead(history, now)], history.name)

    def _ahead(self, history: History, now: float) -> list[Entry]:
        ahead = (entry for entry in history.entries if entry.backup.taken_at > now + MAX_CLOCK_SKEW_SECONDS)
        return [entry for entry in ahead if not self._is_excused(entry)]

    # --- Deleting --------------------------------------------------------------------------------------------------

    def is_replaced(self, record: Record) -> bool:
        """Return whether another job has already pruned the backup that was stored with `record`."""
        history = self._all.get(self._names.get(record.history, record.history))
        stems = [one.stem for _, one in history.entries] if history else []
        return record.stem not in stems and any(stem > record.stem for stem in stems)

    def prunable(self, name: str, rule: KeepRule, now: float) -> list[Backup]:
        """Return the backups that may be deleted, now that the backup `name` has been verified and stored.

        Each has a newer sound backup in its own history. Other current histories are left alone, and superseded ones
        keep their tip for ever.
        """
        own = self.history_of(name)
        new = next(entry for entry in own.entries if entry.backup.name == name)
        if rule == KeepRule() or new.record.health is not Health.SOUND or self._ahead(own, now):
            return []
        histories = list(self._all.values()) if self.current == [own] else [own]
        usable = (entry for history in histories for entry in history.entries if entry.record.health not in _DOUBTS)
        kept = rule.kept(backup.taken_at for backup, _ in usable if backup.taken_at <= new.backup.taken_at)
        prunable = []
        for history in histories:
            sound = [entry for entry in history.entries if entry.record.health is Health.SOUND]
            if (proof := new if history is own else max(sound, key=self._rank, default=None)) is None:
                continue
            prunable += [
                backup
                for backup, record in [*history.entries, *self._abandoned_in(history, now)]
                if backup.taken_at < proof.backup.taken_at
                and record.revision <= proof.record.revision
                and backup.taken_at not in kept
                and backup != history.tip.backup
            ]
        return sorted(prunable, key=time_order)

    def _abandoned_in(self, history: History, now: float) -> list[Entry]:
        records = {record.stem: record for record in self._listing.records if record.history == history.name}
        old = (backup for backup in self._listing.unconfirmed if now - backup.taken_at > ABANDONED_SECONDS)
        return [Entry(backup, records[backup.stem]) for backup in old if backup.stem in records]

    # --- Selecting and reporting -----------------------------------------------------------------------------------

    def newest(self, candidate: str = "") -> Backup:
        """Return the newest backup. `candidate` names one of those that could be it.

        Raises NoBackupsError only if nothing shows that there ever was a backup, AmbiguousBackupsError if an operator
        must choose, and DamagedBackupError if the newest is incomplete.
        """
        listing, candidates = self._listing, self._candidates()
        # Only a candidate can be chosen, so that an option which is left in place cannot restore stale data later.
        if chosen := next((backup for backup in candidates if backup.name == candidate), None):
            return chosen
        if candidate or any(candidates.values()):
            listed = "; ".join(f"{backup.name} ({note or 'the newest'})" for backup, note in candidates.items())
            problem = f"{candidate} is not a candidate for" if candidate else "it is unclear which is"
            raise AmbiguousBackupsError(
                f"{problem} the newest backup in {listing.location}. The candidates are: {listed or 'none'}"
            )
        newest = next(iter(candidates), None)
        if listing.renamed and (newest is None or time_order(listing.renamed[-1]) > time_order(listing.backups[-1])):
            other = f", or restore {newest} by name" if newest else ""
            raise DamagedBackupError(
                f"{listing.renamed[-1]} is the newest backup, but it is compressed or incomplete: decompress it, or "
                f"wait for the copy to finish{other}"
            )
        if newest is not None:
            return newest
        if markers := [marker.file_name for marker in listing.uploads] + [one.file_name for one in listing.records]:
            raise DamagedBackupError(
                f"{listing.location} has no complete backup, but {markers[0]} shows that one was taken. Wait for it "
                "to arrive, or delete all files there, including hidden ones, to start without it"
            )
        raise NoBackupsError(f"{listing.location} has no backups")

    def fallbacks(self, damaged: Backup) -> list[Backup]:
        """Return the backups that could be restored instead of `damaged`: those of its history, best first."""
        histories = {record.history for backup, record in self._entries if backup == damaged}
        entries = [entry for entry in self._entries if entry.record.history in histories and entry.backup != damaged]
        usable = [entry for entry in entries if entry.record.health is not Health.CORRUPT]
        return [entry.backup for entry in sorted(usable, key=self._rank, reverse=True)]

    def _candidates(self) -> dict[Backup, str]:
        """Return the backups that could be the newest, each with the reason why it is not chosen automatically."""
        listing, candidates = self._listing, {}
        for history in self.current:
            is_doubtful = len(self.current) > 1 or history.tip.record.health is Health.CORRUPT
            candidates[history.tip.backup] = self._describe(history.tip) if is_doubtful else ""
            latest = history.entries[-1]
            if latest.record.health is Health.CORRUPT and not self._is_excused(latest):
                candidates[latest.backup] = self._describe(latest)
        # Release 0.2.0 confirmed an upload by deleting its marker, which a replica of the bucket does not receive.
        recorded = {record.stem for record in listing.records}
        later = [
            backup
            for backup in listing.unconfirmed
            if listing.has_declared_size(backup)
            and (
                not listing.backups or (backup.stem not in recorded and backup.taken_at > listing.backups[-1].taken_at)
            )
        ]
        if len(later) > bool(listing.backups):
            candidates[later[-1]] = "its upload is not confirmed"
        return candidates

    def _describe(self, entry: Entry) -> str:
        record = entry.record
        cluster = f" of cluster {record.cluster_id:x}" if record.cluster_id else ""
        return ", ".join(filter(None, (f"revision {record.revision}{cluster}", _DOUBTS.get(record.health))))

    def problems(self, now: float, name: str = "") -> list[str]:
        """Return what needs an operator. `name` is the backup that was just taken, by default the latest by time."""
        location, problems = self._listing.location, []
        accept = f"`dualmode backup accept {location} NAME`"
        if len(self.current) > 1:
            tips = " and ".join(f"{one.tip.backup.name} ({self._describe(one.tip)})" for one in self.current)
            problems.append(
                f"{location} has {len(self.current)} histories that do not continue each other, ending at {tips}. If "
                f"the cluster has lost its data, restore it. Otherwise, choose the history to continue with {accept}"
            )
        if ahead := [entry.backup.name for history in self.current for entry in self._ahead(history, now)]:
            problems.append(
                f"{ahead[-1]} is dated ahead of this machine's clock, so no backups are deleted. Correct the clock. "
                f"If it is right, run {accept} with that name"
            )
        past = [entry for entry in self._entries if entry.backup.taken_at <= now + MAX_CLOCK_SKEW_SECONDS]
        for backup, record in [entry for entry in past if name in ("", entry.backup.name)][-1:]:
            if record.health in _DOUBTS:
                problems.append(describe_doubt(backup.name, record.health))
        return problems

    def notes(self) -> dict[Backup, str]:
        """Return every backup, sorted by time, with a remark that may be empty."""
        numbers = {name: number for number, name in enumerate(self._all, 1)}
        notes = {}
        for backup, record in self._entries:
            state = "" if self._all[record.history] in self.current else " (superseded)"
            history = f"history {numbers[record.history]}{state}" if len(numbers) > 1 else ""
            notes[backup] = ", ".join(filter(None, (history, _DOUBTS.get(record.health))))
        return notes
