"""What accompanies the run of a manual member: its reports, and its exit if it is not part of its cluster."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import trio

from dualmode.config.settings import MemberSettings
from dualmode.errors import LostDataError, PeerError
from dualmode.http.interface import RequestHead
from dualmode.member.directory import origin_record
from dualmode.member.directory.vote_floor import VoteFloor
from dualmode.member.peering import Peering
from dualmode.member.server import MemberServer
from dualmode.member.startup.opening import Opened
from dualmode.member.startup.relations import Relation, has_admitted, relation, share_cluster
from dualmode.member.startup.reporter import empty_report, fetch_report, running_report
from dualmode.member.startup.reports import Report
from dualmode.member.startup.survey import Survey
from dualmode.peer.data_dir_identity import HEADER, Conflict
from dualmode.peer.failures import Failure, FailureKind
from dualmode.peer.identity_headers import addressee_of, sender_of
from dualmode.peer.remote_peer import RemotePeer
from dualmode.raft import Message
from dualmode.runtime import log, log_text
from dualmode.status.metrics import Bindings
from dualmode.urls import is_loopback

_COMPARISON_PAUSE_SECONDS: Final = 1.0
#: How long an unconfirmed sole member listens for members that still list it. They call ten times per second.
_CALLERS_SECONDS: Final = 0.5
_REJOIN: Final = "move the data directory aside, run `dualmode ctl member add`, and start with the printed options"

_log = log.get("member")


class Unsupervised:
    """The `Supervision` of a manual member, which reports to its peers and keeps track of the epoch."""

    def __init__(self, settings: MemberSettings, member: MemberServer, data: Opened, floor: VoteFloor | None) -> None:
        """`floor` applies until the member has caught up."""
        self._floor = floor
        #: Whether a member on another machine could call this one.
        self._is_reachable = not all(url.is_unix or is_loopback(url.host) for url in settings.cluster.peer_urls)
        self._called = trio.Event()
        self._caller_urls: tuple[str, ...] = ()
        self._replaces_lost_member = settings.cluster.replace_lost_member
        self._member_dir = settings.member_dir
        self._empty = empty_report(settings)
        self._member = member
        self._data_dirs = data.data_dirs
        self._tracker = data.tracker

    def admits(self, message: Message) -> bool:
        return self._floor is None or self._floor.admits(message, self._member.replica.node)

    def note_caller(self, head: RequestHead) -> None:
        """Stop a sole member if a request for its stream shows that it belongs to a larger cluster.

        The IDs follow from the options, so the first member of a grown cluster has the same ones on an empty disk.
        Members of a cluster that this one has replaced, by forcing or a restore, are in another epoch.
        """
        if addressee_of(head) != b"%x" % self._member.opened.member_id or not self._is_alone:
            return
        (sender, urls), header, data_dirs = sender_of(head), head.get(HEADER), self._data_dirs
        conflict, began_empty = data_dirs.conflict(sender, header), data_dirs.own.begun_at == 0
        # etcd names no epoch, so it counts only if this data has never been forced or restored.
        is_same_epoch = conflict is None and (header is not None or (began_empty and data_dirs.epoch is None))
        is_forgotten = is_same_epoch and not self._member.state.membership.is_removed(sender)
        if is_forgotten or (began_empty and conflict is Conflict.SELF_REPLACED):
            self._caller_urls = urls
            self._called.set()

    @property
    def _is_alone(self) -> bool:
        """Whether the whole log names no other member. After a crash, the store may have yet to list them."""
        member = self._member
        is_applied = member.store.applied_index == member.replica.node.last_index
        return is_applied and [one.id for one in member.state.membership.members()] == [member.opened.member_id]

    async def _exit_when_called(self) -> None:
        await self._called.wait()
        origin_record.withdraw(self._member_dir)  # The next start then listens before it serves.
        raise LostDataError(
            f"the member at {log_text.escaped(','.join(self._caller_urls[:1]))} counts this one in its cluster, which "
            "this data directory does not know: the member's data is lost or an older copy. If its disk is not "
            f"mounted, mount it. Otherwise run `dualmode ctl member remove` there, {_REJOIN}. To keep this data as a "
            "new cluster instead, stop the old members"
        )

    def report(self) -> Report:
        return running_report(self._empty, self._member, self._data_dirs)

    def bindings(self) -> Bindings:
        return {}

    async def run(self, peering: Peering) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._exit_when_called)
            if self._replaces_lost_member:
                nursery.start_soon(peering.become_voter)
            while not peering.removed.is_set():
                await peering.met_stranger.wait()
                await self._compare_epochs(peering)
                await trio.sleep(_COMPARISON_PAUSE_SECONDS)

    async def _compare_epochs(self, peering: Peering) -> None:
        """Adopt the epoch in which this member was added, or stop if a new cluster was forced without it."""
        reports: dict[RemotePeer, Report] = {}

        async def query(peer: RemotePeer) -> None:
            for url in peer.urls:
                with suppress(PeerError):
                    if report := await fetch_report(peering.client, url):
                        reports[peer] = report
                    break

        peers = list(peering.transport.peers.values())
        strangers = [one for one in peers if one.has_other_epoch or one.is_address_taken]
        async with trio.open_nursery() as nursery:
            for peer in peers if strangers else ():  # The others may know that a stranger was removed.
                nursery.start_soon(query, peer)
        survey = Survey(tuple(reports.values())).without_outcasts(self.report())
        await self._tracker.set_epoch(survey.epoch_of(self.report()))
        own = self.report()
        for peer in filter(reports.__contains__, strangers):
            report = reports[peer]
            # A follower may simply not have applied this member's addition yet.
            is_certain = own.member_id in report.removed or (report.is_leader and own.lists(own.member_id))
            if is_certain and report in survey.successors_of(own) and relation(report, own) is Relation.LATER_EPOCH:
                _log.error(f"a new cluster was forced without this member. To join it, {_REJOIN}", seen_at=report.name)
                peering.on_removed()
            elif (
                peer.has_other_epoch
                and report.epoch != own.epoch
                and not (share_cluster(own, report) and has_admitted(own, report))
            ):
                peer.warn(Failure(Conflict.EPOCH.value, FailureKind.REJECTED))

    async def until_ready(self) -> None:
        """Record that the member's files are current, now that it has caught up."""
        self._floor = None
        if self._is_reachable and self._is_alone and not origin_record.is_confirmed(self._member_dir):
            await trio.sleep(_CALLERS_SECONDS)
        await trio.to_thread.run_sync(origin_record.confirm, self._member_dir)
