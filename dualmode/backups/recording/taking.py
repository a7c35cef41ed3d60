"""Take one backup: download a snapshot, verify it, encrypt it, and store it.

A backup succeeds once its hash and structure are verified and it has reached its destinations: the location, a command
that exits with status 0, or both. Older backups are deleted only after that, and
only as far as `pruning.py` finds that the new one replaces them.
"""

from __future__ import annotations

import math
import os
import shlex
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from dualmode.backups.catalogue import publish, read_chains, read_histories, tidy, write_marker
from dualmode.backups.errors import LocationError, NoBackupsError
from dualmode.backups.format.encryption import encrypt
from dualmode.backups.format.lineage import read_lineage
from dualmode.backups.format.names import Coverage, Marker, Record, SourceHealth, backup_name
from dualmode.backups.format.verification import verify_snapshot
from dualmode.backups.locations.directory import SCRATCH_PREFIX
from dualmode.backups.locations.interface import Location, Progress, no_progress
from dualmode.backups.planning.expiry import coverages, expired_chains
from dualmode.backups.planning.histories import Histories
from dualmode.backups.planning.placing import mergers, place
from dualmode.backups.planning.pruning import is_replaced, prunable
from dualmode.backups.planning.relations import Origin
from dualmode.backups.planning.reporting import describe_doubt, problems_of
from dualmode.backups.planning.retention import KeepRule
from dualmode.errors import StorageError

#: Saves a snapshot of a running member to the given path, and describes that member.
Save = Callable[[Path], Origin]


@dataclass(frozen=True, slots=True)
class BackupPlan:
    """The destinations, retention and encryption of backups."""

    location: Location | None
    #: A command that receives each backup on its standard input, or "".
    command: str
    keep: KeepRule
    #: From `encryption.read_recipients`. Backups are not encrypted if this is empty.
    recipients: Sequence[Any] = ()
    #: How long the chains of continuous backups, and with them their backups, are kept.
    keep_changes_seconds: float = math.inf


@dataclass(frozen=True, slots=True)
class BackupResult:
    """The result of a backup that has been stored."""

    name: str
    revision: int
    size_bytes: int
    took_seconds: float
    #: Why older backups could not be deleted, or "".
    pruning_error: str = ""
    #: Why the backup does not count as a success, and what an operator must do.
    problems: Sequence[str] = ()


def take(
    plan: BackupPlan,
    save: Save,
    progress: Progress = no_progress,
    announce: Callable[[Record, Path], None] | None = None,
) -> BackupResult:
    """Take a backup according to `plan`.

    `announce` receives its record and the verified plaintext before it is stored in the location.
    Raises StorageError or the errors of `save`; existing backups are then kept.
    """
    taken_at, started = time.time(), time.monotonic()
    location, directory, histories = plan.location, None, None
    if location is not None:
        directory = location.path
        location.remove_scratch(taken_at)
        # Listed before the snapshot, or a concurrent job's later backup would make the revision seem to go back.
        histories = read_histories(location)
        taken_at = histories.timestamp(taken_at)
    with ExitStack() as scratches:

        def scratch(parent: Path | None) -> Path:
            return Path(scratches.enter_context(tempfile.TemporaryDirectory(prefix=SCRATCH_PREFIX, dir=parent)))

        # If backups are encrypted, plaintext must never be written to their directory, even temporarily.
        snapshot = scratch(None if plan.recipients else directory) / "snapshot"
        origin = save(snapshot)
        revision = verify_snapshot(snapshot, progress)
        name = backup_name(taken_at, revision, bool(plan.recipients))
        placement = _placement(histories, name, origin, snapshot, progress) if histories else None
        if announce and placement:
            announce(placement.record, snapshot)
        if plan.recipients:
            encrypted = scratch(directory) / "encrypted"
            encrypt(snapshot, encrypted, plan.recipients)
            snapshot.unlink()
            snapshot = encrypted
        size_bytes = snapshot.stat().st_size
        if plan.command:
            _pipe_to(snapshot, plan.command)
        if location and placement:
            for count, marker in enumerate(placement.markers):
                progress("records written", count)
                write_marker(location, marker)
            publish(location, snapshot, name, progress)
    if location and placement:
        pruning_error, problems = _prune(location, name, plan, placement)
    else:
        pruning_error, problems = (
            "",
            [describe_doubt(name, origin.health)] if origin.health is not SourceHealth.SOUND else [],
        )
    return BackupResult(name, revision, size_bytes, time.monotonic() - started, pruning_error, problems)


