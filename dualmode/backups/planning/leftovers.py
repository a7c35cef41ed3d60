"""Decide what to do with the files left by interrupted and deleted backups. There is no I/O here."""

from __future__ import annotations

from collections.abc import Collection

from dualmode.backups.format.listing import Listing
from dualmode.backups.format.names import Upload, parse_stem, stem_of
from dualmode.backups.locations.interface import ABANDONED_SECONDS


def _is_old(stem: str, now: float) -> bool:
    parsed = parse_stem(stem)
    return parsed is not None and now - parsed.taken_at > ABANDONED_SECONDS


def late_confirmations(listing: Listing, now: float) -> list[Upload]:
    """Return the markers that turn old, unconfirmed uploads of their full size into backups.

    That applies only to those of release 0.2.0. One with a record stays hidden until it is pruned, because the later
    backups of its history were not compared with it.
    """
    recorded = {record.stem for record in listing.records}
    return [
        Upload(backup.name, backup.size_bytes, True)
        for backup in listing.unconfirmed
        if _is_old(backup.stem, now) and listing.has_declared_size(backup) and backup.stem not in recorded
    ]


def leftover_files(listing: Listing, now: float, pruned: Collection[str] = ()) -> list[str]:
    """Return the names of the files that serve no purpose, in an order in which deleting them may be interrupted.

    `pruned` has the stems of backups that were just deleted. Other markers without a backup may belong to an upload in
    progress, so they stay for a day.
    """
    partial = [
        backup for backup in listing.unconfirmed if _is_old(backup.stem, now) and not listing.has_declared_size(backup)
    ]
    present = {backup.stem for backup in (*listing.backups, *listing.renamed)}
    confirmed = {backup.name for backup in listing.backups}
    present |= {backup.stem for backup in listing.unconfirmed if backup not in partial}

    def is_gone(stem: str) -> bool:
        return stem not in present and (stem in pruned or _is_old(stem, now))

    names = [backup.name for backup in partial]
    names += [
        upload.file_name
        for upload in sorted(listing.uploads, key=lambda upload: upload.is_confirmed)
        if is_gone(stem_of(upload.name)) or (not upload.is_confirmed and upload.name in confirmed)
    ]
    names += [marker.file_name for marker in listing.seen_revisions if is_gone(marker.stem)]
    names += [marker.file_name for marker in listing.coverages if is_gone(marker.stem)]
    names += [record.file_name for record in listing.epochs if is_gone(record.stem)]
    names += [record.file_name for record in listing.records if is_gone(record.stem)]
    histories = {record.history for record in listing.records}
    names += [merger.file_name for merger in listing.mergers if histories.isdisjoint(merger)]
    # The latest marker in favour of a history also overrules the earlier ones against it.
    latest = {marker.by: marker for marker in sorted(listing.supersessions, key=lambda marker: marker.number)}
    return names + [one.file_name for one in listing.supersessions if is_gone(one.stem) and one != latest[one.by]]
