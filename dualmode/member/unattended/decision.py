"""Decide what a member does, given its own report and those of the others. There is no I/O here.

Never two clusters. A cluster is founded only by the first of exactly `size` members, all of which are empty, while no
host is silent. The caller acts on the second of two equal decisions, so there was a moment at which all were empty
together. Every other member can only be added by a leader, through the Raft log.

No acknowledged write is lost. A member without usable data returns under a new identity. One whose data looks intact
may still be an older copy, so it first needs witnesses: enough other voters with data that each quorum it was ever part
of includes one of them. Whatever it acknowledged is then in a witness's log, and it supports no candidate whose log
ends earlier (`vote_floor.py`). If all other voters respond, there is nothing more to learn, even if some are empty.
One witness is enough if it has formed a pair with this member (`pairing.py`).
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import replace

from dualmode.member.cluster.admission import name_order, rank_of
from dualmode.member.unattended import advice
from dualmode.member.unattended.pairing import pair_at_start, pair_without, vouches_for
from dualmode.member.unattended.reports import LogEnd, Pair, Report, State, Survey
from dualmode.member.unattended.vote_floor import VoteFloor
from dualmode.peer.member import Member
from dualmode.raft.quorum import quorum_of
from dualmode.runtime.frozen import frozen
from dualmode.urls import Url, parse_url


@frozen
class Found:
    """Create a new cluster, for the empty members whose processes are `runs`."""

    runs: frozenset[str]
    #: Whether it may be founded only from a backup.
    needs_backup: bool = False


@frozen
class Join:
    """Ask `leader` for a new identity. Old data is moved aside only once it has agreed."""

    leader: Report


@frozen
class Start:
    """Take part in Raft with the existing data, subject to `floor` and as a partner in `pair`."""

    floor: VoteFloor
    pair: Pair | None = None


@frozen
class Abandon:
    """Stop using the existing data, which is in the given `state`."""

    state: State
    reason: str


@frozen
class Wait:
    """Change nothing, and survey the members again."""

    reason: str


Decision = Found | Join | Start | Abandon | Wait


def decide(own: Report, survey: Survey, discards_newer: bool = False) -> Decision:
    """Return this member's next step. `discards_newer` lets it join a forced cluster that lacks entries of its log."""
    if own.has_usable_data:
        return find_defect(own, survey) or _start(own, survey)
    if any(report.name == own.name for report in survey.reports):
        return Wait(f"another running member is also named {own.name}: give each member its own --name")
    leaders = [report for report in survey.reports if report.is_leader]
    if leaders:
        return (None if discards_newer else _keep_newer_log(own, survey)) or _join(own, leaders)
    if own.state is not State.EMPTY or any(report.state is not State.EMPTY for report in survey.reports):
        return Wait(advice.without_leader(own, survey))
    return _found(own, survey)


def find_defect(own: Report, survey: Survey) -> Abandon | None:
    """Return the decision to abandon this member's data, if another member's report shows that it is obsolete."""
    peers = survey.peers_of(own)
    # A forced member counts even if the old cluster has removed its ID.
    forced = [one for one in survey.reports if one.has_usable_data and one.accepted_from(own) is not None]
    for report in (own, *peers, *filter(own.shares_history, forced)):
        # Evidence: a removal in this cluster's log, or a forcing, which is checked again before any data is moved.
        if report.has_left_behind(own):
            return Abandon(State.REMOVED, f"{report.name} reports that this member was removed from the cluster")
    for twin in _twins_of(own, survey):
        # Evidence: the member whose name the data bears is there too. Two members that swapped volumes are no twins.
        if twin.name != own.name and any(one.id == own.member_id and one.name == twin.name for one in twin.members):
            return Abandon(State.DAMAGED, f"the data is a copy of the data directory of {twin.name}")
    for report in peers:
        # Evidence: a record with a checksum, about this very data directory. Only a fault in memory could falsify it.
        reached = report.reached.get(own.member_id, 0) if report.knows_data_dir_of(own) else 0
        if reached > own.log_end.last_index:
            return Abandon(
                State.DAMAGED,
                f"the data is an older copy: its log ends at entry {own.log_end.last_index}, but {report.name} knows "
                f"that it had reached entry {reached}",
            )
        if _has_overtaken_sole_voter(report, own):
            return Abandon(State.DAMAGED, f"the data is an older copy, from before {report.name} became a voter")
    is_led = any(report.is_leader for report in peers)
    if not own.log_end.last_index and not is_led and any(report.is_leader for report in survey.reports):
        return Abandon(State.REMOVED, "this member has received nothing from the cluster that it joined")
    return None


