"""List, add and prune the backups in a directory.

A file gets its final name only after it has been verified: `20261220T013000Z-r1234.db`, with the suffix `.age` if it is
encrypted.
"""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NamedTuple

from dualmode.ctl.backups.retention import KeepRule
from dualmode.runtime import platform
from dualmode.storage.wal.files import sync_directory

_NAME: Final = re.compile(r"([0-9]{8}T[0-9]{6}Z)-r([0-9]+)\.db(\.age)?(.*)", re.DOTALL)
_TIME: Final = "%Y%m%dT%H%M%SZ"


class Backup(NamedTuple):
    """A backup file, described by its name and size."""

    path: Path
    taken_at: float  # Unix time.
    revision: int
    size_bytes: int

    @property
    def is_encrypted(self) -> bool:
        return self.path.suffix == ".age"


def backup_name(taken_at: float, revision: int, is_encrypted: bool) -> str:
    """Return the file name of a backup. Names sort chronologically."""
    timestamp = datetime.fromtimestamp(taken_at, UTC).strftime(_TIME)
    return f"{timestamp}-r{revision}.db{'.age' if is_encrypted else ''}"


def list_backups(directory: Path) -> list[Backup]:
    """Return the backups in `directory`, newest first. Other files are ignored."""
    return [
        Backup(path, taken_at, revision, path.stat().st_size)
        for taken_at, revision, path, suffix in _named_files(directory)
        if not suffix
    ]


def newer_with_suffix(directory: Path) -> Path | None:
    """Return the newest backup if it exists only under a name with an extra suffix, and None otherwise.

    Such a file has been compressed or is still being copied.
    """
    found = _named_files(directory)
    newest_listed = next((file[:2] for file in found if not file.suffix), None)
    return found[0].path if found and found[0][:2] != newest_listed else None


class _NamedFile(NamedTuple):
    """A file whose name is that of a backup, possibly followed by a suffix."""

    taken_at: float
    revision: int
    path: Path
    suffix: str


def _named_files(directory: Path) -> list[_NamedFile]:
    """Return the files whose names start like a backup's, newest first."""
    found = []
    for path in directory.iterdir():
        match = _NAME.fullmatch(path.name)
        if match is not None:
            with suppress(ValueError):  # An invalid date, so this is not a backup.
                timestamp = datetime.strptime(match[1], _TIME).replace(tzinfo=UTC).timestamp()
                found.append(_NamedFile(timestamp, int(match[2]), path, match[4]))
    return sorted(found, key=lambda file: file[:2], reverse=True)


def publish(directory: Path, part: Path, name: str) -> Path:
    """Sync the verified file `part`, durably rename it to `name`, and return the new path."""
    with open(part, "rb") as file:
        platform.sync_file(file.fileno())
    path = part.replace(directory / name)
    sync_directory(directory)
    return path


def next_timestamp(directory: Path, now: float) -> float:
    """Return the timestamp for a new backup: `now`, or just after the newest backup if the clock has gone back.

    Otherwise an older backup would appear to be the newest and would be restored.
    """
    backups = list_backups(directory)
    return max(now, backups[0].taken_at + 1) if backups else now


def prune(directory: Path, rule: KeepRule) -> list[Path]:
    """Delete the backups that `rule` does not keep, and return their paths. Raises `OSError`."""
    backups = list_backups(directory)
    kept = rule.kept(backup.taken_at for backup in backups)
    dropped = [backup.path for backup in backups if backup.taken_at not in kept]
    for path in dropped:
        path.unlink()
    return dropped
