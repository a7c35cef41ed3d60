"""The backup that a command reads, named by a file or by a location whose newest backup is meant."""

from __future__ import annotations

from pathlib import Path

from dualmode.backups.names import ENCRYPTED_SUFFIX
from dualmode.ctl.errors import bad_arguments


def require_identity(name: str, identity: Path | None) -> None:
    """Raise CommandError if the file `name` is encrypted and --identity was not given."""
    if name.endswith(ENCRYPTED_SUFFIX) and identity is None:
        raise bad_arguments(f"{name} is encrypted: specify the secret key file with --identity")