def _twins_of(own: Report, survey: Survey) -> list[Report]:
    """Return the reports of other processes that have this member's identity, unless it was forced without them."""
    same = (report for report in survey.reports if report.has_usable_data and report.member_id == own.member_id)
    return [report for report in same if report.shares_history(own) and not own.has_left_behind(report)]


def find_rival(own: Report, survey: Survey) -> Report | None:
    """Return a member of another cluster at this member's hosts, if that cluster has a leader or could elect one."""
    others = [one for one in survey.reports if one.has_usable_data and not one.shares_history(own)]
    others += [one for one in survey.foreign if one.has_usable_data]
    for report in others:
        present = {one.member_id for one in others if one.shares_history(report)}
        if report.is_leader or len(present.intersection(report.voter_ids)) >= quorum_of(len(report.voter_ids)):
            return report
    return None


def _has_overtaken_sole_voter(report: Report, own: Report) -> bool:
    """Return whether this member takes itself for the only voter, although the cluster has moved on without it.

    It would elect itself without receiving any message, so a vote floor could not stop it.
    """
    if own.voter_ids != [own.member_id] or report.applied_index <= own.applied_index:
        return False
    return report.applied_index > own.log_end.last_index or report.voter_ids != [own.member_id]


def is_outvoted(own: Report, alarmed: Collection[int]) -> bool:
    """Return whether this member is among the `alarmed` ones, whose data differs, and a quorum of others is not."""
    voters = own.voter_ids
    return own.member_id in alarmed and sum(voter not in alarmed for voter in voters) >= quorum_of(len(voters))


def has_quorum(survey: Survey) -> bool:
    """Return whether the other members have a leader, or enough running voters to elect one."""
    running = {report.member_id: report for report in survey.reports if report.state is State.RUNNING}
    return any(
        report.is_leader or len(running.keys() & report.voter_ids) >= quorum_of(len(report.voter_ids))
        for report in running.values()
    )


def is_beyond_size(own: Report, hosts: Collection[Url]) -> bool:
    """Return whether this is a pod of a StatefulSet whose ordinal is not below the size.

    If DNS showed enough of those only to each other, they would otherwise found a second cluster.
    """
    ordinal = re.fullmatch(".+-([0-9]{1,9})", own.name)
    pod_hosts = {f"{own.name}.{host.host}" for host in hosts}
    is_pod = any(parse_url(url).host in pod_hosts for url in own.peer_urls)
    return is_pod and ordinal is not None and int(ordinal[1]) >= own.size


def is_waived(own: Report, survey: Survey) -> bool:
    """Return whether the operator has ended the wait for absent members, at this member or at one of its peers."""
    return any(report.has_waived for report in (own, *survey.peers_of(own)))


def with_waiver(own: Report, survey: Survey, is_told: bool) -> Report:
    """Return `own`, with a waiver if the operator has given one, here (`is_told`) or at a peer, and it ends the wait.

    A member that would still wait, as it does beside another cluster, must not spare its peers their witnesses.
    """
    waived = replace(own, has_waived=True)
    is_due = is_waived(own, survey) or (is_told and isinstance(decide(own, survey), Wait))
    return waived if is_due and isinstance(decide(waived, survey), Start) else own


