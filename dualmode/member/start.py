"""The life cycle of `dualmode member`: open the data directory, join the cluster, serve clients and shut down.

A member is ready once it has joined its cluster and serves clients. A graceful shutdown closes the listeners first, so
that calls in flight can finish, then the replica, then the store.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import NoReturn

import trio

from dualmode.config.settings import ClusterSettings, MemberSettings, UnattendedSettings
from dualmode.datadir import prepare_snapshot_dir
from dualmode.edge.flusher import Flusher
from dualmode.edge.tls import ClientTls, ClientTlsOptions
from dualmode.errors import CorruptionError, DivergedError, OtherHistoryError, StartError, reason_of
from dualmode.member.cluster.admission import JOIN_PATH, Admissions
from dualmode.member.cluster.data_dir_tracker import DataDirTracker
from dualmode.member.cluster.joining import ReplaceLost, check_is_new, check_own_urls, join
from dualmode.member.cluster.opening import Opened, open_data
from dualmode.member.cluster.peer_urls import warn_if_not_listening
from dualmode.member.maintenance.scrub import Scrubber
from dualmode.member.peering import Peering
from dualmode.member.replica.free_space import segment_bytes
from dualmode.member.replica.open_member import Bootstrap
from dualmode.member.replica.start_checks import check_has_never_run
from dualmode.member.routes import MemberRoutes
from dualmode.member.server import MemberServer
from dualmode.member.state.identity import member_id
from dualmode.member.unattended.reporter import empty_report, report_route, running_report
from dualmode.member.unattended.reports import REPORT_PATH, Report, State
from dualmode.member.unattended.starter import Starter, locked
from dualmode.member.unattended.supervisor import Supervisor
from dualmode.member.unattended.vote_floor import VoteFloor
from dualmode.member.watch.revocation import WatchRevoker
from dualmode.peer.client import PeerClient
from dualmode.peer.dial import Dialer, local_address, peer_client_tls
from dualmode.peer.interface import PeerIdentity
from dualmode.peer.routes import Endpoint
from dualmode.peer.transport import PeerTransport
from dualmode.runtime import log
from dualmode.runtime.garbage_collection import collect_all_garbage
from dualmode.serving import Serving, until_cancelled
from dualmode.storage.directory_lock import lock_if_exists
from dualmode.storage.wal.files import list_segments
from dualmode.version import ETCD_VERSION

_log = log.get("member")


@dataclass(frozen=True, slots=True)
class _Network:
    """The listeners and the peer connections of one run."""

    serving: Serving
    flusher: Flusher
    client: PeerClient
    stream_tls: ClientTls
    call_tls: ClientTls


@dataclass(frozen=True, slots=True)
class _Unattended:
    """What an unattended member brings to a run. Cancelling `waiting_probes` frees the metrics listeners."""

    starter: Starter
    floor: VoteFloor
    waiting_probes: trio.CancelScope


async def run(settings: MemberSettings, *, ready: Callable[[], None]) -> None:
    """Run a member until it is cancelled or removed from its cluster. `ready` is called once it serves clients.

    A failed start raises `StartError` or `StorageError` and leaves nothing running. Later, the first fatal error is
    raised. An unattended member instead runs again after it was removed or its data became unusable.
    """
    if settings.cluster.unattended is not None:
        await _run_unattended(settings, settings.cluster.unattended, ready)
    # The lock is taken before any decision is based on the directory's contents.
    with lock_if_exists(settings.member_dir) as lock, _listening(settings) as network:
        data = await open_data(settings, network.client, await _bootstrap(settings, network.client), lock)
        await _run_member(settings, network, data, ready)


async def _run_unattended(
    settings: MemberSettings, unattended: UnattendedSettings, ready: Callable[[], None]
) -> NoReturn:
    with locked(settings.data_dir):
        starter = Starter(settings, unattended)
        while True:
            try:
                await _wait_and_run(settings, starter, ready)
            except* (CorruptionError, DivergedError, OtherHistoryError) as errors:
                starter.abandon(State.DAMAGED, reason_of(errors))
            else:
                starter.abandon(State.REMOVED, "this member was removed from the cluster")
            collect_all_garbage()  # A cursor of the last run would keep RocksDB's lock on the store's path.


async def _wait_and_run(settings: MemberSettings, starter: Starter, ready: Callable[[], None]) -> None:
    with _listening(settings) as network:
        serving, waiting_probes = network.serving, trio.CancelScope()

        async def serve_probes() -> None:
            with waiting_probes:
                await serving.run_interim_metrics(starter.waiting.mux(starter.bindings()))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve_probes)
            try:
                with ExitStack() as on_failure:
                    async with trio.open_nursery() as peers:
                        peers.start_soon(serving.run_interim_peers, starter.peer_mux())
                        cleared = await starter.prepare(network.client, partial(open_data, settings, network.client))
                        on_failure.callback(cleared.data.member.close)
                        peers.cancel_scope.cancel()
                    on_failure.pop_all()
                unattended = _Unattended(starter, cleared.floor, waiting_probes)
                await _run_member(settings, network, cleared.data, ready, unattended)
            finally:
                waiting_probes.cancel()
                await network.client.close()


@contextmanager
def _listening(settings: MemberSettings) -> Iterator[_Network]:
    """Bind the listeners and load the certificates. The listeners are closed when the block ends."""
    cluster, flusher = settings.cluster, Flusher()
    # As in etcd, members found by SRV discovery must have certificates for that domain.
    server_name = cluster.discovery.srv_domain if not cluster.peer_tls.trusted_ca_file else ""
    serving = Serving(settings.serving, settings.data_dir, flusher, cluster.peer_urls, cluster.peer_tls)
    try:
        urls = (*cluster.peer_urls, *(url for urls in cluster.initial_cluster.values() for url in urls))
        stream_tls, call_tls = peer_client_tls(
            cluster.peer_tls,
            settings.data_dir / "fixtures" / "peer",
            urls,
            lambda text: _log.warning(text),
            server_name,
        )
        serving.certificates.follow(stream_tls, call_tls)
        client = PeerClient(call_tls, dialer=Dialer(settings.core.election_seconds, _source_address(cluster)))
        yield _Network(serving, flusher, client, stream_tls, call_tls)
    finally:
        serving.abandon()


async def _run_member(
    settings: MemberSettings,
    network: _Network,
    data: Opened,
    ready: Callable[[], None],
    unattended: _Unattended | None = None,
) -> None:
    """Run a member on its open data until it is cancelled or removed, and close the data."""
    opened = data.member
    try:
        core = replace(settings.core, snapshot_bytes=segment_bytes(settings.wal_dir))
        peer_urls = tuple(map(str, settings.cluster.advertise_peer_urls))
        transport = PeerTransport(
            PeerIdentity(opened.member_id, opened.cluster_id, peer_urls, ETCD_VERSION, data_dirs=data.data_dirs),
            network.serving.polling,
            snapshot_dir=prepare_snapshot_dir(settings.member_dir),
            stream_tls=network.stream_tls,
            call_tls=network.call_tls,
            read_seconds=settings.core.peer_read_seconds,
            write_seconds=settings.core.peer_write_seconds,
            dialer=network.client.dialer,
        )
        member = MemberServer(core, opened, network.flusher, peers=transport, peer_client=network.client)
        peering = Peering(member, transport, data.remotes)
        await until_cancelled(
            partial(_serve_until_stopped, settings, member, peering, data.tracker, network.serving, ready, unattended)
        )
    finally:
        opened.close()


def _source_address(cluster: ClusterSettings) -> str | None:
    """Return the source address for connections to peers, if SetMemberLocalAddr is enabled and one is known."""
    if not cluster.dials_from_advertised_address:
        return None
    address = local_address(cluster.advertise_peer_urls)
    if address is None:
        _log.warning(
            "SetMemberLocalAddr has no effect: --initial-advertise-peer-urls has no local non-loopback address"
        )
    return address


async def _bootstrap(settings: MemberSettings, client: PeerClient) -> Bootstrap:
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
        replace = _lost_member_replacer(settings, client) if cluster.replace_lost_member else None
        joined = await join(settings.name, members, client, replace_lost=replace)
        return Bootstrap(settings.name, members, cluster.token, joined)
    if len(members) > 1:
        await check_is_new(settings.name, members, cluster.token, client)
    return Bootstrap(settings.name, members, cluster.token)


def _lost_member_replacer(settings: MemberSettings, client: PeerClient) -> ReplaceLost:
    from dualmode.member.cluster.replacing import LostMemberReplacer  # deferred: it imports the whole client

    tls = settings.serving.tls
    client_tls = ClientTlsOptions(
        trusted_ca_file=tls.trusted_ca_file,
        cert_file=tls.client_cert_file or tls.cert_file,
        key_file=tls.client_key_file or tls.key_file,
    )
    return LostMemberReplacer(client, client_tls).replace


async def _serve_until_stopped(
    settings: MemberSettings,
    member: MemberServer,
    peering: Peering,
    tracker: DataDirTracker,
    serving: Serving,
    ready: Callable[[], None],
    unattended: _Unattended | None,
    stopping: trio.Event,
) -> None:
    bindings, supervisor = serving.bindings(), None
    if unattended is None:
        report: Callable[[], Report] = partial(running_report, empty_report(settings), member, {})
    else:
        supervisor = Supervisor(settings, member, peering, unattended.starter, unattended.floor)
        bindings, report = {**bindings, **unattended.starter.bindings()}, supervisor.report
    scrubber = Scrubber(member.store, settings.core.scrub_seconds, member.environment.unix_seconds)
    if settings.core.scrub_seconds:
        bindings = {**bindings, "dualmode_scrub_completed_timestamp_seconds": lambda: scrubber.completed_at}
    routes = MemberRoutes(settings, member, peering, bindings)
    admissions = Admissions(member.replica, member.cluster, settings.cluster.trusts_peers)
    peer_mux = peering.mux({REPORT_PATH: report_route(report), JOIN_PATH: Endpoint(admissions.handle, b"POST")})
    async with trio.open_nursery() as nursery:

        async def close_when(stopping: trio.Event, leave_cluster: Callable[[], Awaitable[None]]) -> None:
            await stopping.wait()
            _log.info("closing member")
            routes.health.set_serving(False)
            if not peering.removed.is_set():
                await serving.drain()
            routes.long_lived_streams.end()
            await serving.close()
            await leave_cluster()
            nursery.cancel_scope.cancel()

        nursery.start_soon(close_when, stopping, peering.hand_over)
        nursery.start_soon(close_when, peering.removed, peering.leave)
        nursery.start_soon(tracker.run)
        nursery.start_soon(serving.certificates.run)
        if len(member.membership) > 1 and (own := member.membership.get(member.opened.member_id)):
            cluster = settings.cluster
            nursery.start_soon(warn_if_not_listening, own.peer_urls, cluster.advertise_peer_urls, cluster.peer_urls)
        if settings.serving.enforces_revocation:
            nursery.start_soon(WatchRevoker(member.watch_hub, member.access).run)
        await nursery.start(peering.run)
        await nursery.start(serving.run_peers, peer_mux)
        if member.settings.initial_corrupt_check:
            await peering.checks.check_at_start()
        await nursery.start(member.run)
        nursery.start_soon(peering.quorum.run)
        if settings.core.scrub_seconds:
            nursery.start_soon(scrubber.run)
        if supervisor is not None:
            nursery.start_soon(supervisor.run)
        if settings.cluster.replace_lost_member or supervisor is not None:
            nursery.start_soon(peering.become_voter)
        urls = [str(url) for url in settings.cluster.advertise_client_urls]
        await peering.announce(settings.name, urls)
        if unattended is not None and supervisor is not None:
            await supervisor.until_redundant()
            unattended.waiting_probes.cancel()
        _log.info("ready to serve client requests")
        on_tick, on_reset = (routes.deadlines.tick,), member.replica.pending.note_reset
        client_mux = routes.client_mux(serving.audit_guard(member.access.name_of))
        await nursery.start(serving.run, client_mux, routes.metrics_mux(), on_tick, on_reset)
        ready()
