"""The backup that a command reads, named by a file or by a location whose newest backup is meant."""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from dualmode.api import mvccpb
from dualmode.api.key_range import TO_THE_END
from dualmode.backups.catalogue import newest_backup, read_histories
from dualmode.backups.errors import AmbiguousBackupsError
from dualmode.backups.format.listing import Backup
from dualmode.backups.format.names import ENCRYPTED_SUFFIX
from dualmode.backups.format.verification import check_name, newest_revision_in
from dualmode.backups.locations.interface import Location
from dualmode.backups.locations.opening import open_location, single_file
from dualmode.backups.planning.points import AtTime, Point, parse_point
from dualmode.backups.planning.reporting import stranded_warnings
from dualmode.backups.restoring.fetching import plaintext
from dualmode.backups.restoring.past import Past, PastState
from dualmode.ctl.command_line.flags import Flag, UsageError, path, text
from dualmode.ctl.errors import bad_arguments
from dualmode.ctl.progress import ProgressPrinter, print_status
from dualmode.errors import StorageError
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.bbolt.summary import revision_of

IDENTITY: Final = path("identity", "File with the age secret key of an encrypted backup.")
CANDIDATE: Final = text("candidate", "Name of a backup whose history is meant, if the location has several.")


def _point(text: str) -> Point:
    now = time.time()
    point = parse_point(text, now)
    if isinstance(point, AtTime) and point.time > now:
        raise ValueError("the time is in the future; check its time zone and this machine's clock")
    return point


TO: Final = Flag(
    "to",
    _point,
    None,
    'The point to return to: the name of a backup, a revision, or a time such as "2027-01-05 09:30Z" or "15m ago".',
)


def open_past(text: str, identity: Path | None) -> Past:
    """Return the past of the location that `text` names. Raises DualmodeError."""
    if single_file(text):
        raise bad_arguments(f"{text} is not a directory or a bucket's prefix: name the location that has the backups")
    return Past(open_location(text), identity, progress=ProgressPrinter())


def has_changes(text: str) -> bool:
    """Return whether `text` names a location to which a continuous backup has written. Raises DualmodeError."""
    return not single_file(text) and read_histories(open_location(text)).listing.has_changes


def find_state(past: Past, point: Point | None, candidate: str) -> PastState:
    """Return `past.find(point, candidate)`, with the flag that resolves an ambiguity in its error.

    Prints a warning if the newest state is meant, and may lack stored changes.
    """
    try:
        state = past.find(point, candidate)
    except AmbiguousBackupsError as error:
        raise AmbiguousBackupsError(f"{error}. Select one with --candidate NAME") from None
    if point is None:
        for warning in stranded_warnings(past.histories):
            print_status(f"warning: if the cluster was wiped or set back, the newest state lacks data. {warning}")
    return state


def in_range(key: bytes, range_end: bytes) -> Callable[[bytes], bool]:
    """Return a function that tells whether a key is in the range of a request."""
    end = None if range_end == TO_THE_END else range_end or key + b"\0"
    return lambda found: found >= key and (end is None or found < end)


def require_identity(name: str, identity: Path | None) -> None:
    """Raise CommandError if the file `name` is encrypted and --identity was not given."""
    if name.endswith(ENCRYPTED_SUFFIX) and identity is None:
        raise bad_arguments(f"{name} is encrypted: specify the secret key file with --identity")


class BackupSource(NamedTuple):
    """A backup file. `str()` returns its path or URL."""

    location: Location
    name: str
    #: Its entry in the location, if it was selected as the newest.
    newest: Backup | None = None

    def __str__(self) -> str:
        return self.location.address_of(self.name)


def select_source(text: str) -> BackupSource:
    """Return the file that `text` names, or the newest backup in the location that it names. Raises DualmodeError."""
    if file := single_file(text):
        return BackupSource(*file)
    try:
        newest = newest_backup(open_location(text))
    except AmbiguousBackupsError as error:
        raise AmbiguousBackupsError(f"{error}. Specify the path or URL of one") from None
    return BackupSource(newest.location, newest.name, newest)


def backup_records(
    source: BackupSource, identity: Path | None, key: bytes, range_end: bytes
) -> Generator[tuple[mvccpb.KeyValue, bool], None, None]:
    """Yield (record, whether it is a deletion) for each version in a range of a backup, oldest first.

    The backup's hash is verified first. Close the iterator to remove its temporary files. Raises DualmodeError.
    """
    location, name, newest = source
    require_identity(name, identity)
    print_status(f"reading {source}")
    progress, is_wanted = ProgressPrinter(), in_range(key, range_end)
    with ExitStack() as stack:
        snapshot = stack.enter_context(plaintext(location, name, identity, progress=progress))
        mapped = stack.enter_context(open_mapped(snapshot))
        if newest is not None:
            check_name(newest, newest_revision_in(snapshot))
        try:
            if not mapped.has_hash:
                raise StorageError("it has no hash, so it is truncated or was copied from a data dir")
            mapped.check_hash()
            for count, (revision, data) in enumerate(mapped.bbolt.items(b"key")):
                progress("records read", count)
                record = mvccpb.KeyValue.FromString(data)
                if is_wanted(record.key):
                    yield record, revision_of(revision)[2]
        except (StorageError, DecodeError) as error:
            raise StorageError(f"{source} is damaged: {error}; use another backup") from None


def location_in(words: Sequence[str]) -> Location:
    """Return the location that a command's only argument names. Raises UsageError or StartError."""
    if len(words) != 1:
        raise UsageError("expected one argument: the backup DIRECTORY, or an s3://, gs:// or az:// URL")
    return open_location(words[0])