def _start(own: Report, survey: Survey) -> Start | Wait:
    peers, has_waived = survey.peers_of(own), is_waived(own, survey)
    newest = max((own, *peers), key=lambda report: report.applied_index)
    # Following a leader of its own cluster starts no second one, and waiting would only weaken that cluster.
    if not any(report.is_leader for report in (own, *peers)) and (rival := find_rival(own, survey)):
        return Wait(advice.in_other_cluster(own, rival))
    if any(twin.state is State.RUNNING for twin in _twins_of(own, survey)):
        return Wait(
            "another member runs with a copy of this member's data directory: stop one, and move its data aside"
        )
    witnesses = [report for report in peers if not _is_rolled_back(report, (own, *peers))]
    if not has_waived and (missing := _missing_witnesses(own, newest.members, survey, witnesses)):
        return Wait(advice.without_witnesses(own, survey, missing))
    # Once this member is ready, a rollout stops the next one, so both must have stopped ignoring it by then.
    if not has_waived and (pair := pair_without(own, peers)):
        return Wait(advice.until_pair_ends(pair, newest.members))
    reports = [own, *witnesses]
    term, voters = max(report.term for report in reports), set(newest.voter_ids)
    # A learner cannot be elected, so a floor that only its log reaches would block elections. It may have been promoted
    # since, but a quorum of four or more voters includes one besides it and this member.
    if has_waived or (len(voters) >= 3 and voters <= {report.member_id for report in reports}):
        reports = [report for report in reports if report is own or report.member_id in voters]
    log_end = max((report.log_end for report in reports if not report.is_only_learner), default=LogEnd())
    return Start(VoteFloor(term, log_end), pair_at_start(own, peers))


def _is_rolled_back(report: Report, others: Sequence[Report]) -> bool:
    """Return whether `report` is from an older copy. A running member may just have advanced since it responded."""
    reached = max(
        other.reached.get(report.member_id, 0) for other in others if other is report or other.knows_data_dir_of(report)
    )
    return report.state is State.STARTING and reached > report.log_end.last_index


def _missing_witnesses(
    own: Report, members: Sequence[Member], survey: Survey, witnesses: Sequence[Report]
) -> list[str]:
    """Return the names of the members that must still respond, or none if the witnesses suffice."""
    if any(vouches_for(witness, own, members) for witness in witnesses):
        return []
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
            if not any(report.is_from(member) for report in survey.reports) and rank_of(member.name, names) < own.size
        ]
        quorum = quorum_of(len(group) + 1)
        if silent and sum(member.id not in witness_ids for member in group) >= quorum - 1:
            return [member.name or f"{member.id:x}" for member in silent]
    return []


def _join(own: Report, leaders: Sequence[Report]) -> Join | Wait:
    leader = max(leaders, key=lambda report: report.term)
    if not all(report.shares_history(leader) for report in leaders):
        names = " and ".join(sorted(report.name for report in leaders))
        return Wait(f"{names} lead different clusters: correct --cluster-hosts, or stop one of the clusters")
    if own.log_end.last_index and not own.shares_history(leader):
        return Wait(advice.in_other_cluster(own, leader))
    return Join(leader)


def _keep_newer_log(own: Report, survey: Survey) -> Wait | None:
    """Wait if this member was left behind by --force-new-cluster with a longer log than the operator knew of."""
    for report in survey.reports:
        accepted = report.accepted_from(own)
        if accepted is not None and report.shares_history(own) and own.log_end > accepted:
            return Wait(advice.newer_than_forced(own, report, accepted))
    return None


def _found(own: Report, survey: Survey) -> Found | Wait:
    everyone = (own, *survey.reports)
    names = sorted({report.name for report in everyone}, key=name_order)
    if survey.silent or len(everyone) != own.size or len(names) != own.size:
        silent = f"; no response from {', '.join(survey.silent)}" if survey.silent else ""
        return Wait(
            f"a new cluster needs exactly {own.size} empty members with different names, and a response from every "
            f"host. Found {', '.join(sorted(report.name for report in everyone))}{silent}. Start the missing members, "
            "or correct --cluster-hosts and --cluster-size"
        )
    for report in survey.reports:
        if (report.size, report.backups) != (own.size, own.backups):
            return Wait(f"{report.name} has a different --cluster-size or --restore-from: give all members the same")
    needs_backup = any(report.forbids_empty for report in everyone)
    if needs_backup and not own.backups:
        return Wait(
            "all members are empty, and --cluster-forbid-empty is set. Attach the members' volumes, or restore a "
            "backup with --restore-from. For a first installation, remove --cluster-forbid-empty from all members"
        )
    if names[0] != own.name:
        return Wait(f"all members are empty, and {names[0]} founds the cluster: see its log if this takes long")
    return Found(frozenset(report.run for report in everyone), needs_backup)
