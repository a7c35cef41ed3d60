"""Start a member that an operator manages: its options name its cluster, and it exits if its data is unusable."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import replace
from functools import partial

import trio

from dualmode import datadir
from dualmode.config.settings import MemberSettings
from dualmode.edge.mux import MuxBuilder, text_route
from dualmode.edge.tls import ClientTlsOptions
from dualmode.errors import StartError
from dualmode.http.interface import RequestHead
from dualmode.member.cluster.joining import Replacer, check_is_new, check_own_urls, join
from dualmode.member.cluster.opening import Opened, open_data
from dualmode.member.cluster.replacement_record import ReplacementRecord
from dualmode.member.peering import Peering
from dualmode.member.replica.open_member import Bootstrap
from dualmode.member.replica.start_checks import check_has_never_run
from dualmode.member.server import MemberServer
from dualmode.member.state.identity import member_id
from dualmode.member.unattended import forcing, progress_record
from dualmode.member.unattended.reporter import empty_report, running_report, starting_report
from dualmode.member.unattended.reports import LogEnd, Report
from dualmode.peer.client import PeerClient
from dualmode.raft import Message
from dualmode.serving import Serving
from dualmode.status.metrics import Bindings
from dualmode.storage.directory_lock import DirectoryLock, lock_if_exists
from dualmode.storage.wal.files import list_segments
from dualmode.urls import Url


class AnyAddresses:
    """The `Addresses` of a member that, like etcd, uses whichever its member list has."""

    async def check(self, url: Url) -> None:
        """Allow every address."""

    async def is_configured(self, url: Url) -> bool:
        return True

    def note_caller(self, head: RequestHead) -> None:
        """Do nothing."""


class Unsupervised:
    """The `Supervision` of a manual member, which only reports to unattended peers."""

    def __init__(self, settings: MemberSettings, member: MemberServer, data: Opened) -> None:
        self._replaces_lost_member = settings.cluster.replace_lost_member
        self._empty = empty_report(settings)
        self._member = member
        self._data_dirs = data.data_dirs
        if record := progress_record.read_progress(settings.member_dir, self.report().data_identity).forcing:
            own = starting_report(self._empty, data.member, data.data_dirs, settings.core.max_learners)
            self._empty = replace(self._empty, forcing=replace(own, forcing=record).finished_forcing())

    def admits(self, message: Message) -> bool:
        return True

    def report(self) -> Report:
        return running_report(self._empty, self._member, self._data_dirs)

    def bindings(self) -> Bindings:
        return {}

    async def run(self, peering: Peering) -> None:
        if self._replaces_lost_member:
            await peering.become_voter()

    async def until_ready(self) -> None:
        """Return immediately."""


class ManualStarter:
    """The `Starter` of a member without --cluster-hosts."""

    def __init__(self, settings: MemberSettings) -> None:
        self.addresses = AnyAddresses()
        self._settings = settings
        self._lock: DirectoryLock | None = None

    def explanation(self) -> None:
        return None

    async def conduct(self, run_once: Callable[[], Awaitable[None]]) -> None:
        # The lock is taken before any decision is based on the directory's contents.
        with lock_if_exists(self._settings.member_dir) as self._lock:
            await run_once()

    def serving_probes(self, serving: Serving) -> AbstractAsyncContextManager[None]:
        return nullcontext()

    async def prepare(self, serving: Serving, client: PeerClient) -> Opened:
        settings = self._settings
        bootstrap = await _bootstrap(settings, serving, client)
        # The other members of an unattended cluster need the record, or they would give up longer logs.
        if (settings.member_dir / progress_record.NAME).exists() and forcing.is_flag_pending(settings):
            datadir.identify(datadir.read_listing(settings.data_dir, settings.wal_dir))
            forcing.save_record(settings, empty_report(settings), LogEnd())
        return await open_data(settings, client, bootstrap, self._lock)

    def supervise(self, member: MemberServer, data: Opened) -> Unsupervised:
        supervision = Unsupervised(self._settings, member, data)
        # A manual member ignores no peer, so a pair from an unattended run would vouch for too much in a later one.
        progress_record.drop_pair(self._settings.member_dir, supervision.report().data_identity)
        return supervision


async def _bootstrap(settings: MemberSettings, serving: Serving, client: PeerClient) -> Bootstrap:
    """Determine the cluster that a new member creates or joins. A member that has a log needs none."""
    cluster = settings.cluster
    if list_segments(settings.wal_dir):
        return Bootstrap("", {}, "")
    check_has_never_run(settings.member_dir, settings.wal_dir)  # before joining, which may replace a member
    members = {name: tuple(map(str, urls)) for name, urls in cluster.initial_cluster.items()}
    discovery, advertised = cluster.discovery, tuple(map(str, cluster.advertise_peer_urls))
    if discovery.url:
        raise StartError(
            "--discovery needs etcd's v2 discovery service, which members do not support: use --discovery-endpoints "
            "with --discovery-token (v3), --discovery-srv, or --initial-cluster"
        )
    if discovery.srv_domain:
        from dualmode.member.cluster.discovery import members_by_srv  # deferred: it imports the whole client

        members = await members_by_srv(settings.name, cluster.advertise_peer_urls, discovery)
    if discovery.endpoints and not cluster.is_existing:
        from dualmode.member.cluster.discovery import members_by_service

        own_id = member_id(advertised, discovery.token)
        members = await members_by_service(settings.name, own_id, advertised, discovery)
        return Bootstrap(settings.name, members, discovery.token)
    await check_own_urls(settings.name, members, advertised)
    if cluster.is_existing:
        record = ReplacementRecord(settings.data_dir)
        replacer = _lost_member_replacer(settings, client, record) if cluster.replace_lost_member else None
        joined = await join(settings.name, members, client, replacer=replacer)
        record.delete()  # The member is listed, so any later removal is the operator's.
        return Bootstrap(settings.name, members, cluster.token, joined)
    if len(members) > 1:
        await _responding_as_empty(serving, partial(check_is_new, settings.name, members, cluster.token, client))
    return Bootstrap(settings.name, members, cluster.token)


async def _responding_as_empty(serving: Serving, check: Callable[[], Awaitable[None]]) -> None:
    """Run `check` while refusing the peers' requests, so that members that start together do not wait for each other.

    etcd, too, takes any response other than a member list to mean that this member knows nothing.
    """
    mux = MuxBuilder().fallback(text_route(503, "the member has no data yet\n")).build()
    refusal: StartError | None = None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(serving.run_interim_peers, mux)
        try:
            await check()
        except StartError as error:  # The nursery would wrap it in a group.
            refusal = error
        nursery.cancel_scope.cancel()
    if refusal is not None:
        raise refusal


def _lost_member_replacer(settings: MemberSettings, client: PeerClient, record: ReplacementRecord) -> Replacer:
    from dualmode.member.cluster.replacing import LostMemberReplacer  # deferred: it imports the whole client

    tls = settings.serving.tls
    client_tls = ClientTlsOptions(
        trusted_ca_file=tls.trusted_ca_file,
        cert_file=tls.client_cert_file or tls.cert_file,
        key_file=tls.client_key_file or tls.key_file,
    )
    return LostMemberReplacer(client, client_tls, record)
