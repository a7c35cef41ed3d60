"""Export the data directory of a stopped member as an etcd snapshot.

After a crash the store lags behind the write-ahead log, so the missing entries are applied to a temporary copy of the
store first. The source is never modified.

Every entry in the log is applied, as with --force-new-cluster. The commit index on disk can be lower than what the
member acknowledged, so stopping there would lose writes.
"""

from __future__ import annotations

import hashlib
import tempfile
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from dualmode.config.option import Mode
from dualmode.config.settings import CoreSettings
from dualmode.errors import StartError, StorageError
from dualmode.member.directory import store_directories
from dualmode.member.directory.kept_version import version_to_pass_on
from dualmode.member.directory.open_member import OpenMember
from dualmode.member.log_replay import apply_log
from dualmode.member.offline.copying import open_copy
from dualmode.member.offline.importing import Imported, import_data_dir
from dualmode.member.offline.restoring import ProgressCallback, check_file
from dualmode.member.snapshots.conf_state import encode_conf_state
from dualmode.member.state.cluster.membership import Membership
from dualmode.member.state.doubts import Doubts
from dualmode.raft import ConfState
from dualmode.runtime import platform
from dualmode.runtime.directories import sync_directory
from dualmode.storage.backend import Backend
from dualmode.storage.bbolt.dump import OLDEST_RESTORING_RELEASE, Dump
from dualmode.storage.bbolt.files import open_mapped
from dualmode.storage.bbolt.writer import Writer
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.store import Store

_APPLYING: Final = "applying the write-ahead log"


@dataclass(frozen=True, slots=True)
class Exported:
    """The result of an export."""

    revision: int
    records: int
    #: Entries that were only in the write-ahead log.
    replayed_entries: int
    #: Those of them that a member of a larger cluster had not recorded as committed.
    unconfirmed_entries: int
    #: Whether the member doubts that it has applied etcd's entries as its peers have.
    has_doubts: bool = False
    #: The result of converting a copy of the data, if that was etcd's.
    imported: Imported | None = None


def export_member(
    member_dir: Path,
    wal_dir: Path,
    target: Path,
    progress: ProgressCallback,
    accepts_lost_end: bool = False,
    accepts_damaged_keys: bool = False,
) -> Exported:
    """Write the member's data to the snapshot file `target`, which appears only once it is complete.

    The caller must hold the lock of `member_dir`. Raises StartError for an unusable `target`, and StorageError if the
    data is damaged or the disk is full. With `accepts_lost_end`, the log may lack its last synced writes. With
    `accepts_damaged_keys`, the records must be readable and complete, but need not match the store's digest.
    """
    _check_target(target, member_dir, wal_dir)
    try:
        with tempfile.TemporaryDirectory(prefix=".export-", dir=target.parent) as scratch:
            file = Path(scratch, "snapshot")
            opened = open_copy(
                member_dir,
                wal_dir,
                Path(scratch),
                Path(scratch, "wal"),
                progress,
                accepts_lost_end=accepts_lost_end,
                accepts_damaged_keys=accepts_damaged_keys,
            )
            try:
                applied, last = opened.store.applied_index, opened.raft_storage.last_index()
                is_sole_voter = opened.conf_state.voters == (opened.member_id,)
                committed = last if is_sole_voter else max(applied, opened.raft_storage.initial_state()[0].commit)
                progress(_APPLYING, None)
                apply_log(opened, CoreSettings(member_dir.parent), lambda index: progress(_APPLYING, index - applied))
                if accepts_damaged_keys:
                    _drop_digest(opened)
                kept_version = version_to_pass_on(member_dir, Membership(opened.store).cluster_version)
                write_database(opened, file, progress, is_snapshot=True, kept_version=kept_version)
                state, doubts = opened.store.state, Doubts(opened.store)
            finally:
                opened.close()
            file.replace(target)
            sync_directory(target.parent)
    except OSError as error:
        raise StorageError(f"cannot export to {target}: {error.strerror}") from error
    return Exported(state.revision, state.record_count, last - applied, last - committed, doubts.is_unconfirmed)


def export_etcd_member(data_dir: Path, wal_dir: Path | None, target: Path, progress: ProgressCallback) -> Exported:
    """Do what `export_member` does for a stopped etcd member, through a temporary converted copy of its data."""
    _check_target(target, data_dir / Mode.MEMBER, wal_dir or data_dir / Mode.MEMBER / "wal")
    try:
        with tempfile.TemporaryDirectory(prefix=".export-", dir=target.parent) as scratch:
            imported = import_data_dir(data_dir, Path(scratch), wal_dir, progress=progress)
            member_dir = Path(scratch, Mode.MEMBER)
            return replace(export_member(member_dir, member_dir / "wal", target, progress), imported=imported)
    except OSError as error:
        raise StorageError(f"cannot export to {target}: {error.strerror}") from error


def export_replaced(member_dir: Path, target: Path, progress: ProgressCallback) -> Exported:
    """Write the state that the last restore has replaced to `target`, as `export_member` does with the current one."""
    _check_target(target, member_dir)
    if not (kept := store_directories.replaced(member_dir)):
        raise StartError(f"cannot export a replaced state: {member_dir} has none; try another member")
    try:
        with (
            tempfile.TemporaryDirectory(prefix=".export-", dir=target.parent) as scratch,
            closing(Backend.open(kept[-1].directory, read_only=True)) as backend,
        ):
            store, file = Store(backend), Path(scratch, "snapshot")
            _write_backend(backend, Membership(store).conf_state(), file, progress, is_snapshot=True)
            file.replace(target)
            sync_directory(target.parent)
    except OSError as error:
        raise StorageError(f"cannot export to {target}: {error.strerror}") from error
    return Exported(store.revision, store.state.record_count, 0, 0)


def _check_target(target: Path, *directories: Path) -> None:
    if target.is_dir() or any(target.resolve().is_relative_to(directory.resolve()) for directory in directories):
        raise StartError(f"cannot export to {target}: specify a file outside of {' and '.join(map(str, directories))}")


def _drop_digest(opened: OpenMember) -> None:
    batch = opened.backend.new_batch()
    batch.delete(rows.DIGEST)
    opened.backend.write(batch)


def write_database(
    opened: OpenMember, path: Path, progress: ProgressCallback, *, is_snapshot: bool, kept_version: str = ""
) -> None:
    """Write the store as etcd's database, then sync and check the file. Raises OSError or StorageError.

    A snapshot ends with its SHA-256, and declares a cluster version that older releases can restore.
    """
    _write_backend(opened.backend, opened.conf_state, path, progress, is_snapshot, kept_version)


def _write_backend(
    backend: Backend,
    conf_state: ConfState,
    path: Path,
    progress: ProgressCallback,
    is_snapshot: bool,
    kept_version: str = "",
) -> None:
    stage = "writing the snapshot" if is_snapshot else "writing the database"
    progress(stage, None)
    path.touch(mode=0o600)
    view = backend.view(rows.RECORDS, has_twin=True)
    try:
        with path.open("r+b") as file:
            readable_by = OLDEST_RESTORING_RELEASE if is_snapshot else None
            dump = Dump(view, encode_conf_state(conf_state), readable_by, kept_version)
            for _ in dump.write(Writer(file)):
                progress(stage, dump.records_written)
            if is_snapshot:
                file.seek(0)
                file.write(hashlib.file_digest(file, "sha256").digest())
            file.flush()
            platform.sync_file(file.fileno())
    finally:
        view.close()
    with open_mapped(path) as mapped:
        check_file(mapped, progress)
