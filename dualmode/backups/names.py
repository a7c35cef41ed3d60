"""The names of backups: `20261220T013000Z-r1234.db`, with the suffix `.age` if the backup is encrypted."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Final, NamedTuple

ENCRYPTED_SUFFIX: Final = ".age"
_NAME: Final = re.compile(r"([0-9]{8}T[0-9]{6}Z)-r([0-9]+)\.db(?:\.age)?(.*)", re.DOTALL)
_TIME: Final = "%Y%m%dT%H%M%SZ"


class ParsedName(NamedTuple):
    """The parts of a file name that starts like a backup's."""

    taken_at: float  # Unix time.
    revision: int
    #: Any text after the backup's name, such as `.gz`.
    extra_suffix: str


def backup_name(taken_at: float, revision: int, is_encrypted: bool) -> str:
    """Return the file name of a backup. Names sort chronologically."""
    timestamp = datetime.fromtimestamp(taken_at, UTC).strftime(_TIME)
    return f"{timestamp}-r{revision}.db{ENCRYPTED_SUFFIX if is_encrypted else ''}"


def parse_name(name: str) -> ParsedName | None:
    """Return the parts of `name`, or None if it does not start with the name of a backup."""
    match = _NAME.fullmatch(name)
    if match is None:
        return None
    try:
        taken_at = datetime.strptime(match[1], _TIME).replace(tzinfo=UTC).timestamp()
    except ValueError:
        return None
    return ParsedName(taken_at, int(match[2]), match[3])
