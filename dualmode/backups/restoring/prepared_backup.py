"""Turn a past state into an ordinary backup, from which every kind of restore then continues.

The choice is a backup rather than a member's setting, because a setting that was left in place would also rewind a
later recovery.
"""

from __future__ import annotations

import errno
import os
import secrets
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from dualmode.backups.catalogue import publish, write_marker
from dualmode.backups.errors import LocationError
from dualmode.backups.format.encryption import encrypt
from dualmode.backups.format.folded_snapshots import KeyCounts
from dualmode.backups.format.lineage import Lineage, read_lineage
from dualmode.backups.format.names import backup_name
from dualmode.backups.format.verification import verify_snapshot
from dualmode.backups.locations.directory import Directory
from dualmode.backups.locations.interface import Location, no_progress
from dualmode.backups.locations.scratch import SCRATCH_PREFIX, private_file, private_scratch, scratch_in
from dualmode.backups.locations.space import describe_full, require_space
from dualmode.backups.planning.histories import Histories
from dualmode.backups.planning.placement import place_above_all
from dualmode.backups.planning.revisions import known_revisions, new_revision
from dualmode.backups.planning.routes import PastState
from dualmode.backups.restoring.past import Past


class Prepared(NamedTuple):
    """A backup that has been prepared."""

    name: str
    revision: int
    keys: KeyCounts


def prepare(
    past: Past,
    state: PastState,
    recipients: Sequence[Any],
    now: float,
    output: Path | None = None,
    locations: Sequence[Histories] = (),
    *,
    reserve_bytes: int | None = 0,
    is_dry_run: bool = False,
) -> Prepared:
    """Store `state` at a new revision, as the file `output` or as the newest backup of a location.

    That is the first of `locations`, by default the state's own. The revision passes those in all of them.
    A dry run does the same work, and discards the file instead of storing it. `reserve_bytes` is for `require_space`.
    Nothing is deleted. Raises StorageError, OSError and the errors of `Past`.
    """
    histories = locations[0] if locations else past.histories
    location = histories.listing.location
    revision = new_revision((known for one in {past.histories, *locations} for known in known_revisions(one)), now)
    name = output.name if output else backup_name(histories.timestamp(now), revision, bool(recipients))
    directory = output.parent if output else location.path
    if is_dry_run and not output:
        if directory is None:
            _try_upload(location)
        else:  # The real command creates a missing directory.
            directory = next(path for path in (directory, *directory.parents) if os.path.lexists(path))
    with _written(past, state, revision, recipients, directory, reserve_bytes) as (file, keys, lineage):
        if is_dry_run:
            return Prepared(name, revision, keys)
        if output:
            Directory(output.parent).store(file, name, past.progress)
        else:
            # The markers count only once the backup is there, so an interruption changes nothing.
            for marker in (*histories.missing_records(), *place_above_all(histories, name, lineage)):
                write_marker(location, marker)
            publish(location, file, name, past.progress)
    return Prepared(name, revision, keys)


def write_state(past: Past, state: PastState, revision: int, file: Path, reserve_bytes: int | None) -> KeyCounts:
    """Write `state` at `revision` to `file`, and leave the reserve of `require_space` free. Raises StorageError."""
    with _writing_to(file.parent):
        return past.write(state, revision, file, partial(require_space, file.parent, reserve_bytes=reserve_bytes))


def _try_upload(bucket: Location) -> None:
    """Upload one byte with the requests that a backup takes, since those need more permissions than a marker does."""
    name = SCRATCH_PREFIX + secrets.token_hex(4)
    with private_scratch() as scratch:
        (scratch / name).write_bytes(b"\n")
        try:
            bucket.store(scratch / name, name, no_progress)
        finally:
            # The real command needs no permission to delete, and every command ignores the file.
            with suppress(LocationError):
                bucket.delete(name)


@contextmanager
def _written(
    past: Past,
    state: PastState,
    revision: int,
    recipients: Sequence[Any],
    directory: Path | None,
    reserve_bytes: int | None,
) -> Iterator[tuple[Path, KeyCounts, Lineage]]:
    with ExitStack() as stack:
        with _writing_to(directory or Path(tempfile.gettempdir())):
            beside = stack.enter_context(scratch_in(directory))
        # If backups are encrypted, plaintext must never be written to their directory, even temporarily.
        file = stack.enter_context(private_file()) if recipients else beside / "snapshot"
        keys = write_state(past, state, revision, file, reserve_bytes)
        verify_snapshot(file, past.progress)
        lineage = read_lineage(file, (), past.progress)
        require_space(beside, file.stat().st_size if recipients else 0, reserve_bytes)
        if recipients:
            encrypt(file, encrypted := beside / "encrypted", recipients)
            file = encrypted
        yield file, keys, lineage


@contextmanager
def _writing_to(directory: Path) -> Iterator[None]:
    try:
        yield
    except PermissionError:
        raise  # The command adds its own advice to this error.
    except OSError as error:
        name, remedy = describe_full(directory)
        advice = f"; {remedy}" if error.errno in (errno.ENOSPC, errno.EDQUOT) else ""
        raise LocationError(f"cannot write to {name}: {error.strerror}{advice}") from error
