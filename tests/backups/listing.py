"""List the backups in a location, whichever history they belong to."""

from __future__ import annotations

from dualmode.backups.format.listing import Backup, read_listing
from dualmode.backups.locations.interface import Location


def list_backups(location: Location) -> list[Backup]:
    """Return the backups in `location`, latest first by the times in their names."""
    return read_listing(location, location.sizes()).backups[::-1]
