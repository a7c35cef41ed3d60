"""Describe a snapshot file of any name as a location with one backup."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from dualmode.backups.errors import LocationError, MissingSourceError
from dualmode.backups.format.folding import compacted_revision, is_folded
from dualmode.backups.format.listing import Backup, Listing, read_listing
from dualmode.backups.format.names import ENCRYPTED_SUFFIX, Record, SourceHealth, parse_name
from dualmode.backups.format.verification import newest_revision_in, reported_as_damage
from dualmode.backups.locations.interface import Location
from dualmode.backups.restoring.reading import Reader


def listing_of_file(location: Location, name: str, reader: Reader) -> Listing:
    """Return the listing that has only the file `name`. Raises MissingSourceError, and the errors of `Reader`.

    Its date comes from its name, or else from the file system. In a bucket, it is then unknown, and 0.
    """
    address, parsed = location.address_of(name), parse_name(name)
    taken_at = parsed.taken_at if parsed else 0.0
    # A bucket reports a missing file when it is read, which needs no permission to list.
    if location.path is not None:
        if location.size_of(name) is None:
            raise MissingSourceError(f"{address} has no backups: no such file or directory")
        taken_at = taken_at or int((location.path / name).stat().st_mtime)
    try:
        mapped = reader.unverified(name)
        with reported_as_damage(address, mapped.path):
            revision, compacted = newest_revision_in(mapped.path), compacted_revision(mapped.bbolt)
            health = SourceHealth.SOUND if is_folded(mapped.path) else SourceHealth.UNKNOWN
    except BaseException:
        reader.close()
        raise
    size_bytes = len(mapped.data)
    if name.endswith(ENCRYPTED_SUFFIX):
        with suppress(LocationError):
            size_bytes = location.size_of(name) or size_bytes
    backup = Backup(location, name, taken_at, revision, size_bytes)
    record = Record(backup.stem, backup.stem, health, 0, max(revision, compacted))
    return replace(read_listing(location, {}), backups=[backup], records=[record])
