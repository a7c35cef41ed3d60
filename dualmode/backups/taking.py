"""Take one backup: download a snapshot, verify it, encrypt it, and store it.

A backup succeeds once its hash and structure are verified and it has reached its destinations: the location, a command
that exits with status 0, or both. Older backups are deleted only after that.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from dualmode.backups.catalogue import next_timestamp, prune
from dualmode.backups.directory import SCRATCH_PREFIX
from dualmode.backups.encryption import encrypt
from dualmode.backups.errors import LocationError
from dualmode.backups.interface import Location, Progress, no_progress
from dualmode.backups.names import backup_name
from dualmode.backups.retention import KeepRule
from dualmode.backups.verification import verify_snapshot
from dualmode.errors import StorageError

METRICS_FILE_NAME: Final = "backup.prom"

#: Saves a snapshot of a running member to the given path.
Save = Callable[[Path], object]


@dataclass(frozen=True, slots=True)
class Plan:
    """The destinations, retention and encryption of backups."""

    location: Location | None
    #: A command that receives each backup on its standard input, or "".
    command: str
    keep: KeepRule
    #: From `encryption.read_recipients`. Backups are not encrypted if this is empty.
    recipients: Sequence[Any] = ()


@dataclass(frozen=True, slots=True)
class BackupResult:
    """The result of a successful backup."""

    name: str
    revision: int
    size_bytes: int
    took_seconds: float
    #: Why older backups could not be deleted, or "".
    pruning_error: str = ""


def take(plan: Plan, save: Save, progress: Progress = no_progress) -> BackupResult:
    """Take a backup according to `plan`.

    Raises StorageError or the errors of `save`; existing backups are then kept.
    """
    taken_at, started = time.time(), time.monotonic()
    directory = None
    if plan.location is not None:
        directory = plan.location.path
        taken_at = next_timestamp(plan.location, taken_at)
        plan.location.remove_abandoned(time.time())
    with ExitStack() as scratches:

        def scratch(parent: Path | None) -> Path:
            return Path(scratches.enter_context(tempfile.TemporaryDirectory(prefix=SCRATCH_PREFIX, dir=parent)))

        # If backups are encrypted, plaintext must never be written to their directory, even temporarily.
        snapshot = scratch(None if plan.recipients else directory) / "snapshot"
        save(snapshot)
        revision = verify_snapshot(snapshot, progress)
        name = backup_name(taken_at, revision, bool(plan.recipients))
        if plan.recipients:
            encrypted = scratch(directory) / "encrypted"
            encrypt(snapshot, encrypted, plan.recipients)
            snapshot.unlink()
            snapshot = encrypted
        size_bytes = snapshot.stat().st_size
        if plan.command:
            _pipe_to(snapshot, plan.command)
        if plan.location is not None:
            plan.location.store(snapshot, name, progress)
    pruning_error = _prune(plan)
    return BackupResult(name, revision, size_bytes, time.monotonic() - started, pruning_error)


def _prune(plan: Plan) -> str:
    """Prune older backups, and return an error message or "". A failure does not invalidate the new backup."""
    if plan.location is not None:
        try:
            prune(plan.location, plan.keep)
        except LocationError as error:
            return str(error)
    return ""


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


def metrics_text(taken: BackupResult, at: float) -> str:
    """Return the metrics of a backup for the textfile collector of Prometheus' node exporter.

    Alert on `time() - dualmode_backup_last_success_timestamp_seconds`.
    """
    rows = (
        ("last_success_timestamp_seconds", "Unix time of the last successful backup.", round(at, 3)),
        ("last_revision", "Revision of the last successful backup.", taken.revision),
        ("last_size_bytes", "Size of the last successful backup.", taken.size_bytes),
        (
            "last_duration_seconds",
            "Time spent taking and verifying the last successful backup.",
            round(taken.took_seconds, 3),
        ),
    )
    return "".join(
        f"# HELP dualmode_backup_{name} {text}\n# TYPE dualmode_backup_{name} gauge\ndualmode_backup_{name} {value}\n"
        for name, text, value in rows
    )
