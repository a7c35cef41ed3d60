"""The mapping from etcd's metric names to a member's counters, which are only read when metrics are scraped."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from dualmode.api import etcdserverpb
from dualmode.config.settings import MemberSettings
from dualmode.errors import RpcError
from dualmode.member.maintenance.facts import alarm_name
from dualmode.member.server import MemberServer
from dualmode.member.state.applier import Applier, Effect
from dualmode.peer.remote_peer import RemotePeer
from dualmode.peer.transport import PeerTransport
from dualmode.runtime.metrics import Histogram, exponential_buckets
from dualmode.status.metrics import Bindings
from dualmode.status.prometheus_text import Labels, Value
from dualmode.version import ETCD_VERSION

_ALPHA = "ALPHA"
_BETA = "BETA"

#: etcd's histogram buckets for the apply duration.
BOUNDS_SECONDS: Final = exponential_buckets(0.0001, 2, 20)
_VERSION: Final = "v3"


def bindings(member: MemberServer) -> Bindings:
    """Return the function that reads each metric, by metric name."""
    return _server(member) | _store(member) | _watch_and_lease(member)


def _server(member: MemberServer) -> Bindings:
    quota_bytes = member.settings.quota_bytes
    replica, counters, state = member.replica, member.replica.counters, member.state
    own_id = f"{state.headers.member_id:x}"
    return {
        "etcd_server_has_leader": lambda: int(replica.has_leader),
        "etcd_server_is_leader": lambda: int(replica.reported_leader == replica.node.id),
        "etcd_server_is_learner": lambda: int(replica.is_learner),
        "etcd_server_leader_changes_seen_total": lambda: counters.leader_changes,
        "etcd_server_proposals_committed_total": lambda: replica.node.committed,
        "etcd_server_proposals_applied_total": lambda: counters.applied_index,
        "etcd_server_proposals_pending": lambda: replica.pending.pending_proposals,
        "etcd_server_slow_apply_total": lambda: counters.slow_applies,
        "etcd_server_heartbeat_send_failures_total": lambda: counters.late_heartbeats,
        "etcd_server_slow_read_indexes_total": lambda: replica.pending.reads.slow_rounds,
        "etcd_server_read_indexes_failed_total": lambda: replica.pending.reads.failed_rounds,
        "etcd_server_snapshot_apply_in_progress_total": lambda: int(member.snapshots.receiver.is_installing),
        "etcd_server_learner_promote_successes": lambda: member.services.cluster.promotions,
        "etcd_server_learner_promote_failures": lambda: member.services.cluster.promotions_refused,
        "dualmode_cluster_spare_voters": lambda: member.services.cluster.roster.spare_voters,
        "dualmode_autopilot_decisions_total": lambda: member.services.cluster.autopilot_decisions,
        "etcd_server_proposals_failed_total": lambda: counters.proposals_failed,
        "etcd_server_quota_backend_bytes": lambda: -1 if quota_bytes is None else quota_bytes,
        "etcd_server_version": lambda: _labelled((ETCD_VERSION,)),
        "etcd_server_id": lambda: _labelled((own_id,)),
        "etcd_cluster_version": lambda: _cluster_version(state.membership.cluster_version),
        "etcd_debugging_server_alarms": lambda: _labelled(
            *((f"{alarm.memberID:x}", alarm_name(alarm.alarm)) for alarm in state.alarms.raised())
        ),
        "etcd_disk_wal_fsync_duration_seconds": lambda: member.log.sync_seconds,
        "etcd_disk_wal_write_bytes_total": lambda: member.log.writer.written_bytes,
        "etcd_debugging_snap_save_total_duration_seconds": lambda: member.compactors.log.seconds,
        "etcd_snap_fsync_duration_seconds": lambda: member.compactors.log.sync_seconds,
        "etcd_disk_backend_snapshot_duration_seconds": lambda: member.snapshots.files.seconds,
    }


def _cluster_version(version: str | None) -> Value:
    """Return the cluster version without its patch number as a label, as in etcd, or no sample if it is undecided."""
    return {} if version is None else _labelled((".".join(version.split(".")[:2]),))


def _labelled(*labels: Labels) -> Value:
    """Return a sample of 1 for each label set, for metrics whose information is in their labels."""
    return dict.fromkeys(labels, 1)


def _store(member: MemberServer) -> Bindings:
    store, applier = member.opened.store, member.applier
    since_3_5: Bindings = {
        "etcd_mvcc_db_total_size_in_bytes": lambda: store.total_size,
        "etcd_mvcc_put_total": lambda: applier.counts.puts,
        "etcd_mvcc_delete_total": lambda: applier.counts.deletes,
        "etcd_mvcc_txn_total": lambda: applier.counts.txns,
        "etcd_mvcc_range_total": lambda: member.services.kv.ranges + applier.counts.ranges,
    }
    before = {name.replace("etcd_mvcc", "etcd_debugging_mvcc"): number for name, number in since_3_5.items()}
    return {
        **since_3_5,
        **before,
        "etcd_debugging_mvcc_keys_total": member.services.kv.key_count.value,
        "etcd_debugging_mvcc_total_put_size_in_bytes": lambda: applier.counts.put_bytes,
        "etcd_debugging_mvcc_db_compaction_keys_total": lambda: member.compactors.history.removed,
        "etcd_debugging_mvcc_db_compaction_last": lambda: member.compactors.history.ended_at,
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds": lambda: (
            member.compactors.history.step_milliseconds
        ),
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds": lambda: member.compactors.history.milliseconds,
        "etcd_mvcc_db_total_size_in_use_in_bytes": lambda: store.in_use_size,
        "etcd_disk_backend_commit_duration_seconds": lambda: store.backend.write_seconds,
        "etcd_disk_backend_defrag_duration_seconds": lambda: member.services.maintenance.defragmentation_seconds,
        "etcd_mvcc_hash_duration_seconds": lambda: member.calls.hasher.hash_seconds,
        "etcd_mvcc_hash_rev_duration_seconds": lambda: member.calls.hasher.revision_hash_seconds,
        "etcd_disk_defrag_inflight": lambda: int(member.services.maintenance.is_defragmenting),
        "etcd_debugging_mvcc_current_revision": lambda: store.revision,
        "etcd_debugging_mvcc_compact_revision": lambda: store.compacted,
        "etcd_debugging_auth_revision": lambda: member.state.accounts.revision,
    }


def _watch_and_lease(member: MemberServer) -> Bindings:
    hub, lessor = member.watch_hub, member.lessor
    return {
        "etcd_debugging_mvcc_watch_stream_total": lambda: hub.streams,
        "etcd_debugging_mvcc_watcher_total": lambda: hub.watchers,
        "etcd_debugging_mvcc_slow_watcher_total": lambda: hub.slow_watchers,
        "etcd_debugging_mvcc_events_total": lambda: hub.events,
        "etcd_debugging_mvcc_pending_events_total": lambda: hub.pending_events,
        "etcd_debugging_lease_granted_total": lambda: lessor.granted,
        "etcd_debugging_lease_ttl_total": lambda: lessor.ttl_seconds,
        "etcd_debugging_lease_renewed_total": lambda: lessor.renewed,
        "etcd_debugging_lease_revoked_total": lambda: lessor.revoked,
        "etcd_debugging_server_lease_expired_total": lambda: lessor.expired_total,
    }


def features(settings: MemberSettings) -> dict[Labels, int]:
    """Return `etcd_server_feature_enabled`: 1 or 0 by (feature, stage).

    Feature gates that have no counterpart in dualmode are omitted, since neither value would be true.
    """
    core = settings.core
    alpha = {
        "CompactHashCheck": core.compact_hash_check_seconds > 0,
        "InitialCorruptCheck": core.initial_corrupt_check,
        "LeaseCheckpoint": core.lease_checkpoint,
        "LeaseCheckpointPersist": core.lease_checkpoint_persist,
        "PriorityRequest": False,
        "SetMemberLocalAddr": settings.cluster.dials_from_advertised_address,
        "StopGRPCServiceOnDefrag": settings.stop_serving_on_defragmentation,
    }
    enabled: dict[Labels, int] = {(name, _ALPHA): int(is_on) for name, is_on in alpha.items()}
    return enabled | {("FastLeaseKeepAlive", _BETA): 1}


def time_effects(applier: Applier, now: Callable[[], float]) -> dict[tuple[str, ...], Histogram]:
    """Wrap the applier's effects in timers and return the histograms for `etcd_server_apply_duration_seconds`.

    The labels are (version, operation, success). `now` is a monotonic clock in seconds. This is only called for
    `--metrics extensive`, so other members do not pay for the timing.
    """
    fields = etcdserverpb.InternalRaftRequest.DESCRIPTOR.fields_by_number
    histograms: dict[tuple[str, ...], Histogram] = {}
    for kind, effect in list(applier.effects.items()):
        if kind in fields:
            operation = "".join(part.capitalize() for part in fields[kind].name.split("_"))
            done, refused = Histogram(BOUNDS_SECONDS), Histogram(BOUNDS_SECONDS)
            histograms[_VERSION, operation, "true"], histograms[_VERSION, operation, "false"] = done, refused
            applier.effects[kind] = _timed(effect, done, refused, now)
    return histograms


def _timed(effect: Effect, done: Histogram, refused: Histogram, now: Callable[[], float]) -> Effect:
    def apply(request: Any) -> bytes:
        began = now()
        try:
            response = effect(request)
        except RpcError:
            refused.observe(now() - began)
            raise
        done.observe(now() - began)
        return response

    return apply


def peer_bindings(transport: PeerTransport) -> Bindings:
    """Return, for each metric name, a function that reads its value, usually for every peer."""
    own_id = f"{transport.identity.member_id:x}"

    def per_peer(read: Callable[[RemotePeer], Any], *labels: str) -> Callable[[], Value]:
        return lambda: {(*labels, f"{peer.member_id:x}"): read(peer) for peer in _peers(transport)}

    return {
        "etcd_snap_db_save_total_duration_seconds": lambda: transport.snapshot_save_seconds,
        "etcd_snap_db_fsync_duration_seconds": lambda: transport.snapshot_sync_seconds,
        "etcd_network_active_peers": per_peer(lambda peer: int(peer.active_since is not None), own_id),
        "etcd_network_known_peers": per_peer(lambda peer: 1, own_id),
        "etcd_network_disconnected_peers_total": per_peer(lambda peer: peer.counters.disconnects, own_id),
        "etcd_network_peer_sent_bytes_total": per_peer(lambda peer: peer.counters.sent_bytes),
        "etcd_network_peer_received_bytes_total": per_peer(lambda peer: peer.counters.received_bytes),
        "etcd_network_peer_sent_failures_total": per_peer(lambda peer: peer.counters.send_failures),
        "etcd_network_peer_round_trip_time_seconds": per_peer(lambda peer: peer.counters.round_trip_seconds),
        "etcd_network_snapshot_send_success": per_peer(lambda peer: peer.counters.sent_snapshots.done),
        "etcd_network_snapshot_send_failures": per_peer(lambda peer: peer.counters.sent_snapshots.failed),
        "etcd_network_snapshot_send_inflights_total": per_peer(lambda peer: peer.counters.sent_snapshots.in_flight),
        "etcd_network_snapshot_send_total_duration_seconds": per_peer(
            lambda peer: peer.counters.sent_snapshots.seconds
        ),
        "etcd_network_snapshot_receive_inflights_total": per_peer(
            lambda peer: peer.counters.received_snapshots.in_flight
        ),
        "etcd_network_snapshot_receive_total_duration_seconds": per_peer(
            lambda peer: peer.counters.received_snapshots.seconds
        ),
        "etcd_network_snapshot_receive_failures": per_peer(lambda peer: peer.counters.received_snapshots.failed),
        "etcd_network_snapshot_receive_success": per_peer(lambda peer: peer.counters.received_snapshots.done),
    }


def _peers(transport: PeerTransport) -> list[RemotePeer]:
    return [peer for peer in transport.peers.values() if not peer.is_remote]
