"""Creation of the Raft node from the recovered log and store."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dualmode.member.directory.log_snapshot import LogSnapshot
from dualmode.raft import Config, Entry, EntryType, HardState, MemoryStorage, RawNode, Snapshot, SnapshotMetadata
from dualmode.runtime import log
from dualmode.storage.wal import Recovered

#: The maximum size of the entries in one append message (etcd's maxSizePerMsg).
APPEND_BYTES: Final = 1024 * 1024
#: The most entry data that is sent to a peer before it acknowledges any. It is encoded at once, and so this limits the
#: memory and the delay that a lagging peer causes. It is below `PEER_UNSENT_BYTES`, beyond which messages are dropped.
APPEND_WINDOW_BYTES: Final = 8 * 1024 * 1024


def raft_storage(recovered: Recovered, log_snapshot: LogSnapshot, applied: LogSnapshot) -> MemoryStorage:
    """Return Raft's in-memory storage for the entries after `log_snapshot`. `applied` is the store's position."""
    storage = MemoryStorage()
    if log_snapshot.index:
        point = SnapshotMetadata(log_snapshot.conf_state, log_snapshot.index, log_snapshot.term)
        storage.apply_snapshot(Snapshot(b"", point))
    storage.append([Entry(EntryType(one.type), one.term, one.index, one.data) for one in recovered.entries])
    if recovered.hard_state is not None:
        term, vote, commit = recovered.hard_state
        # A crash may have lost the latest commit index, but everything that was applied had been committed.
        storage.set_hard_state(HardState(term, vote, max(commit, applied.index, log_snapshot.index)))
    storage.set_applied_conf_state(applied.conf_state)
    return storage


def make_node(
    member_id: int,
    storage: MemoryStorage,
    applied_index: int,
    election_ticks: int,
    pre_vote: bool,
    random_timeout: Callable[[int], int],
    compacted_entries_after: Callable[[int], tuple[int, list[Entry]] | None] | None = None,
) -> RawNode:
    """Create a member's Raft node, which resumes applying after `applied_index`."""
    config = Config(
        id=member_id,
        election_ticks=election_ticks,
        heartbeat_ticks=1,
        applied=applied_index,
        max_message_bytes=APPEND_BYTES,
        max_inflight_messages=512,
        max_inflight_bytes=APPEND_WINDOW_BYTES,
        check_quorum=True,
        pre_vote=pre_vote,
        async_storage_writes=True,
        requester_confirms_read=True,
        compacted_entries_after=compacted_entries_after,
    )
    return RawNode(config, storage, _RaftLogger(), random_timeout)


class _RaftLogger:
    """An adapter from the Raft core's logger interface to the member's log."""

    def __init__(self) -> None:
        self._log = log.get("raft")

    def debug(self, text: str, /) -> None:
        self._log.debug(text)

    def routine(self, text: str, /) -> None:
        self._log.debug(text)

    def info(self, text: str, /) -> None:
        self._log.info(text)

    def warning(self, text: str, /) -> None:
        self._log.warning(text)

    def error(self, text: str, /) -> None:
        self._log.error(text)

    def fatal(self, text: str, /) -> None:
        self._log.error(text)
