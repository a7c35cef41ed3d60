"""Convert the data directory of a stopped etcd member, which then continues as the same member under dualmode.

`member/snap/db` becomes the store, with etcd's consistent index as the applied index. The write-ahead log has the same
format and is copied, starting from the latest log snapshot at or before that index. The first start then applies the
remaining entries, as after any crash. They are decoded during the import, so that an invalid entry is found early.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from google.protobuf.message import DecodeError

from dualmode.config.option import Mode
from dualmode.errors import StartError, StorageError
from dualmode.member.directory import store_directories
from dualmode.member.directory.log_snapshot import LogSnapshot
from dualmode.member.directory.open_member import Bootstrap, OpenMember, open_member
from dualmode.member.offline.copying import copy_files
from dualmode.member.offline.etcd_data import find_base, members_at
from dualmode.member.offline.etcd_membership import keep_voters, recover_attributes, recover_updates
from dualmode.member.offline.restoring import (
    ProgressCallback,
    check_file,
    check_is_unused,
    creating_member_dir,
    write_records,
)
from dualmode.member.state import requests
from dualmode.member.state.cluster.membership import Membership
from dualmode.raft import EntryType
from dualmode.storage.backend import Backend
from dualmode.storage.bbolt.files import MappedFile, open_mapped
from dualmode.storage.bbolt.load import EtcdMeta, LoadedDatabase, load
from dualmode.storage.engines.choice import AUTO
from dualmode.storage.mvcc.store import Store
from dualmode.storage.wal.files import segments_from

#: An import keeps the cluster's state and membership, unlike a restore, which replaces the members.
_MEMBER_BUCKETS = (b"cluster", b"members", b"members_removed")


@dataclass(frozen=True, slots=True)
class Imported:
    """The result of an import. `waiting_entries` is the number of entries that the first start will apply."""

    loaded: LoadedDatabase
    members: int  # The size of the cluster according to the database.
    member_id: int
    cluster_id: int
    waiting_entries: int


def import_data_dir(
    source: Path,
    target: Path,
    source_wal_dir: Path | None = None,
    target_wal_dir: Path | None = None,
    progress: ProgressCallback = lambda stage, count: None,
    storage_engine: str = AUTO,
) -> Imported:
    """Convert the etcd data directory `source` into the new data directory `target`.

    Raises StartError for an unsuitable directory, and StorageError if the data is damaged or in use. A failure leaves
    nothing in `target`, and `source` is never modified.
    """
    snap_dir = source / Mode.MEMBER / "snap"
    old_wal_dir = source_wal_dir or source / Mode.MEMBER / "wal"
    wal_dir = target_wal_dir or target / Mode.MEMBER / "wal"
    if not (snap_dir / "db").is_file():
        raise StartError(f"{source} is not an etcd data dir: there is no database file {snap_dir / 'db'}")
    check_is_unused(target, wal_dir)
    with open_mapped(snap_dir / "db", lock=True) as mapped:
        check_file(mapped, progress)
        with creating_member_dir(target, wal_dir) as member_dir:
            index = EtcdMeta.read(mapped.bbolt).consistent_index
            base = find_base(snap_dir, old_wal_dir, index)
            loaded = _make_store(mapped, store_directories.current(member_dir), storage_engine, base, progress)
            progress("copying the write-ahead log", None)
            _copy_log(old_wal_dir, wal_dir, base.index)
            # The bootstrap settings are unused because a log exists.
            opened = open_member(member_dir, wal_dir, Bootstrap("", {}, ""))
            try:
                members_at_base = members_at(snap_dir, base)
                recover_attributes(opened, members_at_base)
                if members_at_base or not base.index:
                    recover_updates(opened, members_at_base, base.conf_state.learners)
                members = len(Membership(opened.store))
                return Imported(loaded, members, opened.member_id, opened.cluster_id, check_entries(opened, index))
            finally:
                opened.close()


def check_entries(opened: OpenMember, consistent_index: int) -> int:
    """Return the number of committed entries that the store lacks. Raises StorageError if one cannot be decoded."""
    storage = opened.raft_storage
    commit = storage.initial_state()[0].commit
    low = max(consistent_index + 1, storage.first_index())
    if commit < low:
        return 0
    entries = storage.entries(low, min(commit, storage.last_index()) + 1)
    for entry in entries:
        if entry.type == EntryType.NORMAL and entry.data:
            try:
                requests.decode(entry.data)
            except DecodeError:
                raise StorageError(f"entry {entry.index} of the write-ahead log is not a valid etcd request") from None
    return len(entries)


def _make_store(
    mapped: MappedFile, directory: Path, engine: str, base: LogSnapshot, progress: ProgressCallback
) -> LoadedDatabase:
    backend = Backend.open(directory, new_engine=engine)
    try:
        loaded = load(mapped.bbolt, backend, write_records(mapped, backend, "importing records", progress))
        index, term = loaded.meta.consistent_index, loaded.meta.term
        loaded.write_state(backend, index, term)
        store = Store(backend)
        store.begin_batch()
        for bucket in _MEMBER_BUCKETS:
            for key, value in mapped.bbolt.items(bucket):
                store.bucket_put(bucket, key, value)
        keep_voters(store, loaded.meta.conf_state, base)
        if base.index:
            base.write(store)
        store.end_batch(index, term)
    finally:
        backend.close()
    return loaded


def _copy_log(source: Path, target: Path, index: int) -> None:
    try:
        copy_files([path for _, _, path in segments_from(source, index)], target)
    except OSError as error:
        raise StorageError(f"cannot copy the write-ahead log from {source}: {error}") from error
