"""Convert the data directory of a stopped etcd member, which then continues as the same member under dualmode.

`member/snap/db` becomes the store, with etcd's consistent index as the applied index. The write-ahead log has the same
format and is copied, starting from the latest log snapshot at or before that index. The first start then applies the
remaining entries, as after any crash. They are decoded during the import, so that an invalid entry is found early.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from google.protobuf.message import DecodeError
from google_crc32c import value as crc32c

from dualmode.api import membershippb, raftpb, snappb
from dualmode.config.option import Mode
from dualmode.errors import StartError, StorageError
from dualmode.member.directory import store_directories
from dualmode.member.directory.log_snapshot import LogSnapshot
from dualmode.member.directory.open_member import Bootstrap, OpenMember, open_member
from dualmode.member.offline.copying import copy_files
from dualmode.member.offline.restoring import (
    ProgressCallback,
    check_file,
    check_is_unused,
    creating_member_dir,
    write_records,
)
from dualmode.member.snapshots import v2_store
from dualmode.member.snapshots.conf_state import decode_conf_state
from dualmode.member.state import requests
from dualmode.member.state.cluster.membership import Membership
from dualmode.peer.codec import conf_state_of
from dualmode.peer.member import Member
from dualmode.raft import ConfChange, ConfChangeType, Entry, EntryType
from dualmode.storage.backend import Backend
from dualmode.storage.bbolt.files import MappedFile, open_mapped
from dualmode.storage.bbolt.load import EtcdMeta, LoadedDatabase, load
from dualmode.storage.engines.choice import AUTO
from dualmode.storage.mvcc.store import Store
from dualmode.storage.wal import read_snapshots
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
                members_at_base = _members_at(snap_dir, base)
                _recover_attributes(opened, members_at_base)
                if members_at_base or not base.index:
                    _recover_updates(opened, members_at_base, base.conf_state.learners)
                members = len(Membership(opened.store))
                return Imported(loaded, members, opened.member_id, opened.cluster_id, check_entries(opened, index))
            finally:
                opened.close()


def find_base(snap_dir: Path, wal_dir: Path, consistent_index: int) -> LogSnapshot:
    """Return the latest log snapshot at or before `consistent_index`, from which the log is replayed.

    Its index is 0 if the log is complete from the first entry. Raises StorageError if there is none.
    """
    recorded = [record for record in read_snapshots(wal_dir) if record[0] <= consistent_index]
    for index, term in sorted(recorded, reverse=True):
        if not index:
            return LogSnapshot()
        if _snap_file(snap_dir, index, term).exists():
            return LogSnapshot(index, term, conf_state_of(_read_snap(snap_dir, index, term).metadata.conf_state))
    raise StorageError(f"{wal_dir}: no log snapshot at or before the applied index {consistent_index}")


def _snap_file(snap_dir: Path, index: int, term: int) -> Path:
    return snap_dir / f"{term:016x}-{index:016x}.snap"


def _read_snap(snap_dir: Path, index: int, term: int) -> raftpb.Snapshot:
    """Read one of etcd's `.snap` files. Raises StorageError if the file is damaged."""
    path = _snap_file(snap_dir, index, term)
    try:
        outer = snappb.snapshot.FromString(path.read_bytes())
        if crc32c(outer.data) != outer.crc:
            raise StorageError(f"{path}: checksum mismatch")
        snapshot = raftpb.Snapshot.FromString(outer.data)
    except OSError as error:
        raise StorageError(f"cannot read {path}: {error.strerror}") from error
    except DecodeError:
        raise StorageError(f"{path}: not an etcd snapshot file") from None
    metadata = snapshot.metadata
    if (metadata.index, metadata.term) != (index, term):
        raise StorageError(f"{path}: the file name does not match its index {metadata.index} and term {metadata.term}")
    return snapshot


def _members_at(snap_dir: Path, base: LogSnapshot) -> Sequence[Member]:
    """Return the members in the v2 store of a log snapshot, or none if it has no v2 store with members."""
    data = _read_snap(snap_dir, base.index, base.term).data if base.index else b""
    try:
        return v2_store.decode(data).members
    except StorageError:
        return ()


