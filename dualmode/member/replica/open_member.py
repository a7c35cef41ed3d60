"""Does: opens, or makes, what a member caches on its disk, and brings log, store and Raft node to one point.

The write-ahead log is the truth; the store is a consistent prefix of its effects and says how far it got. A start reads
the log from the newest log snapshot that the store knows of, hands all entries behind it to Raft, and lets the replica
apply those the store has not seen. What was decided about the others stands: the store says who the members are.
"""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

from dualmode import limits
from dualmode.api import etcdserverpb
from dualmode.errors import NoSpaceError, StartError
from dualmode.member.replica import store_directories
from dualmode.member.replica.force_new_cluster import continue_after_store, forget_others
from dualmode.member.replica.log_snapshot import LogSnapshot
from dualmode.member.replica.raft_node import raft_storage
from dualmode.member.replica.start_checks import StoredState, check_has_never_run
from dualmode.member.state import identity
from dualmode.member.state.cluster.conf_changes import add_member_entry
from dualmode.member.state.cluster.membership import Membership
from dualmode.peer.member import Member
from dualmode.raft import ConfState, HardState, MemoryStorage
from dualmode.runtime import log
from dualmode.storage.backend import Backend
from dualmode.storage.directory_lock import DirectoryLock
from dualmode.storage.mvcc.store import Store
from dualmode.storage.wal import WriteAheadLog
from dualmode.storage.wal.disk_calls import KERNEL, DiskCalls
from dualmode.storage.wal.files import list_segments, made_aside

_log = log.get("member")


@dataclass(frozen=True, slots=True)
class JoinedCluster:
    """A cluster that has let us in."""

    member_id: int
    cluster_id: int
    members: tuple[Member, ...]


@dataclass(frozen=True, slots=True)
class Bootstrap:
    """Whom a new cluster starts with: name -> peer URLs, and which of them we are."""

    name: str
    members: dict[str, tuple[str, ...]]
    cluster_token: str
    #: The cluster that lets us in, in place of one that is made: its log comes from its members.
    joined: JoinedCluster | None = None


@dataclass(slots=True)
class OpenMember:
    """Everything that was opened; `close` lets go of it."""

    member_id: int
    cluster_id: int
    store: Store
    wal: WriteAheadLog
    raft_storage: MemoryStorage
    log_snapshot: LogSnapshot
    #: As of what the store has applied.
    conf_state: ConfState
    lock: DirectoryLock
    is_new: bool

    @property
    def backend(self) -> Backend:
        """Of the store as it is now: another than was opened, once a snapshot has taken its place."""
        return self.store.backend

    def close(self) -> None:
        """Log first, so that nothing can be appended any more; then the store, which flushes. It may stand on another
        backend by now, that of a snapshot from the leader. On a full disk the store stays behind: the log has all."""
        try:
            self.wal.close()
        finally:
            try:
                self.store.backend.close()
            except NoSpaceError as error:
                _log.warning("could not flush the store; the next start will replay more of the log", error=str(error))
            finally:
                self.lock.release()


def open_member(
    member_dir: Path,
    wal_dir: Path,
    bootstrap: Bootstrap,
    alone_at: tuple[str, ...] | None = None,
    segment_bytes: int = limits.WAL_SEGMENT_BYTES,
    lock: DirectoryLock | None = None,
    disk: DiskCalls = KERNEL,
) -> OpenMember:
    """Opens the member in `member_dir`, made from `bootstrap` when there is none yet. With `alone_at` (its peer URLs)
    it forgets all other members of its cluster.

    The log is cut into segments of `segment_bytes`: other than by default only where many small ones are wanted.
    `lock` is that of `member_dir`, if the caller has it already; it is let go of with the member, or when this fails.
    Raises `StorageError` for what is damaged, locked or not writable; `StartError` when the bootstrap does not fit.
    """
    lock = lock or DirectoryLock(member_dir)
    try:
        return _open(member_dir, wal_dir, bootstrap, alone_at, segment_bytes, lock, disk)
    except BaseException:
        lock.release()
        raise


