"""Decide what a member does, given its own report and those of the others. There is no I/O here.

`docs/internals/self-repair.md` explains the five rules and why they are safe:

1. If all hosts are empty, found or restore a cluster (`_found`).
2. A member with data asks its peers for a few seconds, and until a quorum or a leader has responded. Unless one
   proves it stale (`find_defect`), it starts. On a copy of its files, it waits for all the witnesses that it needs.
3. An empty, damaged or stale member joins under a new ID (`_join`). It never displaces a working voter.
4. Forcing or restoring begins an epoch (`decide_forcing`). Different epochs exchange no Raft messages.
5. A member that has a successor joins it if its log ends by the fork, and otherwise waits (`_why_data_is_kept`).

A manual member repairs nothing, so it gets only `Start`, `Wait` or `Exit`. Nor does a peer's word make it give up its
data: if it is stale, the checks of Raft and of the transport stop it.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Final

from dualmode.diagnosis.findings import RemedyKind
from dualmode.diagnosis.waits import WaitKind
from dualmode.member.cluster.admission import name_order
from dualmode.member.directory.term_starts import excludes
from dualmode.member.directory.vote_floor import VoteFloor
from dualmode.member.startup import advice
from dualmode.member.startup.advice import Advice
from dualmode.member.startup.relations import Relation, fork_of, relation, share_cluster, succeeds
from dualmode.member.startup.reports import Report, State
from dualmode.member.startup.survey import Survey
from dualmode.member.startup.witnesses import missing_witnesses, vote_floor, witnesses_among
from dualmode.raft.quorum import quorum_of
from dualmode.runtime.frozen import frozen
from dualmode.urls import Url, parse_url


@frozen
class Circumstances:
    """What a member knows besides the reports."""

    #: Whether --cluster-witness-timeout has passed.
    has_timed_out: bool = False
    #: Whether its files are known to be a copy, for which that timeout does not apply.
    is_copy: bool = False
    #: Whether the operator lets it join a cluster that lacks entries of its log.
    may_discard: bool = False
    #: Whether a leader's Raft messages have shown that the cluster lacks entries that this member has committed.
    is_forked: bool = False
    #: The names of the members that were its successors when they last responded.
    successors: frozenset[str] = frozenset()
    #: The directory in which the operator can end the wait.
    data_dir: Path = Path()


_ORDINARY: Final = Circumstances()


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
    """Take part in Raft with the existing data, subject to `floor`."""

    floor: VoteFloor
    #: Whether absent members may have entries that this one has forgotten.
    lacks_witnesses: bool = False
    #: Whether a quorum has responded and knows no leader.
    needs_election: bool = False


@frozen
class Abandon:
    """Stop using the existing data, which is in the given `state`."""

    state: State
    reason: str


@frozen
class Wait:
    """Change nothing, and survey the members again."""

    advice: Advice
    #: Whether this member may have acknowledged writes that the cluster has lost.
    has_lost_writes: bool = False

    @property
    def reason(self) -> str:
        return self.advice.text


@frozen
class Exit:
    """End the process of a manual member with an error."""

    reason: str


@frozen
class Refuse:
    """Let --force-new-cluster have no effect. `better` is the member to force instead, if the cluster needs that."""

    reason: str
    better: Report | None = None


Decision = Found | Join | Start | Abandon | Wait | Exit


def decide(own: Report, survey: Survey, circumstances: Circumstances = _ORDINARY) -> Decision:
    """Return this member's next step."""
    if own.is_manual:
        return _start(own, survey, circumstances)
    if own.has_usable_data and not survey.successors_of(own):
        return find_defect(own, survey) or _start(own, survey, circumstances)
    if not circumstances.may_discard and (reason := _why_data_is_kept(own, survey, circumstances)):
        return Wait(reason, has_lost_writes=True)
    if any(report.name == own.name for report in survey.reports):
        return Wait(
            Advice(
                WaitKind.OPTIONS, f"another running member is also named {own.name}: give each member its own --name"
            )
        )
    if leaders := [report for report in survey.current(own) if report.is_leader]:
        return _join(own, leaders)
    if survey.outcasts:
        return Wait(advice.beside_outcast(survey.outcasts[0]))
    if own.state is not State.EMPTY or any(report.state is not State.EMPTY for report in survey.reports):
        return Wait(advice.without_leader(own, survey))
    return _found(own, survey)


