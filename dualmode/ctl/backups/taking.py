"""Take one backup: download a snapshot, verify it, encrypt it, and store it.

A backup succeeds once its hash and structure are verified and it has reached its destinations: the directory, a command
that exits with status 0, or both. Older backups are deleted only after that.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from dualmode.ctl.backups.directory import backup_name, next_timestamp, prune, publish
from dualmode.ctl.backups.encryption import encrypt
from dualmode.ctl.backups.retention import KeepRule
from dualmode.errors import StorageError
from dualmode.storage.bbolt.check import check
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.bbolt.summary import summarise

METRICS_FILE_NAME: Final = "backup.prom"
_SCRATCH: Final = ".taking-"
#: A temporary directory older than this was left by a process that was killed.
_STALE_SECONDS: Final = 24 * 3600.0

#: Saves a snapshot of a running member to the given path.
Save = Callable[[Path], object]


@dataclass(frozen=True, slots=True)
class Plan:
    """The destinations, retention and encryption of backups."""

    directory: Path | None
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


def take(plan: Plan, save: Save) -> BackupResult:
    """Take a backup according to `plan`.

    Raises StorageError or the errors of `save`; existing backups are then kept.
    """
    taken_at, started = time.time(), time.monotonic()
    if plan.directory is not None:
        taken_at = next_timestamp(plan.directory, taken_at)
        _remove_stale_scratch(plan.directory)
    with ExitStack() as scratches:

        def scratch(directory: Path | None) -> Path:
            return Path(scratches.enter_context(tempfile.TemporaryDirectory(prefix=_SCRATCH, dir=directory)))

        # If backups are encrypted, plaintext must never be written to their directory, even temporarily.
        snapshot = scratch(None if plan.recipients else plan.directory) / "snapshot"
        save(snapshot)
        revision = verify_snapshot(snapshot)
        name = backup_name(taken_at, revision, bool(plan.recipients))
        if plan.recipients:
            encrypted = scratch(plan.directory) / "encrypted"
            encrypt(snapshot, encrypted, plan.recipients)
            snapshot.unlink()
            snapshot = encrypted
        size_bytes = snapshot.stat().st_size
        if plan.command:
            _pipe_to(snapshot, plan.command)
        if plan.directory is not None:
            publish(plan.directory, snapshot, name)
    pruning_error = _prune(plan)
    return BackupResult(name, revision, size_bytes, time.monotonic() - started, pruning_error)


def _prune(plan: Plan) -> str:
    """Prune older backups, and return an error message or "". A failure does not invalidate the new backup."""
    if plan.directory is not None:
        try:
            prune(plan.directory, plan.keep)
        except OSError as error:
            return f"{error.filename}: {error.strerror}"
    return ""


def _remove_stale_scratch(directory: Path) -> None:
    """Delete the temporary directories that killed processes left in `directory`."""
    for path in directory.glob(f"{_SCRATCH}*"):
        with suppress(OSError):
            if time.time() - path.stat().st_mtime > _STALE_SECONDS:
                shutil.rmtree(path)


def verify_snapshot(snapshot: Path) -> int:
    """Verify the hash and the structure of a snapshot, and return its latest revision. Raises StorageError."""
    with open_mapped(snapshot) as mapped:
        mapped.check_hash()
        check(mapped.bbolt)
        return summarise(mapped.bbolt).revision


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