class _Placement(NamedTuple):
    """The result of comparing a new snapshot with a location."""

    #: The location before the snapshot.
    earlier: Histories
    record: Record
    #: The markers that must precede the backup, including `record`.
    markers: list[Marker]
    #: The markers that are true only once the backup is stored.
    coverages: list[Coverage]


def _placement(earlier: Histories, name: str, origin: Origin, snapshot: Path, progress: Progress) -> _Placement:
    lineage = read_lineage(snapshot, earlier.samples(), progress)
    markers = place(earlier, name, origin, lineage)
    record = next(marker for marker in markers if isinstance(marker, Record))
    return _Placement(earlier, record, [*earlier.missing_records(), *markers], coverages(earlier, record, lineage))


def _prune(location: Location, name: str, plan: BackupPlan, placement: _Placement) -> tuple[str, list[str]]:
    """Delete what the stored backup `name` replaces. Return an error message or "", and the location's problems."""
    now, record, marker_errors = time.time(), placement.record, []

    def is_written(marker: Marker) -> bool:
        try:
            write_marker(location, marker)
        except LocationError as error:  # Without the marker, less is deleted.
            marker_errors.append(str(error))
            return False
        return True

    for coverage in placement.coverages:
        is_written(coverage)
    try:
        histories = read_histories(location)
        histories = histories.merged(list(filter(is_written, mergers(histories, record, placement.earlier))))
        chains, replaced, expired = read_chains(histories), [], []
        if not is_replaced(histories, record):
            replaced = prunable(histories, name, plan.keep, now)
            expired = expired_chains(histories, chains, name, now - plan.keep_changes_seconds, now)
    except (LocationError, NoBackupsError) as error:
        return "", [str(error)]
    error_text, pruned = "", set()
    # Chains and backups are each deleted oldest first, because a bucket may lock recent objects.
    try:
        for chain in reversed(expired):
            for segment in reversed(chain.segments):  # An interruption leaves a shorter chain, without a gap.
                location.delete(segment.path)
            chains.remove(chain)
    except LocationError as error:
        error_text = str(error)
    needed = {chain.segments[0].stem for chain in chains}
    try:
        for backup in replaced:
            if backup.stem not in needed:
                location.delete(backup.name)
                pruned.add(backup.stem)
    except LocationError as error:
        error_text = str(error)
    tidy(location, now, pruned)
    return error_text, [*marker_errors[:1], *problems_of(histories, now, name)]


def command_line(text: str) -> str:
    """Return `text` if it is empty or can be split into a command and its arguments. Raises ValueError."""
    if text and not shlex.split(text):
        raise ValueError("the command is empty")
    return text


def _pipe_to(snapshot: Path, command: str) -> None:
    with open(snapshot, "rb") as file:
        try:
            # the operator's own command
            code = subprocess.run(shlex.split(command), stdin=file, check=False).returncode  # noqa: S603
        except OSError as error:
            raise StorageError(f"cannot run {command}: {error.strerror}") from None
        read_bytes, size_bytes = os.lseek(file.fileno(), 0, os.SEEK_CUR), os.fstat(file.fileno()).st_size
    if code:
        raise StorageError(f"--to-command did not store the backup: {command} exited with status {code}")
    if 0 < read_bytes < size_bytes:  # A command that reopens /dev/stdin leaves this offset at 0.
        raise StorageError(
            f"--to-command did not store the backup: {command} read only {read_bytes} of {size_bytes} bytes"
        )
