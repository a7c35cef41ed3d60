"""Does: takes one backup: asks a member for a snapshot, opens and verifies it, encrypts it, and hands it over.

A backup counts when its hash is the one that the member sent, all its pages hold together, and it has its name in the
folder, or the command that was given it has ended well. Nothing older goes before that.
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

from dualmode.ctl.backups.directory import drop_old, name_of, next_timestamp, publish
from dualmode.ctl.backups.encryption import encrypt
from dualmode.ctl.backups.retention import KeepRule
from dualmode.errors import StorageError
from dualmode.storage.bbolt.check import check
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.bbolt.summary import summarise

METRICS_FILE_NAME: Final = "backup.prom"
_SCRATCH: Final = ".taking-"
#: What lies there for longer was left by a program that was killed.
_STALE_SECONDS: Final = 24 * 3600.0

#: Writes a snapshot of a running member into a file.
Save = Callable[[Path], object]


@dataclass(frozen=True, slots=True)
class Plan:
    """Where backups go, and how."""

    directory: Path | None
    #: Gets each backup on its standard input.
    command: str
    keep: KeepRule
    #: From `encryption.read_recipients`. Backups are not encrypted if this is empty.
    recipients: Sequence[Any] = ()


@dataclass(frozen=True, slots=True)
class Taken:
    """What came of it."""

    name: str
    revision: int
    size_bytes: int
    took_seconds: float
    #: Why older ones that were to go are still there; empty: they are not.
    pruning_error: str = ""


def take(plan: Plan, save: Save) -> Taken:
    """Raises StorageError, or what `save` raises; then nothing has changed."""
    taken_at, started = time.time(), time.monotonic()
    if plan.directory is not None:
        taken_at = next_timestamp(plan.directory, taken_at)
        _remove_stale_scratch(plan.directory)
    with ExitStack() as scratches:

        def scratch(directory: Path | None) -> Path:
            return Path(scratches.enter_context(tempfile.TemporaryDirectory(prefix=_SCRATCH, dir=directory)))

        # Who encrypts trusts the folder with nothing that others could read, not for a moment.
        snapshot = scratch(None if plan.recipients else plan.directory) / "snapshot"
        save(snapshot)
        revision = verified(snapshot)
        name = name_of(taken_at, revision, bool(plan.recipients))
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
    pruning_error = _drop_old(plan)
    return Taken(name, revision, size_bytes, time.monotonic() - started, pruning_error)


def _drop_old(plan: Plan) -> str:
    """Why not, if it could not be done: the new one is there in any case."""
    if plan.directory is not None:
        try:
            drop_old(plan.directory, plan.keep)
        except OSError as error:
            return f"{error.filename}: {error.strerror}"
    return ""


def _remove_stale_scratch(directory: Path) -> None:
    """Of what was left there when a program was killed."""
    for path in directory.glob(f"{_SCRATCH}*"):
        with suppress(OSError):
            if time.time() - path.stat().st_mtime > _STALE_SECONDS:
                shutil.rmtree(path)


def verified(snapshot: Path) -> int:
    """Its newest revision, once all of it has been read and found whole. Raises StorageError."""
    with open_mapped(snapshot) as mapped:
        mapped.check_hash()
        check(mapped.bbolt)
        return summarise(mapped.bbolt).revision


def command_line(text: str) -> str:
    """A command that can be run, as far as its words go. Raises ValueError."""
    if text and not shlex.split(text):
        raise ValueError("the command is empty")
    return text


def _pipe_to(snapshot: Path, command: str) -> None:
    with open(snapshot, "rb") as file:
        try:
            code = subprocess.run(shlex.split(command), stdin=file, check=False).returncode  # noqa: S603 - the operator's
        except OSError as error:
            raise StorageError(f"cannot run {command}: {error.strerror}") from None
        read_bytes, size_bytes = os.lseek(file.fileno(), 0, os.SEEK_CUR), os.fstat(file.fileno()).st_size
    if code:
        raise StorageError(f"--to-command did not store the backup: {command} exited with status {code}")
    if 0 < read_bytes < size_bytes:  # who has opened it anew, as /dev/stdin, has not moved this one
        raise StorageError(
            f"--to-command did not store the backup: {command} read only {read_bytes} of {size_bytes} bytes"
        )


def metrics_text(taken: Taken, at: float) -> str:
    """An alert goes by the first one: `time() - dualmode_backup_last_success_timestamp_seconds`."""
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
