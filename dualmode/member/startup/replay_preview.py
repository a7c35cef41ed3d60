"""Work out what a store will contain once the committed log has been applied, without changing it.

After a crash the store can be far behind the log. A member must describe its data to its peers before it may run Raft,
which is what applies the entries.
"""

from __future__ import annotations

from collections.abc import Sequence

from dualmode.member.directory import term_starts
from dualmode.member.directory.open_member import OpenMember
from dualmode.member.state.buckets import ScratchRows
from dualmode.member.state.cluster.conf_changes import change_members
from dualmode.member.state.cluster.membership import Membership
from dualmode.raft import ConfChange, Entry, EntryType, decode_change
from dualmode.raft.log_end import LogEnd
from dualmode.runtime.frozen import frozen


@frozen
class ReplayPreview:
    """The parts of a member's state that its report needs, as of its last committed entry."""

    committed: LogEnd
    membership: Membership
    term_starts: tuple[LogEnd, ...]
    #: The entries of the log after `committed`.
    uncommitted: Sequence[Entry]


def preview_replay(opened: OpenMember, max_learners: int) -> ReplayPreview:
    """Apply the committed entries that the store lacks to copies of its member list and of its terms' starts."""
    log, store = opened.raft_storage, opened.store
    _, _, recorded_commit_index = log.initial_state()[0]
    commit_index = max(recorded_commit_index, store.applied_index)
    membership = Membership(ScratchRows(store), max_learners)
    starts = list(term_starts.decode(term_starts.read(store)))
    for entry in _entries(opened, after=store.applied_index, through=commit_index):
        if entry.type != EntryType.NORMAL and isinstance(change := decode_change(entry), ConfChange):
            change_members(membership, change)
        if not starts or entry.term > starts[-1].term:
            starts += [LogEnd(log.term(entry.index - 1), entry.index - 1), LogEnd(entry.term, entry.index)]
    uncommitted = _entries(opened, after=commit_index, through=log.last_index())
    return ReplayPreview(LogEnd(log.term(commit_index), commit_index), membership, tuple(starts), uncommitted)


def _entries(opened: OpenMember, after: int, through: int) -> Sequence[Entry]:
    return opened.raft_storage.entries(after + 1, through + 1) if through > after else ()
