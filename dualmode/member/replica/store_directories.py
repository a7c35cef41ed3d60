"""Does: the folders of a member's store, and which of them is the one in use.

    store                   of a member that never took a snapshot
    store-<index>           taken from a snapshot of that index: in use, the newest of them
    store.incoming-<index>  complete; to be taken if the log has recorded a snapshot of that index, else dropped
    store.loading           being filled; of no use to anyone

No directory that is open is ever renamed, since RocksDB finds its files by their path.
"""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path
from typing import Final

from dualmode.runtime import log
from dualmode.storage.backend import Backend
from dualmode.storage.failures import classify
from dualmode.storage.mvcc.store import Store
from dualmode.storage.wal import WriteAheadLog, read_snapshots
from dualmode.storage.wal.files import sync_directory

_log = log.get("snapshot")
_FIRST: Final = "store"
_TAKEN: Final = "store-"
_INCOMING: Final = "store.incoming-"
_INDEX: Final = re.compile("[0-9a-f]{16}")


def loading(member_dir: Path) -> Path:
    """Where a store is filled."""
    return member_dir / "store.loading"


def incoming(member_dir: Path, index: int) -> Path:
    """Where a complete store waits for Raft's word."""
    return member_dir / f"{_INCOMING}{index:016x}"


def take(member_dir: Path, index: int) -> Path:
    """The log has recorded the snapshot of this index: gives the directory that is in use from now on. Raises
    `StorageError`; when it says that there is no room, this may be called again."""
    taken = member_dir / f"{_TAKEN}{index:016x}"
    try:
        if not taken.exists():
            incoming(member_dir, index).rename(taken)
        sync_directory(member_dir)
    except OSError as error:
        raise classify("install the snapshot in", member_dir, error) from error
    drop_older(member_dir, index)
    return taken


def drop_older(member_dir: Path, index: int) -> None:
    """Snapshots that came before the one of this index will not be taken any more."""
    for path in _named(member_dir, _INCOMING):
        if _index_of(path) <= index:
            shutil.rmtree(path, ignore_errors=True)


def current(member_dir: Path) -> Path:
    """The directory in use."""
    taken = _named(member_dir, _TAKEN)
    return taken[-1] if taken else member_dir / _FIRST


def in_use_or_waiting(member_dir: Path) -> list[Path]:
    """All that a start may need: the directory in use, and stores that the log may have recorded. For a copy."""
    return [path for path in (current(member_dir), *_named(member_dir, _INCOMING)) if path.is_dir()]


def select(member_dir: Path, wal_dir: Path) -> Path:
    """Return the store directory to start from, finishing a snapshot installation that a crash interrupted."""
    in_use = current(member_dir)
    waiting = _named(member_dir, _INCOMING)
    if waiting:
        recorded = {index for index, _ in read_snapshots(wal_dir)}
        ready = [_index_of(path) for path in waiting if _index_of(path) in recorded]
        if ready and ready[-1] > _applied_index(in_use):
            _log.warning("finishing the interrupted installation of a snapshot", snapshot_index=ready[-1])
            WriteAheadLog.open(wal_dir, ready[-1])[0].close()  # makes the snapshot record durable
            in_use = take(member_dir, ready[-1])
    return in_use


def remove_unused(member_dir: Path) -> None:
    """Delete all stores but the current one. Call this only after that one has opened successfully."""
    others = [loading(member_dir), member_dir / _FIRST, *_named(member_dir, _TAKEN), *_named(member_dir, _INCOMING)]
    in_use = current(member_dir)
    for path in others:
        if path != in_use:
            shutil.rmtree(path, ignore_errors=True)


def snapshot_index(directory: Path) -> int:
    """Return the index of the snapshot that a store directory was created from, or 0 for the first store."""
    return _index_of(directory) if directory.name.startswith(_TAKEN) else 0


def _named(member_dir: Path, prefix: str) -> list[Path]:
    """By index. Folders of other names are somebody else's and are left alone."""
    names = os.listdir(member_dir) if member_dir.is_dir() else []
    found = (name for name in names if name.startswith(prefix) and _INDEX.fullmatch(name.removeprefix(prefix)))
    return sorted((member_dir / name for name in found), key=_index_of)


def _index_of(path: Path) -> int:
    return int(path.name.rpartition("-")[2], 16)


def _applied_index(directory: Path) -> int:
    if not (directory / "CURRENT").exists():
        return -1
    backend = Backend.open(directory, read_only=True)
    try:
        return Store(backend).applied_index
    finally:
        backend.close()
