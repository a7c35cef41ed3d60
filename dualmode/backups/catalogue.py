"""List, select and prune the backups in a location. Every function raises LocationError if it cannot be used."""

from __future__ import annotations

from typing import NamedTuple

from dualmode.backups.errors import DamagedBackupError, NoBackupsError
from dualmode.backups.interface import Location
from dualmode.backups.names import ENCRYPTED_SUFFIX, parse_name
from dualmode.backups.retention import KeepRule


class Backup(NamedTuple):
    """A backup file, described by its name and size. `str()` returns its path or URL."""

    location: Location
    name: str
    taken_at: float  # Unix time.
    revision: int
    size_bytes: int

    def __str__(self) -> str:
        return self.location.address_of(self.name)

    @property
    def is_encrypted(self) -> bool:
        return self.name.endswith(ENCRYPTED_SUFFIX)


def list_backups(location: Location) -> list[Backup]:
    """Return the backups in `location`, newest first. Other files are ignored."""
    return _scan(location)[0]


def newest_backup(location: Location) -> Backup:
    """Return the newest backup, without verifying it.

    Raises NoBackupsError if there is none, and DamagedBackupError if the newest exists only under a name with an extra
    suffix, because it has been compressed or is still being copied.
    """
    backups, renamed = _scan(location)
    if renamed and (not backups or _order(renamed[0]) > _order(backups[0])):
        other = f", or restore {backups[0]} by name" if backups else ""
        raise DamagedBackupError(
            f"{renamed[0]} is the newest backup, but it is compressed or incomplete: decompress it, or wait for the "
            f"copy to finish{other}"
        )
    if not backups:
        raise NoBackupsError(f"{location} has no backups")
    return backups[0]


def next_timestamp(location: Location, now: float) -> float:
    """Return the timestamp for a new backup: `now`, or just after the newest backup if the clock has gone back.

    Otherwise an older backup would appear to be the newest and would be restored.
    """
    backups = list_backups(location)
    return max(now, backups[0].taken_at + 1) if backups else now


def prune(location: Location, rule: KeepRule) -> list[Backup]:
    """Delete the backups that `rule` does not keep, and return them."""
    backups = list_backups(location)
    kept = rule.kept(backup.taken_at for backup in backups)
    dropped = [backup for backup in backups if backup.taken_at not in kept]
    for backup in dropped:
        location.delete(backup.name)
    return dropped


def _scan(location: Location) -> tuple[list[Backup], list[Backup]]:
    """Return the backups, and the files named like a backup with an extra suffix, each newest first."""
    backups: list[Backup] = []
    renamed: list[Backup] = []
    for name, size_bytes in sorted(location.sizes().items()):
        if parsed := parse_name(name):
            found = Backup(location, name, parsed.taken_at, parsed.revision, size_bytes)
            (renamed if parsed.extra_suffix else backups).append(found)
    return sorted(backups, key=_order, reverse=True), sorted(renamed, key=_order, reverse=True)


def _order(backup: Backup) -> tuple[float, int]:
    return backup.taken_at, backup.revision
