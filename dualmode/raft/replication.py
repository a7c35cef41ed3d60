"""Log replication on a leader: appending, sending to peers and committing."""

from __future__ import annotations

from collections.abc import Sequence

from dualmode.raft import printing
from dualmode.raft.core import Core
from dualmode.raft.errors import SnapshotTemporarilyUnavailable, StorageUnready
from dualmode.raft.progress import Progress, ProgressState
from dualmode.raft.types import (
    NO_LIMIT,
    Entry,
    Message,
    MessageType,
    StateType,
    payload_size,
)


def append_entries(core: Core, entries: list[Entry]) -> bool:
    """Assign terms and indexes to `entries` and append them. Return False if too much is uncommitted."""
    if not _reserve_uncommitted(core, entries):
        core.logger.warning(
            f"{core.id:x} appending new entries to log would exceed uncommitted entry size limit; dropping proposal"
        )
        return False
    index, term = core.log.last_index(), core.term
    for entry in entries:
        index += 1
        entry.index = index
        entry.term = term
    core.log.append(entries)
    acknowledge_own(core)
    return True


def acknowledge_own(core: Core) -> None:
    """Queue the leader's acknowledgement to itself, which is delivered only once its entries are on disk."""
    core.send(Message(MessageType.APPEND_RESPONSE, to=core.id, index=core.log.last_index()))


def _reserve_uncommitted(core: Core, entries: Sequence[Entry]) -> bool:
    """Count `entries` against the limit of uncommitted payload, and return whether they fit.

    An empty payload and the first payload always fit. A leader must be able to commit its empty entry, leave a joint
    configuration and accept any single proposal.
    """
    limit = core.config.max_uncommitted_bytes
    if limit >= NO_LIMIT:
        return True
    size = payload_size(entries)
    if core.uncommitted_size > 0 and size > 0 and core.uncommitted_size + size > limit:
        return False
    core.uncommitted_size += size
    return True


def release_uncommitted(core: Core, entries: Sequence[Entry]) -> None:
    """Stop counting the applied `entries` against the limit of uncommitted payload."""
    if core.uncommitted_size:
        core.uncommitted_size = max(core.uncommitted_size - payload_size(entries), 0)


def become_leader(core: Core) -> None:
    """Become the leader and append an empty entry, whose commit also commits the entries of earlier terms."""
    core.reset(core.term)
    core.leader = core.id
    core.state = StateType.LEADER
    own = core.tracker.progress.get(core.id)
    if own is not None:
        own.become_replicate()
        own.recently_active = True
    # An unapplied entry may be a configuration change. Waiting for all of them is cheaper than searching.
    core.pending_conf_index = core.log.last_index()
    if not append_entries(core, [Entry()]):
        core.fatal("empty entry was dropped")
    core.logger.info(f"{core.id:x} became leader at term {core.term}")


def maybe_commit(core: Core) -> bool:
    """Advance the commit index to what a quorum holds, and return whether it moved.

    Only an entry of the current term is committed by counting replicas. Earlier entries are committed along with it.
    """
    index = core.tracker.committed()
    if index <= core.log.commit or core.log.term_or_zero(index) != core.term:
        return False
    core.log.commit_to(index)
    return True


def committed_in_own_term(core: Core) -> bool:
    """Return whether the leader has committed an entry of its term, and so knows all earlier commits."""
    return core.log.term_or_zero(core.log.commit) == core.term


# --- Sending to one peer --------------------------------------------------------------------------------------------


def send_append(core: Core, to: int, *, empty_wanted: bool = True) -> bool:
    """Send the entries that the peer lacks, and return whether a message was sent.

    With `empty_wanted`, an append is sent even without entries, to carry the commit index.
    """
    progress = core.tracker.progress[to]
    if progress.paused:
        return False
    previous = progress.next - 1
    try:
        previous_term = core.log.term(previous)
    except StorageUnready:
        return _send_compacted(core, to, progress, empty_wanted)
    entries: list[Entry] = []
    unreadable = False
    # A full window blocks entries but not an empty append, whose response may free the window.
    if progress.state != ProgressState.REPLICATE or not progress.inflights.full:
        try:
            entries = core.log.entries_from(progress.next, core.config.max_message_bytes)
        except StorageUnready:
            unreadable = True
    if not entries and not empty_wanted:
        return False
    if unreadable:
        return _send_snapshot(core, to, progress)
    _send_entries(core, to, progress, previous_term, entries)
    return True


def _send_compacted(core: Core, to: int, progress: Progress, empty_wanted: bool) -> bool:
    """Send compacted entries if the application has kept them, or else a snapshot. Return whether anything was sent."""
    read = core.config.compacted_entries_after
    kept = None if read is None else read(progress.next - 1)
    if kept is None:
        return _send_snapshot(core, to, progress)
    is_full = progress.state == ProgressState.REPLICATE and progress.inflights.full
    if is_full and not empty_wanted:
        return False
    _send_entries(core, to, progress, kept[0], [] if is_full else kept[1])
    return True


def _send_entries(core: Core, to: int, progress: Progress, previous_term: int, entries: list[Entry]) -> None:
    core.send(
        Message(
            MessageType.APPEND,
            to=to,
            index=progress.next - 1,
            log_term=previous_term,
            entries=entries,
            commit=core.log.commit,
        )
    )
    progress.sent_entries(len(entries), payload_size(entries))
    progress.sent_commit = core.log.commit


def _send_snapshot(core: Core, to: int, progress: Progress) -> bool:
    """Send a snapshot in place of compacted entries, unless the peer is inactive. Return whether it was sent."""
    if not progress.recently_active:
        core.logger.debug(f"ignore sending snapshot to {to:x} since it is not recently active")
        return False
    try:
        snapshot = core.log.snapshot()
    except SnapshotTemporarilyUnavailable:
        core.logger.debug(f"{core.id:x} failed to send snapshot to {to:x} because snapshot is temporarily unavailable")
        return False
    index, term = snapshot.metadata.index, snapshot.metadata.term
    if index == 0:
        core.fatal("need non-empty snapshot")
    core.logger.debug(
        f"{core.id:x} [firstindex: {core.log.first_index()}, commit: {core.log.commit}] "
        f"sent snapshot[index: {index}, term: {term}] to {to:x} [{printing.progress(progress)}]"
    )
    progress.become_snapshot(index)
    core.logger.debug(f"{core.id:x} paused sending replication messages to {to:x} [{printing.progress(progress)}]")
    core.send(Message(MessageType.SNAPSHOT, to=to, snapshot=snapshot))
    return True


def _send_heartbeat(core: Core, to: int, context: bytes) -> None:
    """Send a heartbeat, with the commit index capped at the last entry that the peer is known to have."""
    progress = core.tracker.progress[to]
    commit = min(progress.match, core.log.commit)
    core.send(Message(MessageType.HEARTBEAT, to=to, commit=commit, context=context))
    progress.sent_commit = commit


# --- Sending to all peers -------------------------------------------------------------------------------------------


def broadcast_append(core: Core) -> None:
    for peer in core.tracker.others(core.id):
        send_append(core, peer)


def broadcast_heartbeat(core: Core) -> None:
    context = core.reads.heartbeat_context()
    for peer in core.tracker.others(core.id):
        _send_heartbeat(core, peer, context)
