"""Operations on the data directory of a member that is not running. `main` passes this module to `ctl`."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from dualmode import datadir
from dualmode.config.option import Mode
from dualmode.errors import InUseError, StartError, StorageError
from dualmode.member.directory import store_directories
from dualmode.member.directory.start_checks import StoredState
from dualmode.member.directory.vote_floor import unused_term
from dualmode.member.offline.copying import Copied, copy_member
from dualmode.member.offline.exporting import Exported, export_etcd_member, export_member, export_replaced
from dualmode.member.offline.importing import import_data_dir
from dualmode.member.offline.restoring import ProgressCallback, RestorePlan, restore_snapshot
from dualmode.storage.backend import Backend
from dualmode.storage.bbolt.load import LoadedDatabase
from dualmode.storage.directory_lock import DirectoryLock
from dualmode.storage.mvcc import rows

__all__ = ["copy_data_dir", "defragment", "export", "import_data_dir", "restore"]


class Sizes(NamedTuple):
    """The size of a store on disk before and after a defragmentation."""

    before_bytes: int
    after_bytes: int


def restore(source: Path, progress: ProgressCallback, raises_term: bool = False, **plan: Any) -> LoadedDatabase:
    """Create the data directory of a new cluster's member from a snapshot; see `restore_snapshot`.

    `raises_term` starts the member in a term that the lost cluster cannot have reached. With the same flags the cluster
    keeps its ID, and Patroni rejects every response that has a known cluster ID and a lower term.
    """
    choose_term = (lambda term: unused_term(term, time.time())) if raises_term else None
    return restore_snapshot(source, RestorePlan(**plan, choose_term=choose_term), progress)


def copy_data_dir(
    source: Path, target: Path, wal_dir: Path | None, target_wal_dir: Path | None, progress: ProgressCallback
) -> Copied:
    """Copy the member in `source` into a data directory for a new single-member cluster; see `copy_member`."""
    with stopped_member(source, wal_dir) as member_dir:
        return copy_member(member_dir, wal_dir or member_dir / "wal", target, target_wal_dir, progress)


def export(
    data_dir: Path,
    target: Path,
    wal_dir: Path | None,
    progress: ProgressCallback,
    accepts_lost_end: bool = False,
    accepts_damaged_keys: bool = False,
    is_replaced: bool = False,
) -> Exported:
    """Write a stopped member's data to the etcd snapshot `target`; see `export_member`."""
    # A member's advice to export another's data cannot know which program that one runs.
    if datadir.read_listing(data_dir, wal_dir).has_etcd_data:
        if accepts_lost_end or accepts_damaged_keys or is_replaced:
            raise StartError(f"{data_dir} was written by etcd, so its export takes no other flag than --wal-dir")
        return export_etcd_member(data_dir, wal_dir, target, progress)
    with stopped_member(data_dir, wal_dir) as member_dir:
        if is_replaced:
            return export_replaced(member_dir, target, progress)
        return export_member(
            member_dir, wal_dir or member_dir / "wal", target, progress, accepts_lost_end, accepts_damaged_keys
        )


def defragment(data_dir: Path) -> Sizes:
    """Reclaim the unused disk space of a stopped member's store. Raises StorageError or StartError."""
    with stopped_member(data_dir) as member_dir:
        store_dir = store_directories.current(member_dir)
        if not StoredState.read(store_dir).exists:  # Raises for a damaged store before anything is modified.
            raise StorageError(f"there is no store in {member_dir}: this member has never run")
        backend = Backend.open(store_dir)
        try:
            before_bytes = backend.size_bytes()
            for low, high in rows.GROWING:
                backend.compact(low, high)
            return Sizes(before_bytes, backend.size_bytes())
        finally:
            backend.close()


@contextmanager
def stopped_member(data_dir: Path, wal_dir: Path | None = None) -> Iterator[Path]:
    """Lock the member directory in `data_dir` and yield it.

    Raises StartError if `data_dir` does not belong to a member, and InUseError if the member is running.
    """
    datadir.check_is_member(datadir.read_listing(data_dir, wal_dir))
    try:
        lock = DirectoryLock(data_dir / Mode.MEMBER)
    except InUseError:
        raise InUseError(f"{data_dir} is in use by a running member: stop the member first") from None
    try:
        yield data_dir / Mode.MEMBER
    finally:
        lock.release()