def find_defect(own: Report, survey: Survey) -> Abandon | None:
    """Return the decision to abandon this member's data, if another member's report shows that it is obsolete."""
    peers = survey.peers_of(own)
    for report in (own, *peers):
        # Evidence: a removal in this cluster's log.
        if own.member_id in report.removed:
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
    """Return the reports of other current processes that have this member's identity."""
    same = (report for report in survey.current(own) if report.has_usable_data and report.member_id == own.member_id)
    return [report for report in same if share_cluster(report, own)]


def find_successors(own: Report, survey: Survey) -> list[Report]:
    """Return the members for which this one stops serving, because they have continued without it."""
    successors = survey.successors_of(own)
    if not own.is_manual:
        return successors
    # A manual member exits for a successor instead of rejoining, so it needs more evidence. A follower that does not
    # list this member may simply not have applied its addition yet. Only a recorded removal counts, or a leader's list
    # after this member has applied its own addition.
    is_added = own.lists(own.member_id)
    certain = (report for report in successors if own.member_id in report.removed or (report.is_leader and is_added))
    return [report for report in certain if relation(report, own) is Relation.LATER_EPOCH]


def find_rival(own: Report, survey: Survey) -> Report | None:
    """Return a member of another cluster at this member's hosts or peer URLs, if that cluster serves or soon may."""
    others = [one for one in survey.reports if one.has_usable_data and not share_cluster(one, own)]
    others += [one for one in survey.foreign if one.has_usable_data and not own.is_manual]
    for report in others:
        if _shows_leader(report, own):
            return report
        # A manual member exits, and members without a leader or an epoch may merely have lost their own data.
        if report.epoch if own.is_manual else _can_elect([one for one in others if share_cluster(one, report)]):
            return report
    return None


def _shows_leader(report: Report, own: Report) -> bool:
    """Return whether this member takes `report` as evidence of a leader. A manual member may not know its address."""
    return report.is_leader or (report.has_leader and own.is_manual)


def _can_elect(reports: Sequence[Report]) -> bool:
    """Return whether the members with these reports are a quorum of the voters that one of them lists."""
    present = {report.member_id for report in reports}
    return any(len(present.intersection(one.voter_ids)) >= quorum_of(len(one.voter_ids)) for one in reports)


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


def has_quorum(own: Report, survey: Survey, trusts_leaders: bool = True) -> bool:
    """Return whether the other members have enough running voters to elect a leader, or have a leader."""
    running = [report for report in survey.reports if report.state in (State.RUNNING, State.UNKNOWN)]
    is_led = any(_shows_leader(report, own) or report.has_confirmed_leader for report in running)
    return _can_elect(running) or (trusts_leaders and is_led)


def decide_forcing(own: Report, survey: Survey, trusts_leaders: bool) -> Refuse | bool:
    """Return why --force-new-cluster is refused, True if it takes effect now, or False if another survey must show.

    A silent member counts as lost. `trusts_leaders` says that a leader would by now have noticed the loss of its
    quorum, of which this member may have been part until a moment ago.
    """
    if has_quorum(own, survey):
        return Refuse("the others have a quorum") if has_quorum(own, survey, trusts_leaders) else False
    if better := better_survivor(own, survey):
        return Refuse(f"{better.name} has a longer log or is being forced too, so force that member if need be", better)
    # Two members with the flag must not both found a cluster. This one is preferred, so the other yields once it has
    # seen this one. But it may have missed this one and be forcing already, which only a later survey shows.
    return not any(report.is_forcing for report in survivors(own, survey))


