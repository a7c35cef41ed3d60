"""Build data directories in the form that etcd leaves them."""

from __future__ import annotations

import io
import json
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from google_crc32c import value as crc32c

from dualmode.api import etcdserverpb, raftpb, snappb
from dualmode.member.snapshots import v2_store
from dualmode.member.snapshots.conf_state import encode_conf_state
from dualmode.member.state import requests
from dualmode.member.state.cluster.conf_changes import add_member_entry
from dualmode.peer.member import Member
from dualmode.raft import ConfChange, ConfState, Entry, EntryType, HardState
from dualmode.storage.backend import Backend
from dualmode.storage.bbolt.dump import dump
from dualmode.storage.bbolt.writer import Writer
from dualmode.storage.mvcc.store import Store
from dualmode.storage.wal import WriteAheadLog

MEMBER = Member(0xBEEF, ("http://localhost:2380",), "old")


def put_entry(index: int) -> Entry:
    data = etcdserverpb.PutRequest(key=b"k%d" % index, value=b"v").SerializeToString()
    return Entry(EntryType.NORMAL, 2, index, requests.encode(requests.PUT, data, index))


class EtcdDir:
    """An etcd data directory.

    Entry 1 adds the member, 2 sets the cluster version, 3 sets its attributes (both v2), and the rest are puts.
    `changes` take the place of the first puts in the log, and the database ignores them. Instead it lists `others`,
    the IDs in `removed`, and `voters` in Raft's configuration.
    """

    def __init__(
        self,
        path: Path,
        changes: Sequence[ConfChange] = (),
        others: Sequence[Member] = (),
        removed: Sequence[int] = (),
        voters: Sequence[int] = (),
    ) -> None:
        self.path = path
        self.changes = changes
        self.others = others
        self.removed = removed
        self.voters = voters
        self.wal_dir = path / "member" / "wal"
        self.snap_dir = path / "member" / "snap"

    def write(self, applied: int, logged: int, committed: int, snapshot: int = 0) -> None:
        """Write a directory whose database, log end, commit index and log snapshot are at these entries."""
        self.snap_dir.mkdir(parents=True)
        self.write_log(logged, committed, snapshot)
        self.write_database(applied)
        if snapshot:
            self.write_snap(snapshot)

    def write_log(self, logged: int, committed: int, snapshot: int) -> None:
        metadata = etcdserverpb.Metadata(NodeID=MEMBER.id, ClusterID=0xC0FFEE).SerializeToString()
        log = WriteAheadLog.create(self.wal_dir, metadata, segment_bytes=1 << 16)
        attributes = etcdserverpb.Request(
            ID=3, Method="PUT", Path="/0/members/beef/attributes", Val='{"name":"old","clientURLs":["http://c:1"]}'
        )
        version = etcdserverpb.Request(ID=2, Method="PUT", Path="/0/version", Val="3.5.0")
        entries = [
            add_member_entry(1, 1, MEMBER),
            Entry(EntryType.NORMAL, 2, 2, version.SerializeToString()),
            Entry(EntryType.NORMAL, 2, 3, attributes.SerializeToString()),
            *(Entry(EntryType.CONF_CHANGE, 2, index, one.encode()) for index, one in enumerate(self.changes, 4)),
            *map(put_entry, range(4 + len(self.changes), logged + 1)),
        ]
        log.append(entries, HardState(2, MEMBER.id, committed))
        if snapshot:
            log.save_snapshot(snapshot, 2)
        log.sync()
        log.close()

    def write_database(self, applied: int, version: bytes = b"3.5.0", **member_fields: Any) -> None:
        backend = Backend.open(self.path / "scratch")
        store = Store(backend)
        store.begin_batch()
        for index in range(4, applied + 1):
            store.put(b"k%d" % index, b"v")
        row = {"id": MEMBER.id, "peerURLs": ["http://localhost:2380"], "name": "old"} | member_fields
        store.bucket_put(b"members", b"beef", json.dumps(row).encode())
        for other in self.others:
            store.bucket_put(b"members", b"%x" % other.id, json.dumps(other.to_json()).encode())
        for member_id in self.removed:
            store.bucket_put(b"members_removed", b"%x" % member_id, b"removed")
        store.bucket_put(b"cluster", b"clusterVersion", version)
        store.end_batch(applied, 2)
        file = io.BytesIO()
        conf_state = encode_conf_state(ConfState(voters=(MEMBER.id, *self.voters)))
        dump(backend.view(), conf_state, Writer(file), readable_by=None)
        backend.close()
        (self.snap_dir / "db").write_bytes(file.getvalue())

    def write_snap(self, index: int, **changes: Any) -> Path:
        conf_state = raftpb.ConfState(voters=[MEMBER.id, *changes.get("voters", ())], learners=changes.get("learners"))
        metadata = raftpb.SnapshotMetadata(conf_state=conf_state, index=changes.get("index", index), term=2)
        member = replace(MEMBER, client_urls=("http://c:1",), peer_urls=changes.get("peer_urls", MEMBER.peer_urls))
        members = v2_store.encode([member, *changes.get("others", ())], changes.get("removed", ()), "3.5.0", index)
        data = raftpb.Snapshot(data=members, metadata=metadata).SerializeToString()
        path = self.snap_dir / f"{2:016x}-{index:016x}.snap"
        path.write_bytes(snappb.snapshot(crc=crc32c(data), data=data).SerializeToString())
        return path
