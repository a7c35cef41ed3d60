"""The flags and arguments with which commands name backups and points in the past."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from dualmode.api.key_range import TO_THE_END
from dualmode.backups.errors import AmbiguousBackupsError, MissingKeyError, MissingSourceError
from dualmode.backups.locations.addresses import open_source
from dualmode.backups.planning.points import AtTime, Point, parse_point
from dualmode.backups.planning.routes import PastState
from dualmode.backups.restoring.past import Past
from dualmode.ctl.command_line.flags import Flag, UsageError, boolean, number, path, text
from dualmode.ctl.errors import CommandError, Exit
from dualmode.ctl.terminal.progress import ProgressPrinter, print_status

IDENTITY: Final = path("identity", "File with the age secret key of an encrypted backup.")
SKIP_HASH_CHECK: Final = boolean("skip-hash-check", "Accept a file that was copied from an etcd data directory.")
CANDIDATE: Final = text("candidate", "Name of a backup whose history is meant, if the location has several.")


def _point(text: str) -> Point:
    now = time.time()
    point = parse_point(text, now, {time.tzname[1]: -time.altzone, time.tzname[0]: -time.timezone})
    if isinstance(point, AtTime) and point.time > now:
        raise ValueError("the time is in the future; check its time zone and this machine's clock")
    return point


TO: Final = Flag(
    "to",
    _point,
    None,
    "The point to return to: the name of a backup, a revision, BACKUP@REVISION, or a time such as "
    '"2027-01-05 09:30Z" or "15m ago".',
)


@contextmanager
def open_past(
    text: str,
    identity: Path | None,
    *,
    verifies: bool = True,
    if_missing: Exit = Exit.ERROR,
    without_key: Exit = Exit.BAD_ARGUMENTS,
) -> Iterator[Past]:
    """Yield the past of the location or file that `text` names. Raises DualmodeError.

    `if_missing` and `without_key` are the command's exit codes for a wrong path and for a missing --identity.
    """
    location, name = open_source(text)
    try:
        with (
            suggesting_identity(without_key),
            Past(location, identity, progress=ProgressPrinter(), file_name=name, verifies=verifies) as past,
        ):
            yield past
    except MissingSourceError as error:
        raise CommandError(str(error), if_missing) from None


@contextmanager
def suggesting_identity(code: Exit) -> Iterator[None]:
    """Add the flag that names a secret key to the error for a missing one, and exit with `code`."""
    try:
        yield
    except MissingKeyError as error:
        raise CommandError(f"{error}: specify it with --identity", code) from None


@contextmanager
def suggesting_candidate() -> Iterator[None]:
    """Add the flag that resolves an ambiguity to its error."""
    try:
        yield
    except AmbiguousBackupsError as error:
        raise AmbiguousBackupsError(f"{error}. Select one with --candidate NAME") from None


def find_state(past: Past, point: Point | None, candidate: str) -> PastState:
    """Return `past.find(point, candidate)`, and print the warnings about it."""
    with suggesting_candidate():
        state = past.find(point, candidate)
    print_warnings(past.warnings(state, point))
    return state


def print_warnings(warnings: Sequence[str]) -> None:
    """Print each warning to standard error."""
    for warning in warnings:
        print_status(f"warning: {warning}")


def in_range(key: bytes, range_end: bytes) -> Callable[[bytes], bool]:
    """Return a function that tells whether a key is in the range of a request."""
    end = None if range_end == TO_THE_END else range_end or key + b"\0"
    return lambda found: found >= key and (end is None or found < end)


def only_argument(words: Sequence[str]) -> str:
    """Return the path or URL that is a command's only argument. Raises UsageError."""
    if len(words) != 1:
        raise UsageError("expected one argument: the backup DIRECTORY, or an s3://, gs:// or az:// URL")
    return words[0]


def reserve_flag(default: str) -> Flag:
    """Return the flag --reserve-bytes, whose value is None unless it is given. `default` describes that case."""
    flag = number("reserve-bytes", f"Leave this much of each disk free for a member (default {default}).", lowest=0)
    return Flag(flag.name, flag.read, None, flag.help)
