"""Convert the data directory of a stopped etcd member, which then continues as the same member under dualmode.

`member/snap/db` becomes the store, with etcd's consistent index as the applied index. The write-ahead log has the same
format, and its segments from that index on are copied. The first start then applies the remaining entries, as after any
crash. They are decoded during the import, so that an invalid entry is found early.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from google.protobuf.message import DecodeError

from dualmode.config.option import Mode
from dualmode.errors import StartError, StorageError
from dualmode.member.directory import store_directories
from dualmode.member.directory.log_snapshot import LogSnapshot
from dualmode.member.directory.open_member import Bootstrap, OpenMember, open_member
from dualmode.member.mixed.etcd_members import assume_checks, missing_in_any
from dualmode.member.offline.copying import copy_files
from dualmode.member.offline.dependent_entries import first_dependent_entry
from dualmode.member.offline.etcd_data import EtcdData, open_etcd_data
from dualmode.member.offline.etcd_membership import import_membership
from dualmode.member.offline.restoring import (
    ProgressCallback,
    check_is_unused,
    creating_member_dir,
    write_records,
)
from dualmode.member.state import missing_checks, requests
from dualmode.member.state.cluster.membership import Membership
from dualmode.member.state.doubts import FROM_ETCD
from dualmode.peer.member import Member
from dualmode.raft import EntryType
from dualmode.storage.backend import Backend
from dualmode.storage.bbolt.load import LoadedDatabase, load
from dualmode.storage.engines.choice import AUTO
from dualmode.storage.failures import classify
from dualmode.storage.mvcc.store import Store

#: Returns the releases of those of the given members that run etcd and respond.
ReleaseFinder = Callable[[Sequence[Member]], list[str]]


@dataclass(frozen=True, slots=True)
class Imported:
    """The result of an import. `waiting_entries` is the number of entries that the first start will apply."""

    loaded: LoadedDatabase
    members: int  # The size of the cluster according to the database.
    member_id: int
    cluster_id: int
    waiting_entries: int
    cluster_version: str | None  # None if the members had not agreed on one.
    v2_keys: list[str]  # The keys of the v2 API, which were not imported.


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
    with open_etcd_data(source, source_wal_dir or source / Mode.MEMBER / "wal", progress) as data:
        return import_data(data, target, target_wal_dir or target / Mode.MEMBER / "wal", progress, storage_engine)


def import_data(
    data: EtcdData,
    target: Path,
    wal_dir: Path,
    progress: ProgressCallback,
    engine: str,
    find_releases: ReleaseFinder | None = None,
) -> Imported:
    """Write `data` to the new data directory `target`, with its log in `wal_dir`. Raises as `import_data_dir` does."""
    check_is_unused(target, wal_dir)
    with creating_member_dir(target, wal_dir) as member_dir:
        loaded = _make_store(data, store_directories.current(member_dir), engine, progress)
        progress("copying the write-ahead log", None)
        try:
            copy_files(data.segments, wal_dir)
        except OSError as error:
            raise classify("copy the write-ahead log to", wal_dir, error) from error
        # The bootstrap settings are unused because a log exists.
        opened = open_member(member_dir, wal_dir, Bootstrap("", {}, ""), segment_bytes=0)
        try:
            members, waiting = Membership(opened.store), check_entries(opened, data.meta.consistent_index)
            peers = [member for member in members.members() if member.id != opened.member_id]
            releases = find_releases(peers) if find_releases else []
            assume_checks(opened.store, _omitted_checks(opened, data, releases), FROM_ETCD if peers else 0)
            version = members.cluster_version if members.knows_releases else None
            return Imported(loaded, len(members), opened.member_id, opened.cluster_id, waiting, version, data.v2_keys)
        finally:
            opened.close()


def _omitted_checks(opened: OpenMember, data: EtcdData, peer_releases: list[str]) -> int:
    """Return the checks that the etcd peers omit, or else those that the log has last specified.

    Raises StartError if no peer runs etcd and the result of an unapplied entry depends on the release, which etcd's
    files do not record.
    """
    if peer_releases:
        return missing_in_any(peer_releases)
    if index := first_dependent_entry(opened.store, opened.store.leases, opened.unapplied_entries()):
        # etcd 3.4 saves its applied index only with a change, or with a log snapshot.
        raise StartError(
            f"cannot convert etcd's data: etcd has yet to apply entry {index} of its log, the result depends on "
            "etcd's release, and no etcd peer has reported one. Nothing was changed. To apply the entry, start etcd "
            "once with `--snapshot-count=1`, stop it gracefully when it is healthy, and try again"
        )
    found = (missing_checks.read(entry.data) for entry in reversed(data.applied_entries))
    logged, _ = next(filter(None, found), (0, 0))
    return logged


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


def _make_store(data: EtcdData, directory: Path, engine: str, progress: ProgressCallback) -> LoadedDatabase:
    backend = Backend.open(directory, new_engine=engine)
    try:
        records = write_records(data.database, backend, "importing records", progress)
        progress("indexing the keys", None)
        loaded = load(data.database.bbolt, backend, records)
        index, term = data.meta.consistent_index, data.applied_term
        loaded.write_state(backend, index, term)
        store = Store(backend)
        store.begin_batch()
        membership = import_membership(store, data)
        if index:
            # A start reads all entries after this point into memory, and etcd keeps up to 100,000 applied ones.
            LogSnapshot(index, term, membership.conf_state()).write(store)
        store.end_batch(index, term)
    finally:
        backend.close()
    return loaded
