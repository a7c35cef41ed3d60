"""Compare the data of two members by their reports. There is no I/O here."""

from __future__ import annotations

from enum import Enum, auto

from dualmode.member.directory.term_starts import have_forked
from dualmode.member.startup.reports import Report, State
from dualmode.peer.epoch import first_missed
from dualmode.raft.log_end import LogEnd


class Relation(Enum):
    """What the data of one member is to that of another."""

    #: Either log may be longer, but they agree on every committed entry.
    SAME_LOG = auto()
    #: They are in one epoch, but have committed different entries at one index, because a volume was rolled back.
    OTHER_LOG = auto()
    #: The first member's cluster was forced or restored without the second.
    LATER_EPOCH = auto()
    #: The second member's cluster was forced or restored without the first.
    EARLIER_EPOCH = auto()
    #: They belong to different clusters, or one has no readable data.
    UNRELATED = auto()


def relation(first: Report, second: Report) -> Relation:
    """Return what the data of `first` is to that of `second`.

    For example, m1 and m2 start as `SAME_LOG`. Once m1 is forced, it is in a `LATER_EPOCH`. If m2 is forced as well,
    they are `UNRELATED`, although they still have the same cluster ID.
    """
    if not (first.cluster_id and second.cluster_id):  # Damaged data may have nothing readable but its epoch.
        return Relation.UNRELATED if fork_of(second, first) is None else Relation.LATER_EPOCH
    if not share_cluster(first, second):
        return Relation.UNRELATED
    if fork_of(second, first) is not None:
        return Relation.LATER_EPOCH
    if fork_of(first, second) is not None:
        return Relation.EARLIER_EPOCH
    return Relation.OTHER_LOG if have_other_logs(first, second) else Relation.SAME_LOG


def succeeds(later: Report, earlier: Report) -> bool:
    """Return whether `later` has continued from the data of `earlier`, in a later epoch or after a rollback."""
    if not later.has_usable_data or earlier.state in (State.EMPTY, State.UNKNOWN):
        return False
    found = relation(later, earlier)
    if found is Relation.OTHER_LOG:
        return _precedence(later, earlier) > _precedence(earlier, later)
    return found is Relation.LATER_EPOCH


def _precedence(report: Report, other: Report) -> tuple[bool, bool, LogEnd]:
    # An early copy of a sole voter elects itself, so its later term is no reason for the real cluster to stop.
    return other.member_id in report.removed, report.voter_ids != [report.member_id], report.committed


def share_cluster(first: Report, second: Report) -> bool:
    """Return whether both are of one cluster, in any of its epochs.

    An equal cluster ID is not enough. A restored cluster can have the lost one's IDs, but not its data directories, and
    members that were forced separately have become two clusters. So have a cluster and its outcast.
    """
    if is_outcast(first, second) or is_outcast(second, first):
        return False
    if first_missed(first.epoch, second.epoch) and first_missed(second.epoch, first.epoch):
        return False
    if _is_restored_without(first, second) or _is_restored_without(second, first):
        return False
    both = {first.member_id, second.member_id} & first.data_dirs.keys() & second.data_dirs.keys()
    return first.cluster_id == second.cluster_id and all(first.data_dirs[one] == second.data_dirs[one] for one in both)


def is_outcast(report: Report, member: Report) -> bool:
    """Return whether `report` is from a cluster that was forced on a member which the log of `member` had removed.

    For example, m1 and m2 remove m3 while it is cut off, and a drill then forces m3. That has no more authority over
    them than any other cluster. The exception is a log that the operator has knowingly replaced, with `force-anyway`.
    """
    missed = first_missed(member.epoch, report.epoch)
    if missed is None or first_missed(report.epoch, member.epoch) or has_admitted(report, member):
        return False
    # Evidence: a removal that a quorum has committed, read from a store with checksums.
    is_removed = missed.member_id in member.removed
    return is_removed and report.cluster_id == member.cluster_id and member.log_end > missed.fork


def _is_restored_without(restored: Report, other: Report) -> bool:
    missed = first_missed(other.epoch, restored.epoch)
    if not (missed and missed.is_restore):
        return False
    return restored.member_id in other.removed or not has_admitted(restored, other)


def fork_of(earlier: Report, later: Report) -> LogEnd | None:
    """Return where the epoch of `earlier` ended, or None unless `later` is in a later one."""
    missed = first_missed(earlier.epoch, later.epoch)
    return missed.fork if missed and not has_admitted(later, earlier) else None


def has_admitted(report: Report, newcomer: Report) -> bool:
    """Return whether `newcomer` knows an ID that was issued in the epoch of `report`, which it may not have learned."""
    earlier_ids = {report.epoch.member_id, *report.epoch.removed} if report.epoch else set()
    return bool(_known_ids(report) & _known_ids(newcomer) - earlier_ids - {0})


def _known_ids(report: Report) -> set[int]:
    return {report.member_id, *report.removed, *(member.id for member in report.members)}


def have_other_logs(first: Report, second: Report) -> bool:
    """Return whether the two members have committed different entries at one index."""
    return have_forked({*first.term_starts, first.committed}, {*second.term_starts, second.committed})
