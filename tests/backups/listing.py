"""List, select and read the backups in a location."""

from __future__ import annotations

from contextlib import closing, contextmanager

from dualmode.backups.catalogue import read_histories
from dualmode.backups.format.listing import Backup, read_listing
from dualmode.backups.locations.interface import Location, no_progress
from dualmode.backups.planning.plan import Plan
from dualmode.backups.restoring.reader import Reader


def list_backups(location: Location) -> list[Backup]:
    """Return the backups in `location`, latest first by the times in their names."""
    return read_listing(location, location.sizes()).backups[::-1]


def newest_backup(location, candidate=""):
    """Return the backup with which a restore would begin, without verifying it."""
    return Plan(read_histories(location), {}).newest(candidate).entry.backup


@contextmanager
def fetched(backup, identity=None, scratch=None):
    """Yield the path of the verified snapshot in `backup`."""
    with closing(Reader(backup.location, identity, scratch, no_progress, verifies=True)) as reader:
        yield reader.snapshot(backup).path
