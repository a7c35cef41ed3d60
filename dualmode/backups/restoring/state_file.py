"""Write a past state to a file, and leave a member on the same disk its space."""

from __future__ import annotations

import errno
import os
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from io import BufferedReader
from pathlib import Path
from typing import Any, NamedTuple

from dualmode.backups.errors import LocationError
from dualmode.backups.format.encryption import encrypt
from dualmode.backups.format.folded_snapshots import Folded, KeyCounts, write_database, write_folded
from dualmode.backups.format.verification import verify_snapshot
from dualmode.backups.locations.directory import Directory
from dualmode.backups.locations.scratch import private_file, scratch_in
from dualmode.backups.locations.space import describe_full, require_space
from dualmode.backups.planning.routes import PastState
from dualmode.backups.restoring.past import Past
from dualmode.backups.restoring.state_survey import StateSurvey
from dualmode.storage.bbolt.compressed import CompressingFile


class CompressedState(NamedTuple):
    """A state in the form in which it is sent to the members."""

    file: BufferedReader
    keys: KeyCounts


@contextmanager
def compressed_state(
    past: Past, folded: Folded, reserve_bytes: int | None, survey: StateSurvey
) -> Iterator[CompressedState]:
    """Provide a state of `past` in an open file, and leave the reserve of `require_space` free. Raises StorageError.

    The file has no name, so even a kill leaves no plain text behind. `survey` counts the state's rows.
    """
    with ExitStack() as stack:
        with private_file() as path, _writing_to(path.parent):
            with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as written:
                folded = folded._replace(rows=survey.watch(folded.rows))
                check_space = partial(require_space, path.parent, reserve_bytes=reserve_bytes)
                keys = write_database(folded, CompressingFile(written), past.progress, check_space)
            file = stack.enter_context(path.open("rb"))
        yield CompressedState(file, keys)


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
    """Write `state` at `revision` as a snapshot, verify and encrypt it for any `recipients`, and create `output`.

    That last step is atomic, and the reserve of `require_space` stays free. A dry run does the same work, and discards
    the file. Raises StorageError, OSError and the errors of `Past`.
    """
    directory = output.parent if output else None
    with ExitStack() as stack:
        with _writing_to(directory or Path(tempfile.gettempdir())):
            beside = stack.enter_context(scratch_in(directory))
        # Plaintext must never be written beside encrypted files, even temporarily.
        file = stack.enter_context(private_file()) if recipients else beside / "snapshot"
        with _writing_to(file.parent):
            check_space = partial(require_space, file.parent, reserve_bytes=reserve_bytes)
            keys = write_folded(past.folded(state, revision), file, past.progress, check_space)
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
