"""The life cycle of `dualmode member`: open the data directory, join the cluster, serve clients and shut down.

A member is ready once it has joined its cluster and serves clients. A graceful shutdown closes the listeners first, so
that calls in flight can finish, then the replica, then the store.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace

import trio

from dualmode.config.option import Mode
from dualmode.config.settings import ClusterSettings, MemberSettings
from dualmode.datadir import claim, prepare_snapshot_dir
from dualmode.edge.flusher import Flusher
from dualmode.edge.tls import ClientTlsOptions
from dualmode.errors import StartError
from dualmode.member.cluster.data_dir_tracker import DataDirTracker
from dualmode.member.cluster.joining import (
    ReplaceLost,
    check_is_new,
    check_is_restored_with_others,
    check_own_urls,
    join,
)
from dualmode.member.peering import Peering
from dualmode.member.replica.free_space import WAL_SMALLEST_SEGMENT_BYTES, segment_bytes
from dualmode.member.replica.open_member import Bootstrap, open_member
from dualmode.member.replica.start_checks import check_has_never_run
from dualmode.member.routes import MemberRoutes
from dualmode.member.server import MemberServer
from dualmode.member.state.cluster.membership import Membership
from dualmode.member.state.identity import member_id
from dualmode.member.watch.revocation import WatchRevoker
from dualmode.peer.client import PeerClient
from dualmode.peer.dial import Dialer
from dualmode.peer.interface import PeerIdentity
from dualmode.peer.local_address import local_address
from dualmode.peer.tls import peer_client_tls
from dualmode.peer.transport import PeerTransport
from dualmode.runtime import log
from dualmode.serving import Serving, until_cancelled
from dualmode.storage.directory_lock import DirectoryLock, lock_if_exists
from dualmode.storage.wal.files import list_segments
from dualmode.version import ETCD_VERSION

_log = log.get("member")


async def run(settings: MemberSettings, *, ready: Callable[[], None]) -> None:
    """Run a member until it is cancelled or removed from its cluster. `ready` is called once it serves clients.

    A failed start raises `StartError` or `StorageError` and leaves nothing running. Later, the first fatal error is
    raised.
    """
    with lock_if_exists(settings.member_dir) as lock:  # before any decision is based on the directory's contents
        await _run(settings, lock, ready)


async def _run(settings: MemberSettings, lock: DirectoryLock | None, ready: Callable[[], None]) -> None:
    cluster, flusher, wal_dir = settings.cluster, Flusher(), settings.wal_dir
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
        dialer = Dialer(settings.core.election_seconds, _source_address(cluster))
        client = PeerClient(call_tls, dialer=dialer)
        bootstrap = await _bootstrap(settings, client)
        claim(settings.data_dir, Mode.MEMBER)
        tracker = DataDirTracker(settings.member_dir)
        is_forced = tracker.should_force(cluster.force_new_cluster)
        forced_peer_urls = tuple(map(str, cluster.advertise_peer_urls)) if is_forced else None
        wanted_bytes = settings.wal_segment_bytes
        size = max(wanted_bytes, WAL_SMALLEST_SEGMENT_BYTES) if wanted_bytes else segment_bytes(wal_dir)
        opened = open_member(settings.member_dir, wal_dir, bootstrap, forced_peer_urls, size, lock)
    except BaseException:
        serving.abandon()
        raise
    try:
        if tracker.is_fresh:
            await check_is_restored_with_others(opened.member_id, Membership(opened.store).members(), client)
        data_dirs = tracker.begin(opened.is_new, bootstrap.joined is not None, cluster.force_new_cluster)
        core = replace(settings.core, snapshot_bytes=segment_bytes(wal_dir))
        peer_urls = tuple(map(str, cluster.advertise_peer_urls))
        transport = PeerTransport(
            PeerIdentity(opened.member_id, opened.cluster_id, peer_urls, ETCD_VERSION, data_dirs=data_dirs),
            serving.polling,
            snapshot_dir=prepare_snapshot_dir(settings.member_dir),
            stream_tls=stream_tls,
            call_tls=call_tls,
            read_seconds=settings.core.peer_read_seconds,
            write_seconds=settings.core.peer_write_seconds,
            dialer=dialer,
        )
        member = MemberServer(core, opened, flusher, peers=transport, peer_client=client)
        remotes = bootstrap.joined.members if bootstrap.joined is not None else ()
        peering = Peering(member, transport, tuple(one for one in remotes if one.id != opened.member_id))
    except BaseException:
        serving.abandon()
        opened.close()
        raise
    try:
        await until_cancelled(
            lambda stopping: _serve_until_stopped(settings, member, peering, tracker, serving, ready, stopping)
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
    stopping: trio.Event,
) -> None:
    routes = MemberRoutes(settings, member, peering, serving.bindings())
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
        if settings.serving.enforces_revocation:
            nursery.start_soon(WatchRevoker(member.watch_hub, member.access).run)
        await nursery.start(peering.run)
        await nursery.start(serving.run_peers, peering.mux())
        if member.settings.initial_corrupt_check:
            await peering.checks.check_at_start()
        await nursery.start(member.run)
        nursery.start_soon(peering.quorum.run)
        if settings.cluster.replace_lost_member:
            nursery.start_soon(peering.become_voter)
        urls = [str(url) for url in settings.cluster.advertise_client_urls]
        await peering.announce(settings.name, urls)
        _log.info("ready to serve client requests")
        on_tick, on_reset = (routes.deadlines.tick,), member.replica.pending.note_reset
        client_mux = routes.client_mux(serving.audit_guard(member.access.name_of))
        await nursery.start(serving.run, client_mux, routes.metrics_mux(), on_tick, on_reset)
        ready()
