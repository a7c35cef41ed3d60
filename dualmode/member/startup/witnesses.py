"""The peers that show what a member may have forgotten, if its data is an older copy. There is no I/O here."""

from __future__ import annotations

from collections.abc import Sequence, Set

from dualmode.member.cluster.admission import rank_of
from dualmode.member.directory.vote_floor import VoteFloor
from dualmode.member.startup.reports import Report, State
from dualmode.member.startup.survey import Survey
from dualmode.peer.member import Member
from dualmode.raft.log_end import LogEnd
from dualmode.raft.quorum import quorum_of


def witnesses_among(peers: Sequence[Report], own: Report) -> list[Report]:
    """Return the `peers` that are not known to run on an older copy themselves."""
    return [report for report in peers if not _is_rolled_back(report, (own, *peers))]


def vote_floor(own: Report, witnesses: Sequence[Report], voter_ids: Set[int], has_waited: bool) -> VoteFloor:
    """Return the latest term and the longest log that this member or one of its witnesses has.

    For example, m1 has entry 30 of term 4, and its witnesses m2 and m3 have entries 35 and 32. m1 may be a copy that
    has forgotten acknowledging entry 35, so it supports no candidate without that entry. That excludes m3 and itself.
    """
    reports = [own, *witnesses]
    term = max(report.term for report in reports)
    # A learner cannot be elected, so a floor that only its log reaches would block elections. But it may have been
    # promoted since, and then have committed an entry together with this member. With three listed voters, that is
    # harmless once all have responded: m1, m2, m3 and the promoted m4 need a quorum of three, so m2 or m3 has that
    # entry too. With two, this member and the promoted one would be a quorum, so the learner's log counts until the
    # wait has ended.
    if has_waited or (len(voter_ids) >= 3 and voter_ids <= {report.member_id for report in reports}):
        reports = [report for report in reports if report is own or report.member_id in voter_ids]
    return VoteFloor(term, max((report.log_end for report in reports if not report.is_only_learner), default=LogEnd()))


def _is_rolled_back(report: Report, others: Sequence[Report]) -> bool:
    """Return whether `report` is from an older copy. A running member may just have advanced since it responded."""
    reached = max(
        other.reached.get(report.member_id, 0) for other in others if other is report or other.knows_data_dir_of(report)
    )
    return report.state is State.STARTING and reached > report.log_end.last_index


def missing_witnesses(own: Report, newest: Report, survey: Survey, witnesses: Sequence[Report]) -> list[str]:
    """Return the names of the members that must still respond for each quorum with this one to have a witness.

    `newest` has the latest member list. For example, m1 of three voters may have committed an entry with only m2 or
    with only m3, so it needs both. Of five voters it needs any three others, since a quorum has two besides m1.
    """
    missing = _missing_among(newest.members, own, survey, witnesses)
    if not missing and set(own.voter_ids) < set(newest.voter_ids):
        # Until the leader has applied a promotion, the earlier, smaller quorums commit the entries after it.
        return _missing_among([one for one in own.members if newest.lists(one.id)], own, survey, witnesses)
    return missing


def _missing_among(members: Sequence[Member], own: Report, survey: Survey, witnesses: Sequence[Report]) -> list[str]:
    """Return the names of the silent `members`, if a quorum of that list could consist of this one and no witness."""
    others = [member for member in members if member.id != own.member_id]
    voters = [member for member in others if not member.is_learner]
    if not voters and len(survey.reports) < own.size - 1:
        # The data may date from the cluster's first moments, when it had no other voters.
        return list(survey.silent) or ["the other members"]
    witness_ids = {report.member_id for report in witnesses}
    names = [own.name, *(member.name for member in members), *(report.name for report in survey.reports)]
    for group in (voters, others):  # A learner may have been promoted since.
        # Surplus members are stopped without notice when the size is lowered, and never return.
        silent = [
            member
            for member in group
            if not any(report.is_from(member) for report in survey.reports)
            and (not own.size or rank_of(member.name, names) < own.size)
        ]
        quorum = quorum_of(len(group) + 1)
        if silent and sum(member.id not in witness_ids for member in group) >= quorum - 1:
            return [member.name or f"{member.id:x}" for member in silent]
    return []
