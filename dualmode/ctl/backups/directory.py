"""Does: a folder of backups: what is in it, how a new one gets in, and which ones go.

A file has its name only once it is verified: `20261220T013000Z-r1234.db`, with `.age` behind it where it is encrypted.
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
    """One verified file."""

    path: Path
    taken_at: float  #: seconds since 1970
    revision: int
    size_bytes: int

    @property
    def is_encrypted(self) -> bool:
        return self.path.suffix == ".age"


def name_of(taken_at: float, revision: int, is_encrypted: bool) -> str:
    """Names sort by time."""
    moment = datetime.fromtimestamp(taken_at, UTC).strftime(_TIME)
    return f"{moment}-r{revision}.db{'.age' if is_encrypted else ''}"


def listed(directory: Path) -> list[Backup]:
    """The newest first; other files are nobody's business here."""
    return [
        Backup(path, taken_at, revision, path.stat().st_size)
        for taken_at, revision, path, suffix in _named(directory)
        if not suffix
    ]


def newer_with_suffix(directory: Path) -> Path | None:
    """A backup newer than all that are listed, whose name somebody has added to: it was compressed, or is still being
    copied. None where there is none."""
    found = _named(directory)
    newest_listed = next((one[:2] for one in found if not one.suffix), None)
    return found[0].path if found and found[0][:2] != newest_listed else None


class _Named(NamedTuple):
    """A file that has the name of a backup, and perhaps more."""

    taken_at: float
    revision: int
    path: Path
    suffix: str


def _named(directory: Path) -> list[_Named]:
    """The newest first."""
    found = []
    for path in directory.iterdir():
        match = _NAME.fullmatch(path.name)
        if match is not None:
            with suppress(ValueError):  # there is no such day: it is none of ours
                moment = datetime.strptime(match[1], _TIME).replace(tzinfo=UTC).timestamp()
                found.append(_Named(moment, int(match[2]), path, match[4]))
    return sorted(found, key=lambda one: one[:2], reverse=True)


def publish(directory: Path, part: Path, name: str) -> Path:
    """Gives a verified file its name, for good."""
    with open(part, "rb") as file:
        platform.sync_file(file.fileno())
    path = part.replace(directory / name)
    sync_directory(directory)
    return path


def next_timestamp(directory: Path, now: float) -> float:
    """When a backup of now is said to be taken: behind all others, also where the clock has gone back since. Else an
    older one would pass for the newest, and be restored."""
    backups = listed(directory)
    return max(now, backups[0].taken_at + 1) if backups else now


def drop_old(directory: Path, rule: KeepRule) -> list[Path]:
    """Removes what the rule does not keep. To be called when a new backup is in. Raises `OSError`."""
    backups = listed(directory)
    kept = rule.kept(backup.taken_at for backup in backups)
    dropped = [backup.path for backup in backups if backup.taken_at not in kept]
    for path in dropped:
        path.unlink()
    return dropped