def _recover_attributes(opened: OpenMember, members_at_base: Sequence[Member]) -> None:
    """Store the names and client URLs that the members had published at the consistent index.

    etcd 3.5 leaves them out of its database, and recovers them from its v2 store and its log as this does.
    """
    store = opened.store
    membership = Membership(store)
    store.begin_batch()
    for member in members_at_base:
        if member.name or member.client_urls:
            membership.set_attributes(member.id, member.name, list(member.client_urls))
    for entry in _applied_entries(opened):
        if entry.type != EntryType.NORMAL or not entry.data or requests.is_key_value_request(entry.data):
            continue
        with suppress(DecodeError):  # etcd has applied the entry, and it is not needed again
            request = requests.decode(entry.data).request
            if isinstance(request, membershippb.ClusterMemberAttrSetRequest):
                attributes = request.member_attributes
                membership.set_attributes(request.member_ID, attributes.name, list(attributes.client_urls))
    store.end_batch(store.state.applied_index, store.state.applied_term)


def _recover_updates(opened: OpenMember, members_at_base: Sequence[Member], learners_at_base: Sequence[int]) -> None:
    """Store the peer URLs and the learners that Raft had at the consistent index.

    After a `member update`, some etcd releases keep the old URLs in their database, and others list a learner as a
    voter. The log also holds the changes that etcd rejected, so this follows all members' URLs to reject the same ones.
    """
    store = opened.store
    membership = Membership(store)
    urls = {member.id: member.peer_urls for member in members_at_base}
    learners = set(learners_at_base)
    for entry in _applied_entries(opened):
        if entry.type != EntryType.CONF_CHANGE:
            continue
        change = ConfChange.decode(entry.data)
        member_id = change.node_id
        was_admitted = membership.get(member_id) is not None or membership.is_removed(member_id)
        if change.type == ConfChangeType.ADD_NODE:  # a promotion, if the member exists
            learners.discard(member_id)
        if change.type == ConfChangeType.REMOVE_NODE:
            urls.pop(member_id, None)
        elif was_admitted and (member_id in urls) == (change.type == ConfChangeType.UPDATE_NODE):
            wanted = Member.from_json(json.loads(change.context)).peer_urls
            if all(set(wanted).isdisjoint(taken) for other, taken in urls.items() if other != member_id):
                urls[member_id] = wanted
                if change.type == ConfChangeType.ADD_LEARNER_NODE:
                    learners.add(member_id)
    store.begin_batch()
    for member in membership.members():
        recovered = replace(member, peer_urls=urls.get(member.id) or member.peer_urls)
        if member.id in learners and not member.is_learner:
            recovered = replace(recovered, is_learner=True, is_promotable=False)
        membership.put(recovered)
    store.end_batch(store.state.applied_index, store.state.applied_term)


def _applied_entries(opened: OpenMember) -> Iterator[Entry]:
    """Yield the entries after the log snapshot that etcd had applied."""
    log = opened.raft_storage
    for index in range(log.first_index(), min(opened.store.state.applied_index, log.last_index()) + 1):
        yield from log.entries(index, index + 1)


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
        _keep_voters(store, loaded.meta.conf_state, base)
        if base.index:
            base.write(store)
        store.end_batch(index, term)
    finally:
        backend.close()
    return loaded


def _keep_voters(store: Store, encoded_conf_state: bytes, base: LogSnapshot) -> None:
    """Mark as voters the members that Raft knows as voters.

    Some etcd releases leave a promoted member marked as a learner in the database. A voter never becomes a learner
    again, so an older Raft configuration is reliable too.
    """
    voters = {*base.conf_state.voters, *(decode_conf_state(encoded_conf_state).voters if encoded_conf_state else ())}
    membership = Membership(store)
    for member in membership.members():
        if member.is_learner and member.id in voters:
            membership.put(replace(member, is_learner=False))


def _copy_log(source: Path, target: Path, index: int) -> None:
    try:
        copy_files([path for _, _, path in segments_from(source, index)], target)
    except OSError as error:
        raise StorageError(f"cannot copy the write-ahead log from {source}: {error}") from error
