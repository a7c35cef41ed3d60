"""Check stored backups, which disk errors and interrupted copies can damage after they were verified."""

from __future__ import annotations

import tempfile
from collections import deque
from collections.abc import Iterable
from pathlib import Path

from dualmode.ctl.backups.directory import Backup
from dualmode.ctl.backups.encryption import decrypt, plaintext_size
from dualmode.ctl.backups.taking import verify_snapshot
from dualmode.errors import StorageError
from dualmode.storage.bbolt.files import has_hash, open_mapped
from dualmode.storage.bbolt.leaf_reader import read_leaf
from dualmode.storage.bbolt.summary import newest_revision


def truncation_error(backup: Backup) -> str:
    """Check quickly, from its size and first pages, whether a backup is truncated. Return the problem or ""."""
    if backup.is_encrypted:
        size_bytes = plaintext_size(backup.path)
        if size_bytes is None:
            return f"{backup.path}: not an age file"
        return "" if has_hash(size_bytes) else f"{backup.path}: the file is truncated"
    try:
        with open_mapped(backup.path) as mapped:
            return "" if mapped.has_hash else f"{backup.path}: the file is truncated and has no hash"
    except StorageError as error:
        return str(error)


def verification_error(backup: Backup, identity: Path | None) -> str:
    """Read a backup completely, and return the problem or "". An encrypted one is skipped without `identity`."""
    try:
        if not backup.is_encrypted:
            return name_mismatch_error(backup, verify_snapshot(backup.path))
        if identity is not None:
            with tempfile.TemporaryDirectory(prefix="dualmode-") as scratch:
                plaintext = Path(scratch) / backup.path.stem
                decrypt(backup.path, plaintext, identity)
                return name_mismatch_error(backup, verify_snapshot(plaintext))
    except StorageError as error:
        return str(error)
    return ""


def name_mismatch_error(backup: Backup, revision: int) -> str:
    """Return a message if `revision`, read from the file, differs from the one in its name, and "" otherwise."""
    if revision == backup.revision:
        return ""
    return f"{backup.path}: the file name does not match its contents, which end at revision {revision}"


def newest_revision_in(path: Path) -> int:
    """Return the latest revision of an unencrypted snapshot from its last leaf. Raises StorageError."""
    with open_mapped(path) as mapped:
        last = deque(mapped.bbolt.leaf_locations(b"key"), maxlen=1)
        return newest_revision(read_leaf(mapped.data, last[0]).keys) if last else 0


def newest_intact(backups: Iterable[Backup], identity: Path | None) -> Backup | None:
    """Return the first of `backups` that passes verification, if any."""
    return next((backup for backup in backups if not verification_error(backup, identity)), None)
