"""What accompanies the run of a manual member: its reports, and its exit if it is not part of its cluster."""

from __future__ import annotations

from typing import Final

import trio

from dualmode.config.settings import MemberSettings
from dualmode.http.interface import RequestHead
from dualmode.member.directory import origin_record
from dualmode.member.peering import Peering
from dualmode.member.server import MemberServer
from dualmode.member.startup.advice import REJOIN
from dualmode.member.startup.decision import find_successors
from dualmode.member.startup.joining import FIRST_START_QUERY_SECONDS
from dualmode.member.startup.manual.lost_data import Callers
from dualmode.member.startup.manual.peer_checks import Witnesses, refuse_beside_second_cluster
from dualmode.member.startup.opening import Opened
from dualmode.member.startup.relations import has_admitted, share_cluster
from dualmode.member.startup.reporter import empty_report, running_report
from dualmode.member.startup.reports import Report
from dualmode.member.startup.surveyor import Surveyor
from dualmode.peer.client import PeerClient
from dualmode.peer.data_dir_identity import Conflict
from dualmode.peer.failures import Failure, FailureKind
from dualmode.raft import Message
from dualmode.runtime import log
from dualmode.status.metrics import Bindings
from dualmode.urls import is_loopback

_COMPARISON_PAUSE_SECONDS: Final = 1.0
#: How long a sole member with new files listens for members that list it. They call ten times per second.
_CALLERS_SECONDS: Final = 0.5

_log = log.get("member")


class ManualSupervisor:
    """The `Supervision` of a manual member, which reports to its peers and keeps track of the epoch."""

    def __init__(self, settings: MemberSettings, member: MemberServer, data: Opened, witnesses: Witnesses) -> None:
        self._settings = settings
        self._witnesses = witnesses
        self._callers = Callers(settings, member, data.data_dirs)
        self._has_no_rival = trio.Event()
        self._empty = empty_report(settings)
        self._member = member
        self._data_dirs = data.data_dirs
        self._tracker = data.tracker

    def admits(self, message: Message) -> bool:
        floor = self._witnesses.floor
        return floor is None or floor.admits(message, self._member.replica.node)

    def note_caller(self, head: RequestHead) -> None:
        self._callers.note(head)

    def report(self) -> Report:
        return running_report(self._empty, self._member, self._data_dirs)

    def bindings(self) -> Bindings:
        return {}

    async def run(self, peering: Peering) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._callers.run, peering.client)
            nursery.start_soon(self._witnesses.follow, self.report, peering.client)
            nursery.start_soon(self._look_for_rival, peering.client)
            if self._settings.cluster.replace_lost_member:
                nursery.start_soon(peering.become_voter)
            while not peering.removed.is_set():
                await peering.met_stranger.wait()
                await self._compare_epochs(peering)
                await trio.sleep(_COMPARISON_PAUSE_SECONDS)

    async def _look_for_rival(self, client: PeerClient) -> None:
        if self._data_dirs.epoch is not None:
            await refuse_beside_second_cluster(self._settings, self.report(), client)
        self._has_no_rival.set()

    async def _compare_epochs(self, peering: Peering) -> None:
        """Adopt the epoch in which this member was added, or stop if a new cluster was forced without it."""
        peers = list(peering.transport.peers.values())
        strangers = [one for one in peers if one.has_other_epoch or one.is_address_taken]
        # All peers are asked, not only the strangers. A cluster that was forced on a removed member has no authority
        # over this one, and a peer may have applied that removal before this member has.
        urls = [url for peer in peers for url in peer.urls] if strangers else []
        survey = await Surveyor(peering.client).survey(self.report(), urls)
        await self._tracker.set_epoch(survey.epoch_of(self.report()))
        own, found = self.report(), survey.by_url
        for peer, report in ((one, found[url]) for one in strangers for url in one.urls if url in found):
            if report in find_successors(own, survey):
                _log.error(f"a new cluster was forced without this member. To join it, {REJOIN}", seen_at=report.name)
                peering.on_removed()
            elif (
                peer.has_other_epoch
                and report.epoch != own.epoch
                and not (share_cluster(own, report) and has_admitted(own, report))
            ):
                peer.warn(Failure(Conflict.EPOCH.value, FailureKind.REJECTED))

    async def until_ready(self) -> None:
        """Give other members a moment to show that this data is not current, and otherwise record that it is."""
        self._witnesses.finish()
        with trio.move_on_after(FIRST_START_QUERY_SECONDS):  # Lost hosts may drop packets. A later response counts too.
            await self._has_no_rival.wait()
        is_reachable = not all(url.is_unix or is_loopback(url.host) for url in self._settings.cluster.peer_urls)
        if is_reachable and self._callers.is_alone and not self._callers.has_served:
            await trio.sleep(_CALLERS_SECONDS)
        async with self._callers.asking:
            self._callers.has_served = True
        await trio.to_thread.run_sync(origin_record.confirm, self._settings.member_dir)