def was_restored_together(own: Report, survey: Survey) -> bool:
    """Return whether a peer lists this member without client URLs, which the cluster before the restore knew."""
    listed = (member for report in survey.reports if report.cluster_id == own.cluster_id for member in report.members)
    return any(member.id == own.member_id and not member.client_urls for member in listed)


def survivors(own: Report, survey: Survey) -> list[Report]:
    """Return the reports of the other members on which this cluster could be forced, with the longest log first."""
    others = (report for report in survey.reports if report.is_forceable and share_cluster(report, own))
    current = (report for report in others if not succeeds(own, report) and report.member_id not in own.removed)
    return sorted(current, key=lambda report: report.log_end, reverse=True)


def better_survivor(own: Report, survey: Survey) -> Report | None:
    """Return the member on which the cluster should be forced instead, if one is visible.

    That is the one with the longest log. Of equal members that were all given the flag, it is the first by name.
    """
    for report in survivors(own, survey):
        is_preferred = report.is_forcing and report.log_end == own.log_end
        if report.log_end > own.log_end or succeeds(report, own) or own.member_id in report.removed:
            return report
        if is_preferred and name_order(report.name) < name_order(own.name):
            return report
    return None


def is_beyond_size(own: Report, hosts: Collection[Url]) -> bool:
    """Return whether this is a pod of a StatefulSet whose ordinal is not below the size.

    If DNS showed enough of those only to each other, they would otherwise found a second cluster.
    """
    ordinal = re.fullmatch(".+-([0-9]{1,9})", own.name)
    pod_hosts = {f"{own.name}.{host.host}" for host in hosts}
    is_pod = any(parse_url(url).host in pod_hosts for url in own.peer_urls)
    return is_pod and ordinal is not None and int(ordinal[1]) >= own.size


def is_waived(own: Report, survey: Survey) -> bool:
    """Return whether the operator has ended the wait for absent members, here or, unless it is manual, at a peer."""
    return own.has_waived or (not own.is_manual and any(report.has_waived for report in survey.peers_of(own)))


def _start(own: Report, survey: Survey, circumstances: Circumstances) -> Start | Wait | Exit:
    """Decide whether a member with usable data takes part in Raft now."""
    if reason := _reason_to_wait(own, survey, circumstances):
        return Exit(reason.text) if own.is_manual and reason.kind is WaitKind.OTHER_CLUSTER else Wait(reason)
    peers = survey.peers_of(own)
    has_waited = (circumstances.has_timed_out and not circumstances.is_copy) or is_waived(own, survey)
    witnesses = witnesses_among(peers, own)
    newest = max((own, *peers), key=lambda report: report.applied_index)
    missing = missing_witnesses(own, newest, survey, witnesses)
    # Without a quorum it could not serve anyway, and Raft might later reach a peer before a survey has heard that peer.
    if missing and not (has_waited and (_has_heard_quorum(own, newest, survey) or is_waived(own, survey))):
        if own.is_manual:
            return Wait(advice.on_manual_copy(missing, circumstances.data_dir))
        return Wait(advice.without_witnesses(own, survey, missing, circumstances.is_copy))
    needs_election = advice.has_intact_quorum(own, survey) and not any(report.has_leader for report in (own, *peers))
    floor = vote_floor(own, witnesses, set(newest.voter_ids), has_waited)
    return Start(floor, bool(missing), needs_election)


def _has_heard_quorum(own: Report, newest: Report, survey: Survey) -> bool:
    """Return whether a quorum of the voters in `newest` has responded, in whatever state, or a leader has."""
    voters, reports = [member for member in newest.members if not member.is_learner], (own, *survey.reports)
    heard = sum(any(report.is_from(voter) for report in reports) for voter in voters)
    return heard >= quorum_of(len(voters)) or any(report.is_leader for report in reports)


