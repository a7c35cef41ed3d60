"""The task of a running unattended member: track its peers, notice obsolete data, and keep up the member list."""

from __future__ import annotations

import math
from typing import Final

import trio

from dualmode.api import etcdserverpb
from dualmode.config.settings import MemberSettings
from dualmode.errors import OtherHistoryError, RpcError
from dualmode.member.peering import Peering
from dualmode.member.server import MemberServer
from dualmode.member.state.alarms import CORRUPT
from dualmode.member.unattended.decision import Start, decide, find_defect, is_outvoted
from dualmode.member.unattended.progress_record import merge_progress, read_progress, write_progress
from dualmode.member.unattended.reporter import running_report
from dualmode.member.unattended.reports import Report, State, Survey
from dualmode.member.unattended.starter import Starter
from dualmode.member.unattended.surveyor import Surveyor
from dualmode.member.unattended.upkeep import Move, next_change
from dualmode.member.unattended.vote_floor import VoteFloor
from dualmode.rpc.local_calls import AwaitableReply
from dualmode.runtime import log

#: The pause between two surveys while a member or the leader is missing, and at other times.
UNSETTLED_SECONDS: Final = 1.0
SETTLED_SECONDS: Final = 2.0
#: The minimum interval between two writes of the other members' progress.
SAVE_SECONDS: Final = 10.0
_POLL_SECONDS: Final = 0.1

_log = log.get("autopilot")


class Supervisor:
    """The unattended behaviour of one run of a member. It restricts the member's votes to `floor`."""

    def __init__(
        self, settings: MemberSettings, member: MemberServer, peering: Peering, starter: Starter, floor: VoteFloor
    ) -> None:
        unattended = starter.unattended
        self._settings = settings
        self._member = member
        self._peering = peering
        self._starter = starter
        self._empty = starter.empty
        self._floor = floor
        self._surveyor = Surveyor(unattended.hosts, member.peer_client)
        self._overdue_at = trio.current_time() + unattended.witness_timeout_seconds
        self._reached = self._saved = read_progress(settings.member_dir)
        self._saved_at = -math.inf
        self._absent_since: dict[int, float] = {}
        peering.admits = lambda message: self._floor.admits(message, member.replica.node)

    def report(self) -> Report:
        """Return this member's current report."""
        return running_report(self._empty, self._member, self._reached)

    async def until_redundant(self) -> None:
        """Wait for a second voter, unless the size is 1. A lost disk could otherwise leave only empty members."""
        replica, expiry, waiting = self._member.replica, self._member.lease_expiry, self._starter.waiting
        if len(replica.conf_state.voters) > 1 or self._empty.size == 1 or self._settings.cluster.force_new_cluster:
            waiting.reason = ""
            return
        term = replica.node.term
        expiry.on_leadership(False)  # Clients cannot renew their leases yet.
        while len(replica.conf_state.voters) < 2:
            waiting.note("clients are served once a second member has joined and caught up")
            await trio.sleep(_POLL_SECONDS)
        if replica.is_leader and replica.node.term == term:  # A later term starts the expiry itself.
            expiry.on_term_begun()
        waiting.reason = ""

    async def run(self) -> None:
        """Survey the members until cancelled. Raises `OtherHistoryError` if this member's data must be replaced."""
        is_settled = False
        try:
            while True:
                urls = [url for peer in self._peering.transport.peers.values() for url in peer.peer_urls]
                survey = await self._surveyor.survey(self.report(), urls, with_hosts=not is_settled)
                await self._until_applied()
                own = self._starter.own = self.report()
                await self._check_own_data(own, survey)
                self._learn(own, survey)
                has_changed = own.is_leader and await self._keep_up(own, survey)
                responding = {report.member_id for report in (own, *survey.reports) if report.state is State.RUNNING}
                is_settled = self._member.replica.has_leader and all(one.id in responding for one in own.members)
                if trio.current_time() - self._saved_at >= SAVE_SECONDS:
                    await self._save()
                await trio.sleep(_POLL_SECONDS if has_changed else SETTLED_SECONDS if is_settled else UNSETTLED_SECONDS)
        finally:
            with trio.CancelScope(shield=True):
                await self._save()

    async def _until_applied(self) -> None:
        """Wait for the entries committed so far. A store that is still replaying them looks like an older copy."""
        committed = self._member.replica.node.committed
        while self._member.store.applied_index < committed:  # noqa: ASYNC110 - installing a snapshot sets no event
            await trio.sleep(_POLL_SECONDS)

    async def _save(self) -> None:
        reached = dict(self.report().reached)
        if reached != self._saved:
            self._saved, self._saved_at = reached, trio.current_time()
            await trio.to_thread.run_sync(write_progress, self._settings.member_dir, reached)

    async def _check_own_data(self, own: Report, survey: Survey) -> None:
        if defect := find_defect(own, survey):
            if defect.state is State.DAMAGED:
                raise OtherHistoryError(defect.reason)
            self._peering.note_removal()
        if is_outvoted(own, self._corrupt_ids()):
            await self._peering.hand_over()
            raise OtherHistoryError("the data differs from that of the majority, which raised the CORRUPT alarm")

    def _corrupt_ids(self) -> list[int]:
        return [alarm.memberID for alarm in self._member.replica.applier.alarms.raised(CORRUPT)]

    def _learn(self, own: Report, survey: Survey) -> None:
        peers, transport = survey.peers_of(own), self._peering.transport
        self._reached = merge_progress(own, peers)
        for report in peers:
            # If most members have moved, the member list can only be updated once they have found each other.
            known = transport.peers.get(report.member_id)
            if known is not None and not known.is_remote and report.size:
                transport.add_peer(report.member_id, report.peer_urls)
        decision = decide(own, survey, trio.current_time() >= self._overdue_at)
        if isinstance(decision, Start):
            self._floor = self._floor.lowered_to(decision.floor)

    async def _keep_up(self, own: Report, survey: Survey) -> bool:
        """Make the next change as the leader, and return whether there was one."""
        cluster, now = self._member.cluster, trio.current_time()
        absent = {member.id for member in own.members} - cluster.connected
        self._absent_since = {one: self._absent_since.get(one, now) for one in absent}
        change = next_change(own, survey, {one: now - since for one, since in self._absent_since.items()})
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
                await self._peering.hand_over()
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