def _open(
    member_dir: Path,
    wal_dir: Path,
    bootstrap: Bootstrap,
    alone_at: tuple[str, ...] | None,
    segment_bytes: int,
    lock: DirectoryLock,
    disk: DiskCalls,
) -> OpenMember:
    is_new = not list_segments(wal_dir)
    if is_new:
        check_has_never_run(member_dir, wal_dir)
        _make_log(wal_dir, bootstrap)
    directory = store_directories.select(member_dir, wal_dir)
    stored = StoredState.read(directory)
    wal, recovered = stored.open_log(wal_dir, segment_bytes, disk, is_forced=alone_at is not None)
    with ExitStack() as on_failure:
        on_failure.callback(wal.close)
        if recovered.repaired:
            _log.warning(
                "removed an incomplete write from the end of the write-ahead log; this is normal after a crash",
                detail=recovered.repaired,
            )
        backend = Backend.open(directory)
        on_failure.callback(backend.close)
        store = Store(backend)
        applied = LogSnapshot(store.applied_index, store.applied_term, Membership(store).conf_state())
        if alone_at is not None and not is_new:
            recovered = continue_after_store(wal, recovered, store, applied)
            recovered = forget_others(wal, recovered, applied, alone_at)
        log_snapshot = LogSnapshot.read(store)
        store_directories.remove_unused(member_dir)
        on_failure.pop_all()
    metadata = etcdserverpb.Metadata.FromString(recovered.metadata)
    log_snapshot = replace(log_snapshot, term=recovered.snapshot_term)
    storage = raft_storage(recovered, log_snapshot, applied)
    return OpenMember(
        metadata.NodeID, metadata.ClusterID, store, wal, storage, log_snapshot, applied.conf_state, lock, is_new
    )


def _members(bootstrap: Bootstrap) -> list[Member]:
    """The members of the bootstrap with their ids, in the order in which they enter the log."""
    members = [
        Member(identity.member_id(urls, bootstrap.cluster_token), tuple(sorted(urls)), name)
        for name, urls in bootstrap.members.items()
    ]
    return sorted(members, key=lambda member: member.id)


def _make_log(wal_dir: Path, bootstrap: Bootstrap) -> None:
    """A log with what a new member begins with. It gets its name when that is all in it and synced: a log that is found
    without entries is that of a member which has joined and has heard nothing yet. It has no room: opening makes that,
    and need not read it back then."""
    if bootstrap.joined is not None:
        joined = bootstrap.joined
        WriteAheadLog.create(wal_dir, _metadata(joined.member_id, joined.cluster_id), segment_bytes=0).close()
        return
    members = _members(bootstrap)
    own_ids = [member.id for member in members if member.name == bootstrap.name]
    if not own_ids:
        raise StartError(f'couldn\'t find local name "{bootstrap.name}" in the initial cluster configuration')
    with made_aside(wal_dir, ".new") as staging:
        cluster_id = identity.cluster_id([member.id for member in members])
        _write_bootstrap(WriteAheadLog.create(staging, _metadata(own_ids[0], cluster_id), segment_bytes=0), members)


def _metadata(member_id: int, cluster_id: int) -> bytes:
    return bytes(etcdserverpb.Metadata(NodeID=member_id, ClusterID=cluster_id).SerializeToString())


def _write_bootstrap(wal: WriteAheadLog, members: list[Member]) -> None:
    """The same synthetic log on every first member: one conf change for each, term 1, all committed (reference
    4.10)."""
    try:
        entries = [add_member_entry(index, 1, member) for index, member in enumerate(members, 1)]
        wal.append(entries, HardState(term=1, vote=0, commit=len(entries)))
        wal.sync()
    finally:
        wal.close()
