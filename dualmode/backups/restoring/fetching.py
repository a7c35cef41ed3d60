"""Provide a backup as a local, unencrypted snapshot file."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from dualmode.backups.errors import MissingKeyError
from dualmode.backups.format.encryption import decrypt
from dualmode.backups.format.names import ENCRYPTED_SUFFIX
from dualmode.backups.locations.interface import Location, Progress, no_progress


@contextmanager
def plaintext(
    location: Location, name: str, identity: Path | None, scratch: Path | None = None, progress: Progress = no_progress
) -> Iterator[Path]:
    """Yield the path of the file `name`, downloaded and decrypted if necessary, but not verified.

    `identity` is a file of age secret keys. Temporary files are kept in the directory `scratch`, by default TMPDIR,
    until the block ends. Raises LocationError, WrongKeyError, DamagedBackupError, and StartError for an invalid key.
    """
    if not name.endswith(ENCRYPTED_SUFFIX):
        with location.local_file(name, scratch, progress) as path:
            yield path
        return
    if identity is None:
        raise MissingKeyError(f"{location.address_of(name)} is encrypted, and no secret key file was given")
    with tempfile.TemporaryDirectory(prefix="dualmode-", dir=scratch) as directory:
        decrypted = Path(directory) / name.removesuffix(ENCRYPTED_SUFFIX)
        with location.local_file(name, scratch, progress) as path:
            decrypt(path, decrypted, identity, location.address_of(name))
        yield decrypted
