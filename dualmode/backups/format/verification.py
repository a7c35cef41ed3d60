"""Verify backups: quickly from their first bytes, or completely."""

from __future__ import annotations

import shlex
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from dualmode.backups.errors import DamagedBackupError, LocationError
from dualmode.backups.format.encryption import plaintext_size
from dualmode.backups.format.listing import Backup
from dualmode.backups.format.names import parse_name
from dualmode.backups.locations.interface import Progress, no_progress
from dualmode.errors import StorageError
from dualmode.storage.bbolt.check import check
from dualmode.storage.bbolt.files import HASH_BYTES, has_hash, open_mapped
from dualmode.storage.bbolt.leaf_reader import read_leaf
from dualmode.storage.bbolt.reader import BboltFile
from dualmode.storage.bbolt.summary import newest_revision, summarise

#: Enough for an age header, and for both meta pages of a bbolt file.
_HEAD_BYTES: Final = 1 << 17


def check_not_truncated(backup: Backup) -> None:
    """Check a backup's size against its first bytes, which needs no key. Raises DamagedBackupError."""
    if not backup.size_bytes:
        raise _damaged(backup, "the file is empty")
    head = backup.location.read_start(backup.name, _HEAD_BYTES)
    size_bytes = plaintext_size(head, backup.size_bytes) if backup.is_encrypted else backup.size_bytes
    if size_bytes is None:
        raise _damaged(backup, "not an age file")
    if not has_hash(size_bytes):
        raise _damaged(backup, "the file is truncated and has no hash")
    if not backup.is_encrypted:
        try:
            BboltFile(head, size_bytes - HASH_BYTES)
        except StorageError as error:
            raise _damaged(backup, str(error)) from None


def verify_snapshot(snapshot: Path, progress: Progress = no_progress, checks_hash: bool = True) -> int:
    """Verify the hash and the structure of a snapshot, and return its latest revision. Raises StorageError."""
    with open_mapped(snapshot) as mapped:
        if checks_hash:
            mapped.check_hash()
        check(mapped.bbolt, lambda count: progress("checking the file", count))
        return summarise(mapped.bbolt, lambda count: progress("checking the revisions", count)).revision


def verify_backup(backup: Backup, snapshot: Path, progress: Progress = no_progress, checks_hash: bool = True) -> None:
    """Verify `snapshot`, the plaintext of `backup`. Raises DamagedBackupError, or LocationError if it is unreadable."""
    with reported_as_damage(str(backup), snapshot):
        if checks_hash and backup.has_impossible_size and not parse_name(backup.name):
            raise StorageError(
                "snapshot missing hash; if it was copied from an etcd data directory, `dualmode backup prepare "
                f"{shlex.quote(str(backup))} --skip-hash-check --output FILE` makes a backup of it"
            )
        revision = verify_snapshot(snapshot, progress, checks_hash)
    if checks_hash and revision != backup.revision:
        raise _damaged(backup, f"the file name does not match its contents, which end at revision {revision}")


@contextmanager
def reported_as_damage(address: str, snapshot: Path) -> Iterator[None]:
    """Turn a StorageError about `snapshot`, the plaintext of `address`, into DamagedBackupError or LocationError."""
    try:
        yield
    except StorageError as error:
        if isinstance(error.__cause__, OSError):
            raise LocationError(str(error)) from None
        raise _damaged(address, str(error).removeprefix(f"{snapshot}: ")) from None


def _damaged(backup: Backup | str, cause: str) -> DamagedBackupError:
    return DamagedBackupError(f"{backup} is damaged ({cause})")


def newest_revision_in(path: Path) -> int:
    """Return the latest revision of an unencrypted snapshot from its last leaf. Raises StorageError."""
    with open_mapped(path) as mapped:
        last = deque(mapped.bbolt.leaf_locations(b"key"), maxlen=1)
        return newest_revision(read_leaf(mapped.data, last[0]).keys) if last else 0
