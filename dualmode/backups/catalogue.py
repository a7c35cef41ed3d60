"""Carry out the decisions of `placement.py` and `deletions.py`. Any function can raise LocationError."""

from __future__ import annotations

import errno
import secrets
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from dualmode.backups.errors import LocationError
from dualmode.backups.format.listing import Listing, read_listing
from dualmode.backups.format.names import Marker, Record, Tag, Upload, backup_name, first_stem_in, stem_of
from dualmode.backups.locations.interface import CHANGES_FOLDER, Location, Progress
from dualmode.backups.planning.deletions import late_confirmations, leftover_files
from dualmode.backups.planning.histories import Histories
from dualmode.backups.planning.placement import acceptance

#: A location whose failed deletions have taken this long is probably unreachable, and must not delay the next backup.
_MAX_FAILED_SECONDS: Final = 30.0


def _listing(location: Location) -> Listing:
    return read_listing(location, location.sizes())


def read_histories(location: Location) -> Histories:
    """Return the histories that `location` has now."""
    listing = _listing(location)
    return Histories(replace(listing, changes=location.names_in(CHANGES_FOLDER) if listing.has_changes else ()))


def write_once(location: Location, name: str, data: bytes = b"") -> None:
    """Store a small file whose name determines its contents, even if the location has it and refuses to overwrite it.

    That happens if two writers store the same marker, or if the response to an earlier attempt was lost.
    """
    write = partial(location.write, name, data) if data else partial(location.mark, name)
    try:
        write()
    except LocationError as error:
        if not _is_stored(location, name, len(data), error):
            raise
        # A server that crashed can list half of a file with its final size, so replace it if that is allowed.
        with suppress(LocationError):
            write()


def _is_stored(location: Location, name: str, size_bytes: int, error: LocationError) -> bool:
    """Return whether the file is known to be stored although writing it raised `error`."""
    # After any other error of a file system, a file can be listed without being durable.
    if error.__cause__ is None or isinstance(error.__cause__, PermissionError | FileExistsError):
        with suppress(LocationError):
            return location.size_of(name) == size_bytes
    return False


def write_marker(location: Location, marker: Marker) -> None:
    """Store `marker`. A record loses samples until the file system accepts its name; eCryptfs allows only 143 bytes."""
    try:
        write_once(location, marker.file_name)
    except LocationError as error:
        is_too_long = isinstance(error.__cause__, OSError) and error.__cause__.errno == errno.ENAMETOOLONG
        if not (is_too_long and isinstance(marker, Record) and marker.samples):
            raise
        # The last write is the best evidence, and the oldest one is the likeliest to outlast a compaction.
        *earlier, last = marker.samples
        write_marker(location, marker._replace(samples=(*earlier[:-1], last) if earlier else ()))


def claim_time(location: Location, taken_at: float, revision: int) -> tuple[float, Histories]:
    """Return a time, from `taken_at` on, for which no other job stores a backup of `revision`, and the last listing.

    Each job lists the location after storing its claim, so of two with the same stem, at least one sees the other and
    yields. If both do, the order of their IDs separates them.
    """
    claim_id = secrets.token_hex(4)
    while True:
        claim = Tag("claim", stem_of(backup_name(taken_at, revision, False)), claim_id)
        write_marker(location, claim)
        histories = read_histories(location)
        rivals = [tag.id for tag in histories.listing.tags if tag.stem == claim.stem and tag != claim]
        if not rivals and all(record.stem != claim.stem for record in histories.listing.records):
            return taken_at, histories
        taken_at += 1 + sum(rival < claim_id for rival in rivals)


def publish(location: Location, source: Path, name: str, progress: Progress) -> None:
    """Store the file `source`, possibly by moving it, so that it is listed as a backup only once it is complete."""
    if location.path is not None:  # A rename is atomic.
        location.store(source, name, progress)
        return
    size_bytes = source.stat().st_size
    write_once(location, Upload(name, size_bytes, False).file_name)
    location.store(source, name, progress)
    if location.sizes().get(name) != size_bytes:
        raise LocationError(
            f"cannot upload {location.address_of(name)}: the server accepted it but does not list it with its size; "
            "check the server"
        )
    write_once(location, Upload(name, size_bytes, True).file_name)


def accept(location: Location, name: str, now: float) -> None:
    """Make the history of the backup `name` the current one. Raises NoBackupsError if there is no such backup."""
    histories = read_histories(location)
    markers = acceptance(histories, name, now)
    for marker in (*histories.missing_records(), *markers):
        write_once(location, marker.file_name)


class Deleter:
    """A series of deletions that outlasts a failure, because a hold on one file says nothing about the others."""

    def __init__(self, location: Location) -> None:
        self._location = location
        self._failed_seconds = 0.0
        #: The first failure, or "".
        self.error_text = ""

    def delete(self, name: str) -> bool:
        """Delete the file `name`, and return whether it is gone. Raises nothing."""
        return self._attempt(partial(self._location.delete, name))

    def delete_all(self, names: list[str]) -> bool:
        """Delete the files `names` with as few requests as possible, and return whether all are gone."""
        return self._attempt(partial(self._location.delete_all, names))

    def _attempt(self, deletion: Callable[[], None]) -> bool:
        if self._failed_seconds >= _MAX_FAILED_SECONDS:
            return False
        started = time.monotonic()
        try:
            deletion()
        except LocationError as error:
            self._failed_seconds += time.monotonic() - started
            self.error_text = self.error_text or str(error)
            return False
        return True


def tidy(location: Location, now: float, pruned: Collection[str] = ()) -> None:
    """Deal with the files left by interrupted and deleted backups, as far as the credentials allow. Raises nothing."""
    with suppress(LocationError):
        listing = _listing(location)
        for upload in late_confirmations(listing, now):
            with suppress(LocationError):
                location.mark(upload.file_name)
        deleter, blocked = Deleter(location), set[str]()
        for name in leftover_files(listing, now, pruned):
            stem = first_stem_in(name)  # The order matters only among the files of one backup.
            if stem not in blocked and not deleter.delete(name):
                blocked.add(stem)