def _reason_to_wait(own: Report, survey: Survey, circumstances: Circumstances) -> Advice | None:
    """Return why starting could put a second cluster or a second copy of this member into service, or None.

    For example, m1 and m2 were down while the operator restored a cluster on m3. They are a quorum of the old cluster,
    and would serve its data beside the new one. No timeout ends such a wait.
    """
    # Silence does not show that a successor is gone, and the old cluster would otherwise serve whenever it restarts.
    if circumstances.successors and not is_waived(own, survey):
        return advice.until_successors_respond(circumstances.successors)
    # Following a leader of its own cluster starts no second one, and waiting would only weaken that cluster.
    is_led = any(_shows_leader(report, own) for report in (own, *survey.peers_of(own)))
    if not is_led and (rival := find_rival(own, survey)):
        return advice.in_other_cluster(own, rival)
    if any(twin.state is State.RUNNING for twin in _twins_of(own, survey)):
        return advice.beside_twin()
    return None


def _join(own: Report, leaders: Sequence[Report]) -> Join | Wait:
    leader = max(leaders, key=lambda report: report.term)
    if not all(share_cluster(report, leader) for report in leaders):
        names = " and ".join(sorted(report.name for report in leaders))
        text = f"{names} lead different clusters: correct --cluster-hosts, or stop one of the clusters"
        return Wait(Advice(WaitKind.OTHER_CLUSTER, text))
    if own.log_end.last_index and not share_cluster(own, leader):
        return Wait(advice.in_other_cluster(own, leader))
    return Join(leader)


def _why_data_is_kept(own: Report, survey: Survey, circumstances: Circumstances) -> Advice | None:
    """Return why this member's data may have writes that the cluster lacks, or None if it has none."""
    for report in survey.successors_of(own):
        if (fork := fork_of(own, report)) is None:
            return advice.after_rollback(own)
        if not own.cluster_id:
            return advice.unreadable_before_fork(report)
        if own.log_end > fork:
            return advice.newer_than_forced(own, report, fork)
        if excludes((start for start in report.term_starts if start <= fork), own.committed):
            return advice.after_rollback(own)
    for leader in (report for report in survey.current(own) if report.is_leader):
        found = relation(own, leader)
        if found is Relation.LATER_EPOCH:
            return advice.later_than(leader)
        if found is Relation.OTHER_LOG:
            return advice.after_rollback(own)
    return advice.after_rollback(own) if circumstances.is_forked else None


def _found(own: Report, survey: Survey) -> Found | Wait:
    """Let the first of exactly `size` empty members found a cluster. The caller acts on two equal decisions."""
    everyone = (own, *survey.reports)
    names = sorted({report.name for report in everyone}, key=name_order)
    if survey.silent or len(everyone) != own.size or len(names) != own.size:
        silent = f"; no response from {', '.join(survey.silent)}" if survey.silent else ""
        text = (
            f"a new cluster needs exactly {own.size} empty members with different names, and a response from every "
            f"host. Found {', '.join(sorted(report.name for report in everyone))}{silent}. Start any member that is "
            "stopped, or correct --cluster-hosts and --cluster-size"
        )
        return Wait(Advice(WaitKind.EMPTY_MEMBERS, text, RemedyKind.START_MEMBERS if silent else RemedyKind.OTHER))
    for report in survey.reports:
        if (report.size, report.backups) != (own.size, own.backups):
            text = f"{report.name} has a different --cluster-size or --restore-from: give all members the same"
            return Wait(Advice(WaitKind.OPTIONS, text))
    needs_backup = any(report.forbids_empty for report in everyone)
    if needs_backup and not own.backups:
        text = (
            "all members are empty, and --cluster-forbid-empty is set. Attach the members' volumes, or restore a "
            "backup with --restore-from or --await-restore. For a first installation, remove --cluster-forbid-empty "
            "from all members"
        )
        return Wait(Advice(WaitKind.EMPTY_FORBIDDEN, text))
    if names[0] != own.name:
        text = f"all members are empty, and {names[0]} founds the cluster: see its log if this takes long"
        return Wait(Advice(WaitKind.STARTING, text))
    return Found(frozenset(report.run for report in everyone), needs_backup)
