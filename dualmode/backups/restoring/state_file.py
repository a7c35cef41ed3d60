"""Write a past state to a snapshot file, and leave a member on the same disk its space."""

from __future__ import annotations

import errno
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from dualmode.backups.errors import LocationError
from dualmode.backups.format.encryption import encrypt
from dualmode.backups.format.folded_snapshots import KeyCounts
from dualmode.backups.format.verification import verify_snapshot
from dualmode.backups.locations.directory import Directory
from dualmode.backups.locations.scratch import private_file, scratch_in
from dualmode.backups.locations.space import describe_full, require_space
from dualmode.backups.planning.routes import PastState
from dualmode.backups.restoring.past import Past


def write_state(past: Past, state: PastState, revision: int, file: Path, reserve_bytes: int | None) -> KeyCounts:
    """Write `state` at `revision` to `file`, and leave the reserve of `require_space` free. Raises StorageError."""
    with _writing_to(file.parent):
        return past.write(state, revision, file, partial(require_space, file.parent, reserve_bytes=reserve_bytes))


def export_state(
    past: Past,
    state: PastState,
    revision: int,
    output: Path | None,
    recipients: Sequence[Any] = (),
    reserve_bytes: int | None = 0,
    *,
    is_dry_run: bool = False,
) -> KeyCounts:
    """Do what `write_state` does, but verify the file, encrypt it for any `recipients`, and create `output` atomically.

    A dry run does the same work, and discards the file. Raises StorageError, OSError and the errors of `Past`.
    """
    directory = output.parent if output else None
    with ExitStack() as stack:
        with _writing_to(directory or Path(tempfile.gettempdir())):
            beside = stack.enter_context(scratch_in(directory))
        # Plaintext must never be written beside encrypted files, even temporarily.
        file = stack.enter_context(private_file()) if recipients else beside / "snapshot"
        keys = write_state(past, state, revision, file, reserve_bytes)
        verify_snapshot(file, past.progress)
        require_space(beside, file.stat().st_size if recipients else 0, reserve_bytes)
        if recipients:
            encrypt(file, encrypted := beside / "encrypted", recipients)
            file = encrypted
        if output and not is_dry_run:
            Directory(output.parent).store(file, output.name, past.progress)
    return keys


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
