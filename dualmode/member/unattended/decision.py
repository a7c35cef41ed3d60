"""Decide what a member does, given its own report and those of the others. There is no I/O here.

Never two clusters. A cluster is founded only by the first of exactly `size` members, all of which are empty, while no
host is silent. The caller acts on the second of two equal decisions, so there was a moment at which all were empty
together. Every other member can only be added by a leader, through the Raft log.

No acknowledged write is lost. A member without usable data returns under a new identity. One whose data looks intact
may still be an older copy, so it first needs witnesses: enough other voters with data that each quorum it was ever part
of includes one of them. Whatever it acknowledged is then in a witness's log, and it supports no candidate whose log
ends earlier (`vote_floor.py`). If all other voters respond, there is nothing more to learn, even if some are empty.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from dualmode.member.cluster.admission import name_order, rank_of
from dualmode.member.unattended.reports import LogEnd, Report, State, Survey
from dualmode.member.unattended.vote_floor import VoteFloor
from dualmode.peer.member import Member
from dualmode.urls import Url, parse_url

_FORCE: Final = "start the member with the newest data once with --force-new-cluster; the others then join it"


@dataclass(frozen=True, slots=True)
class Found:
    """Create a new cluster, for the empty members whose processes are `runs`."""

    runs: frozenset[str]
    #: Whether it may be founded only from a backup.
    needs_backup: bool = False


@dataclass(frozen=True, slots=True)
class Join:
    """Ask `leader` for a new identity. Old data is moved aside only once it has agreed."""

    leader: Report


@dataclass(frozen=True, slots=True)
class Start:
    """Take part in Raft with the existing data, subject to `floor`."""

    floor: VoteFloor


@dataclass(frozen=True, slots=True)
class Abandon:
    """Stop using the existing data, which is in the given `state`."""

    state: State
    reason: str


@dataclass(frozen=True, slots=True)
class Wait:
    """Change nothing, and survey the members again."""

    reason: str


Decision = Found | Join | Start | Abandon | Wait


def decide(own: Report, survey: Survey, is_overdue: bool = False) -> Decision:
    """Return this member's next step. `is_overdue` means that the operator's limit on waiting for witnesses is over."""
    if own.has_usable_data:
        return find_defect(own, survey) or _start(own, survey, is_overdue)
    if any(report.name == own.name for report in survey.reports):
        return Wait(f"another running member is also named {own.name}: give each member its own --name")
    leaders = [report for report in survey.reports if report.is_leader]
    if leaders:
        return _join(own, leaders)
    if own.state is not State.EMPTY or any(report.state is not State.EMPTY for report in survey.reports):
        return Wait(_describe_no_leader(own, survey))
    return _found(own, survey)


def find_defect(own: Report, survey: Survey) -> Abandon | None:
    """Return the decision to abandon this member's data, if another member's report shows that it is obsolete."""
    peers = survey.peers_of(own)
    for report in (own, *peers):
        if own.member_id in report.removed:
            return Abandon(State.REMOVED, f"{report.name} reports that this member was removed from the cluster")
    for report in peers:
        if (reached := report.reached.get(own.member_id, 0)) > own.log_end.last_index:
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


def _has_overtaken_sole_voter(report: Report, own: Report) -> bool:
    """Return whether this member takes itself for the only voter, although the cluster has moved on without it.

    It would elect itself without receiving any message, so a vote floor could not stop it.
    """
    if _voter_ids(own) != [own.member_id] or report.applied_index <= own.applied_index:
        return False
    return report.applied_index > own.log_end.last_index or _voter_ids(report) != [own.member_id]


def _voter_ids(report: Report) -> list[int]:
    return [member.id for member in report.members if not member.is_learner]


def is_outvoted(own: Report, alarmed: Collection[int]) -> bool:
    """Return whether this member is among the `alarmed` ones, whose data differs, and a quorum of others is not."""
    voters = _voter_ids(own)
    return own.member_id in alarmed and sum(voter not in alarmed for voter in voters) > len(voters) // 2


def has_quorum(survey: Survey) -> bool:
    """Return whether the other members have a leader, or enough running voters to elect one."""
    running = {report.member_id: report for report in survey.reports if report.state is State.RUNNING}
    return any(
        report.is_leader or 2 * len(running.keys() & _voter_ids(report)) > len(_voter_ids(report))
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


def _start(own: Report, survey: Survey, is_overdue: bool) -> Start | Wait:
    peers = survey.peers_of(own)
    newest = max((own, *peers), key=lambda report: report.applied_index)
    leaders = [report for report in survey.reports if report.is_leader and report.cluster_id != own.cluster_id]
    if leaders and 2 * (1 + len(peers)) <= len(_voter_ids(newest)):
        return _in_other_cluster(own, leaders[0])
    witnesses = [report for report in peers if not _is_rolled_back(report, (own, *peers))]
    if not is_overdue and (missing := _missing_witnesses(own, newest.members, survey, witnesses)):
        return Wait(
            f"no response from {', '.join(missing)}, so this member cannot rule out that its data is an older copy. "
            "Start the missing members. If they are gone for good and no data was restored from a copy, set "
            f"--cluster-witness-timeout. If a quorum is gone, {_FORCE}"
        )
    reports = [own, *witnesses]
    term, voters = max(report.term for report in reports), set(_voter_ids(newest))
    # A learner cannot be elected, so a floor that only its log reaches would block elections. It may have been promoted
    # since, but a quorum of four or more voters includes one besides it and this member.
    if is_overdue or (len(voters) >= 3 and voters <= {report.member_id for report in reports}):
        reports = [report for report in reports if report is own or report.member_id in voters]
    log_end = max((report.log_end for report in reports if not report.is_only_learner), default=LogEnd())
    return Start(VoteFloor(term, log_end))


def _is_rolled_back(report: Report, others: Sequence[Report]) -> bool:
    """Return whether `report` is from an older copy. A running member may just have advanced since it responded."""
    reached = max(other.reached.get(report.member_id, 0) for other in others)
    return report.state is State.STARTING and reached > report.log_end.last_index


def _missing_witnesses(
    own: Report, members: Sequence[Member], survey: Survey, witnesses: Sequence[Report]
) -> list[str]:
    """Return the names of the members that must still respond, or none if the witnesses suffice."""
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
        quorum = (len(group) + 1) // 2 + 1
        if silent and sum(member.id not in witness_ids for member in group) >= quorum - 1:
            return [member.name or f"{member.id:x}" for member in silent]
    return []


def _join(own: Report, leaders: Sequence[Report]) -> Join | Wait:
    leader = max(leaders, key=lambda report: report.term)
    if any(report.cluster_id != leader.cluster_id for report in leaders):
        names = " and ".join(sorted(report.name for report in leaders))
        return Wait(f"{names} lead different clusters: correct --cluster-hosts, or stop one of the clusters")
    if own.log_end.last_index and own.cluster_id != leader.cluster_id:
        return _in_other_cluster(own, leader)
    return Join(leader)


def _in_other_cluster(own: Report, leader: Report) -> Wait:
    return Wait(
        f"this member's data belongs to cluster {own.cluster_id:x}, but {leader.name} leads cluster "
        f"{leader.cluster_id:x}. To join that cluster, delete this member's data directory"
    )


def _describe_no_leader(own: Report, survey: Survey) -> str:
    reports = sorted((own, *survey.reports), key=lambda report: name_order(report.name))
    states = [
        f"{report.name} has data up to entry {report.log_end.last_index}"
        if report.has_usable_data
        else f"{report.name or report.peer_urls[0]} is {report.state}"
        for report in reports
    ]
    if survey.silent:
        states.append(f"no response from {', '.join(survey.silent)}")
    remedy = _FORCE
    if not any(report.has_usable_data for report in reports):
        remedy = "delete all data directories, and restore a backup with --restore-from"
    return (
        f"the cluster has no leader that could admit this member ({'; '.join(states)}). Start the missing members. "
        f"If a quorum's data is lost for good, {remedy}"
    )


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
