"""The task of a running unattended member: track its peers, notice obsolete data, and keep up the member list."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Final

import trio

from dualmode.api import etcdserverpb
from dualmode.config.settings import MemberSettings
from dualmode.errors import OtherHistoryError, RpcError
from dualmode.member.peering import Peering
from dualmode.member.server import MemberServer
from dualmode.member.state.alarms import CORRUPT
from dualmode.member.unattended import advice
from dualmode.member.unattended.decision import Start, decide, find_defect, find_rival, is_outvoted, is_waived
from dualmode.member.unattended.evidence import Evidence
from dualmode.member.unattended.overrides import Override
from dualmode.member.unattended.pairing import Absence, next_pair, pair_without
from dualmode.member.unattended.reporter import running_report
from dualmode.member.unattended.reports import Phase, Report, State, Survey
from dualmode.member.unattended.standing import Standing
from dualmode.member.unattended.surveyor import Surveyor
from dualmode.member.unattended.upkeep import Move, next_change
from dualmode.peer.data_dir_identity import KnownDataDirs
from dualmode.raft import Message
from dualmode.rpc.local_calls import AwaitableReply
from dualmode.runtime import log
from dualmode.status.metrics import Bindings

#: The pause between two surveys while a member or the leader is missing, and at other times.
UNSETTLED_SECONDS: Final = 1.0
SETTLED_SECONDS: Final = 2.0
#: The minimum interval between two writes of the other members' progress.
SAVE_SECONDS: Final = 10.0
_POLL_SECONDS: Final = 0.1
#: For how long after a step of a pair the surveys follow each other quickly, since the partner's step is due.
_PAIRING_SECONDS: Final = 2.0
#: After how many election timeouts without a leader the member explains what is missing.
_EXPLAIN_AFTER_ELECTIONS: Final = 3

_log = log.get("autopilot")


class Supervisor:
    """The `Supervision` of one run of an unattended member."""

    def __init__(
        self,
        settings: MemberSettings,
        member: MemberServer,
        data_dirs: KnownDataDirs,
        standing: Standing,
        evidence: Evidence,
    ) -> None:
        self._settings = settings
        self._member = member
        self._data_dirs = data_dirs
        self._standing = standing
        self._evidence = evidence
        self._surveyor = Surveyor(standing.hosts, member.peer_client)
        self._has_waived = standing.own is not None and standing.own.has_waived
        self._leader_seen_at = trio.current_time()
        self._saved_at = self._paired_at = -math.inf
        #: Since when members have been disconnected, and since when they have not responded to surveys either.
        self._disconnected_since: dict[int, float] = {}
        self._absent_since: dict[int, float] = {}

    def admits(self, message: Message) -> bool:
        """Return whether the member may receive `message`."""
        member, evidence = self._member, self._evidence
        is_allowed = evidence.admits_unlisted(message.sender) or member.membership.get(message.sender) is not None
        return is_allowed and evidence.admits(message, member.replica.node)

    def report(self) -> Report:
        """Return this member's current report."""
        report = self._evidence.added_to(running_report(self._standing.empty, self._member, self._data_dirs))
        has_waived = self._has_waived and not self._member.replica.has_leader
        callers = self._standing.hosts.callers
        return replace(report, callers=callers, absent=frozenset(self._absent_since), has_waived=has_waived)

    def bindings(self) -> Bindings:
        """Return the metrics of waiting and repairs."""
        return self._standing.bindings()

    async def until_ready(self) -> None:
        """Wait for a second voter, unless the size is 1. A lost disk could otherwise leave only empty members."""
        replica, expiry, standing = self._member.replica, self._member.lease_expiry, self._standing
        is_alone_on_purpose = standing.empty.size == 1 or self._settings.cluster.force_new_cluster
        if len(replica.conf_state.voters) < 2 and not is_alone_on_purpose:
            term = replica.node.term
            expiry.on_leadership(False)  # Clients cannot renew their leases yet.
            while len(replica.conf_state.voters) < 2:
                standing.waiting.note("clients are served once a second member has joined and caught up")
                await trio.sleep(_POLL_SECONDS)
            if replica.is_leader and replica.node.term == term:  # A later term starts the expiry itself.
                expiry.on_term_begun()
        standing.end_wait()

    async def run(self, peering: Peering) -> None:
        """Survey the members until cancelled. Raises `OtherHistoryError` if this member's data must be replaced."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(peering.become_voter)
                await self._survey_repeatedly(peering)
        finally:
            with trio.CancelScope(shield=True):
                await self._save()

    async def _survey_repeatedly(self, peering: Peering) -> None:
        is_settled = False
        while True:
            urls = [url for peer in peering.transport.peers.values() for url in peer.peer_urls]
            survey = await self._surveyor.survey(self.report(), urls, with_hosts=not is_settled)
            await self._until_applied()
            self._note_absences(survey)
            own = self._standing.own = self.report()
            await self._check_own_data(peering, own, survey)
            self._learn(peering, own, survey)
            self._explain(own, survey)
            await self._keep_pair(peering, survey)
            has_changed = False
            if own.is_leader:
                async with self._member.cluster.deciding:
                    own = self.report()
                    has_changed = own.is_leader and await self._keep_up(peering, own, survey)
            responding = {report.member_id for report in (own, *survey.reports) if report.state is State.RUNNING}
            is_settled = self._member.replica.has_leader and all(one.id in responding for one in own.members)
            if trio.current_time() - self._saved_at >= SAVE_SECONDS:
                await self._save()
            is_busy = has_changed or trio.current_time() - self._paired_at < _PAIRING_SECONDS
            await trio.sleep(_POLL_SECONDS if is_busy else SETTLED_SECONDS if is_settled else UNSETTLED_SECONDS)

    async def _until_applied(self) -> None:
        """Wait for the entries committed so far. A store that is still replaying them looks like an older copy."""
        committed = self._member.replica.node.committed
        while self._member.store.applied_index < committed:  # noqa: ASYNC110 - installing a snapshot sets no event
            await trio.sleep(_POLL_SECONDS)

    async def _save(self) -> None:
        own = self._standing.own = self.report()
        self._evidence.learn(own, Survey())
        if await self._evidence.save():
            self._saved_at = trio.current_time()

    def _note_absences(self, survey: Survey) -> None:
        """Track which members and whether the leader are missing, and whether the operator has given up on them."""
        roster, now = self._member.cluster.roster, trio.current_time()
        disconnected = [member for member in roster.members if member.id not in roster.connected]
        absent = [member for member in disconnected if not any(report.is_from(member) for report in survey.reports)]
        self._disconnected_since = {one.id: self._disconnected_since.get(one.id, now) for one in disconnected}
        self._absent_since = {one.id: self._absent_since.get(one.id, now) for one in absent}
        data_dir = self._settings.data_dir
        if self._member.replica.has_leader:
            Override.START.discard(data_dir, "the cluster has a leader")
            self._leader_seen_at, self._has_waived = now, False
        elif Override.START.take(data_dir) or now - self._leader_seen_at >= self._standing.witness_timeout_seconds:
            self._has_waived = True
        else:
            self._has_waived = is_waived(self.report(), survey)

    async def _check_own_data(self, peering: Peering, own: Report, survey: Survey) -> None:
        if defect := find_defect(own, survey):
            if defect.state is State.DAMAGED:
                raise OtherHistoryError(defect.reason)
            if own.has_left_behind(own):
                peering.note_removal()
            else:  # Another member knows, so a former leader has nothing to wait for.
                peering.on_removed()
        if is_outvoted(own, self._corrupt_ids()):
            await peering.hand_over()
            raise OtherHistoryError("the data differs from that of the majority, which raised the CORRUPT alarm")

    def _corrupt_ids(self) -> list[int]:
        return [alarm.memberID for alarm in self._member.replica.applier.alarms.raised(CORRUPT)]

    def _learn(self, peering: Peering, own: Report, survey: Survey) -> None:
        transport, evidence = peering.transport, self._evidence
        evidence.learn(own, survey)
        for report in survey.peers_of(own):
            # If most members have moved, the member list can only be updated once they have found each other.
            known = transport.peers.get(report.member_id)
            if known is not None and not known.is_remote and report.size:
                transport.add_peer(report.member_id, report.peer_urls)
        for member in own.members:
            # The corruption check reads an etcd member's metrics at its client URLs.
            if any(report.state is State.UNKNOWN and report.is_from(member) for report in survey.reports):
                self._standing.hosts.trust(member.client_urls)
        if isinstance(decision := decide(own, survey), Start):
            evidence.floor = evidence.floor.lowered_to(decision.floor)

    def _explain(self, own: Report, survey: Survey) -> None:
        waiting = self._standing.waiting
        waiting.observe(own, survey)
        patience_seconds = _EXPLAIN_AFTER_ELECTIONS * self._settings.core.election_seconds
        if trio.current_time() - self._leader_seen_at < patience_seconds:
            if rival := find_rival(own, survey):
                waiting.warn("two clusters share --cluster-hosts", advice.in_other_cluster(own, rival))
            return
        withdrawn = own.pair if own.pair and own.pair.phase is Phase.WITHDRAWN else None
        pair = withdrawn or pair_without(own, survey.peers_of(own))
        reason = advice.until_pair_ends(pair, own.members) if pair else advice.without_leader(own, survey)
        if waiting.reason:
            waiting.note(reason)
        else:
            waiting.warn("waiting for a leader", reason)

    async def _keep_pair(self, peering: Peering, survey: Survey) -> None:
        own, replica, now = self.report(), self._member.replica, trio.current_time()
        # An offer names the end of this member's log, so no message from the absent member may still be queued.
        may_offer = replica.has_leader and not replica.peer_messages.has_arrived
        refusing = {member_id for member_id, peer in peering.transport.peers.items() if peer.is_refusing}
        absences = {one: Absence(now - since, one in refusing) for one, since in self._absent_since.items()}
        pair = next_pair(own, survey, absences, may_offer, self._evidence.floor)
        if pair == own.pair:
            return
        await self._evidence.set_pair(pair)
        self._paired_at = trio.current_time()
        if pair is not None and pair.phase is Phase.CONFIRMED:
            _log.info("the partner may now restart without the absent member", absent=f"{pair.absent_id:x}")
        elif pair is None:
            _log.info("no longer ignoring the member that was absent")

    async def _keep_up(self, peering: Peering, own: Report, survey: Survey) -> bool:
        """Make the next change as the leader, and return whether there was one."""
        cluster, now = self._member.cluster, trio.current_time()
        change = next_change(own, survey, {one: now - since for one, since in self._disconnected_since.items()})
        try:
            for member_id in own.removed.intersection(self._corrupt_ids()):
                await self._disarm(member_id)
            if change is None:
                return False
            name = next(member.name for member in own.members if member.id == change.member_id)
            if isinstance(change, Move):
                _log.info("updating the peer URLs of a member", name=name, peer_urls=list(change.peer_urls))
                with cluster.counting_decision("update"):
                    await cluster.update_member(change.member_id, change.peer_urls)
            elif change.member_id == own.member_id:
                await peering.hand_over()
                return False
            else:
                _log.warning("removing a surplus member", name=name, member_id=f"{change.member_id:x}")
                with cluster.counting_decision("removal"):
                    await cluster.remove_member(change.member_id)
        except RpcError as error:
            _log.warning("failed to change the member list; retrying", error=error.message)
            return False
        return True

    async def _disarm(self, member_id: int) -> None:
        _log.info("disarming the CORRUPT alarm of a member that was removed", member_id=f"{member_id:x}")
        request = etcdserverpb.AlarmRequest(action="DEACTIVATE", memberID=member_id, alarm=CORRUPT)
        reply = AwaitableReply()
        self._member.replica.pending.propose(request.SerializeToString(), request, reply)
        await reply.result()
