"""Does: finds out whether backups are whole. They were when they got their names; disks, and copies that were cut off,
change that."""

from __future__ import annotations

import tempfile
from collections import deque
from collections.abc import Iterable
from pathlib import Path

from dualmode.ctl.backups.directory import Backup
from dualmode.ctl.backups.encryption import decrypt, plaintext_size
from dualmode.ctl.backups.taking import verified
from dualmode.errors import StorageError
from dualmode.storage.bbolt.files import has_hash, open_mapped
from dualmode.storage.bbolt.leaf_reader import read_leaf
from dualmode.storage.bbolt.summary import newest_revision


def truncation_error(backup: Backup) -> str:
    """Why it cannot be whole, from its size and its first pages alone; empty where nothing speaks against it."""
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
    """What is wrong with a file, of which all is read; empty: nothing. `identity` opens one that is encrypted."""
    try:
        if not backup.is_encrypted:
            return name_mismatch_error(backup, verified(backup.path))
        if identity is not None:
            with tempfile.TemporaryDirectory(prefix="dualmode-") as scratch:
                plaintext = Path(scratch) / backup.path.stem
                decrypt(backup.path, plaintext, identity)
                return name_mismatch_error(backup, verified(plaintext))
    except StorageError as error:
        return str(error)
    return ""


def name_mismatch_error(backup: Backup, revision: int) -> str:
    """Whether a file with that newest revision has the name of another one; empty: it has its own."""
    if revision == backup.revision:
        return ""
    return f"{backup.path}: the file name does not match its contents, which end at revision {revision}"


def newest_revision_in(path: Path) -> int:
    """Of a file that is not encrypted, from the end of its records alone. Raises StorageError."""
    with open_mapped(path) as mapped:
        last = deque(mapped.bbolt.leaf_locations(b"key"), maxlen=1)
        return newest_revision(read_leaf(mapped.data, last[0]).keys) if last else 0


def newest_intact(backups: Iterable[Backup], identity: Path | None) -> Backup | None:
    """The first of these that is whole."""
    return next((one for one in backups if not verification_error(one, identity)), None)
