"""Read the files of a stopped etcd member."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from google.protobuf.message import DecodeError
from google_crc32c import value as crc32c

from dualmode.api import raftpb, snappb
from dualmode.errors import StorageError
from dualmode.member.directory.log_snapshot import LogSnapshot
from dualmode.member.snapshots import v2_store
from dualmode.peer.codec import conf_state_of
from dualmode.peer.member import Member
from dualmode.storage.wal import read_snapshots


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


def members_at(snap_dir: Path, base: LogSnapshot) -> Sequence[Member]:
    """Return the members in the v2 store of a log snapshot, or none if it has no v2 store with members."""
    data = _read_snap(snap_dir, base.index, base.term).data if base.index else b""
    try:
        return v2_store.decode(data).members
    except StorageError:
        return ()
