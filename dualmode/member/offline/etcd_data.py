"""Read the files of a stopped etcd member, without changing them.

    member/snap/db               the database, with the effects of the log up to its *consistent index*
    member/snap/INDEX.snap.db    a database from the leader that a crash has kept from replacing `db`
    member/snap/TERM-INDEX.snap  a log snapshot with the v2 store; etcd 3.8 writes none
    member/wal/                  the write-ahead log

The files can disagree on the members, and `etcd_membership.py` chooses between them.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from google.protobuf.message import DecodeError
from google_crc32c import value as crc32c

from dualmode.api import raftpb, snappb
from dualmode.config.option import Mode
from dualmode.errors import StartError, StorageError
from dualmode.member.directory.log_snapshot import LogSnapshot
from dualmode.member.offline.restoring import ProgressCallback, check_file
from dualmode.member.offline.v2_keys import find_v2_keys
from dualmode.member.state import requests
from dualmode.peer.codec import conf_state_of
from dualmode.peer.identity_headers import release_of
from dualmode.raft import EntryType
from dualmode.storage.bbolt.files import MappedFile, open_mapped
from dualmode.storage.bbolt.load import EtcdMeta
from dualmode.storage.failures import corruption
from dualmode.storage.wal import LogEntry, read_snapshots
from dualmode.storage.wal.files import segments_from
from dualmode.storage.wal.recovery import read_segments
from dualmode.storage.wal.replay import Replay

_LAST_V2_RELEASE: Final = (3, 5)


@dataclass(frozen=True, slots=True)
class EtcdData:
    """The verified data of a stopped etcd member."""

    database: MappedFile
    meta: EtcdMeta
    used_bytes: int
    #: The log snapshot from which etcd would start. Without a `.snap` file it has no members, and `v2_store` is empty.
    base: LogSnapshot
    v2_store: bytes
    #: The entries after `base`. Those that write keys lack their data, which can amount to gigabytes.
    entries: list[LogEntry]
    v2_keys: list[str]
    #: The files of the log that continue the database.
    segments: list[Path]

    @property
    def applied_entries(self) -> list[LogEntry]:
        """The entries after `base` whose effects are in the database."""
        return self.entries[: self.meta.consistent_index - self.base.index]

    @property
    def applied_term(self) -> int:
        """The term of the last applied entry, which the database of etcd 3.4 does not record."""
        applied = self.applied_entries
        return applied[-1].term if applied else self.base.term


@contextmanager
def open_etcd_data(data_dir: Path, wal_dir: Path, progress: ProgressCallback) -> Iterator[EtcdData]:
    """Verify and yield the data in `data_dir`, and keep etcd from opening it for the duration of the block.

    Raises StartError if it is not a data directory of etcd, and StorageError if the data is damaged or in use.
    """
    snap_dir = data_dir / Mode.MEMBER / "snap"
    if not (snap_dir / "db").is_file():
        raise StartError(f"{data_dir} is not an etcd data dir: there is no database file {snap_dir / 'db'}")
    with ExitStack() as stack:
        database = stack.enter_context(open_mapped(snap_dir / "db", lock=True))
        used_bytes = check_file(database, progress)
        progress("reading the write-ahead log", None)
        snapshots = sorted(read_snapshots(wal_dir))
        if not snapshots:
            advice = "specify --wal-dir if it is stored elsewhere"
            if is_unused(database):
                advice = "etcd's first start has failed, so there is nothing to convert"
            raise StorageError(f"there is no write-ahead log in {wal_dir}: {advice}")
        received = snap_dir / f"{snapshots[-1][0]:016x}.snap.db"
        if snapshots[-1][0] > EtcdMeta.read(database.bbolt).consistent_index and received.exists():
            database = stack.enter_context(open_mapped(received))
            used_bytes = check_file(database, progress)
        meta = EtcdMeta.read(database.bbolt)
        applied = [record for record in snapshots if record[0] <= meta.consistent_index]
        if not applied:
            raise StorageError(f"{wal_dir}: no log snapshot at or before the applied index {meta.consistent_index}")
        base, v2_store = _find_base(snap_dir, applied, database)
        log = read_segments(
            segments_from(wal_dir, base.index), lambda: Replay(base.index, base.term, keeps_data=_is_needed)
        )
        _check_log_reaches(snap_dir, applied[-1], base, log.entries)
        v2_keys = find_v2_keys(v2_store, log.entries, log.hard_state[2] if log.hard_state else 0)
        segments = [path for _, _, path in segments_from(wal_dir, meta.consistent_index)]
        yield EtcdData(database, meta, used_bytes, base, v2_store, log.entries, v2_keys, segments)


def is_unused(database: MappedFile) -> bool:
    """Return whether `database` is as etcd creates it before its log: without members, keys or an applied entry."""
    bbolt = database.bbolt
    has_items = any(next(bbolt.items(bucket), None) for bucket in bbolt.buckets() if bucket != b"meta")
    return not has_items and not EtcdMeta.read(bbolt).consistent_index


def _is_needed(entry: LogEntry) -> bool:
    return entry.type != EntryType.NORMAL or not requests.is_key_value_request(entry.data)


def _find_base(snap_dir: Path, snapshots: list[tuple[int, int]], database: MappedFile) -> tuple[LogSnapshot, bytes]:
    """Return the latest of the log's `snapshots` from which etcd could start, and its v2 store.

    Like etcd, this passes over a `.snap` file that is missing or damaged, as a crash or a full disk can leave it.
    """
    needs_v2_store = release_of(dict(database.bbolt.items(b"cluster")).get(b"clusterVersion")) <= _LAST_V2_RELEASE
    for index, term in reversed(snapshots):
        if (snapshot := _read_snap(snap_dir, index, term)) is not None:
            return LogSnapshot(index, term, conf_state_of(snapshot.metadata.conf_state)), snapshot.data
        if not index or not needs_v2_store:
            return LogSnapshot(index, term), b""
    raise _lost_snap_file(snap_dir, snapshots[-1])


def _check_log_reaches(snap_dir: Path, newest: tuple[int, int], base: LogSnapshot, entries: list[LogEntry]) -> None:
    """Raise StorageError unless `entries` lead from `base` to the `newest` snapshot, which the leader may have sent."""
    if base.index < newest[0] and not any((entry.index, entry.term) == newest for entry in entries):
        raise _lost_snap_file(snap_dir, newest)


def _lost_snap_file(snap_dir: Path, snapshot: tuple[int, int]) -> StorageError:
    name = snap_file(snap_dir, *snapshot).name
    return corruption(snap_dir, f"{name} is missing or damaged, and the log lacks its entries, so etcd cannot start")


def snap_file(snap_dir: Path, index: int, term: int) -> Path:
    """Return the path of etcd's file for the log snapshot at `index`."""
    return snap_dir / f"{term:016x}-{index:016x}.snap"


def _read_snap(snap_dir: Path, index: int, term: int) -> raftpb.Snapshot | None:
    """Return one of etcd's `.snap` files, or None if it is missing or damaged. Raises StorageError."""
    path = snap_file(snap_dir, index, term)
    try:
        outer = snappb.snapshot.FromString(path.read_bytes())
        snapshot = raftpb.Snapshot.FromString(outer.data)
    except (FileNotFoundError, DecodeError):
        return None
    except OSError as error:
        raise StorageError(f"cannot read {path}: {error.strerror}") from error
    is_intact = crc32c(outer.data) == outer.crc and (snapshot.metadata.index, snapshot.metadata.term) == (index, term)
    return snapshot if is_intact else None
