"""The name, type, description and labels of every metric.

A server binds names to values at start-up. An unbound metric is omitted, because a constant zero would mislead. Names,
types and labels follow etcd 3.6 so that its dashboards and alerts work, even where a gauge ends in `_total`.
"""

from __future__ import annotations

from typing import Final

from dualmode.status.prometheus_text import Family

COUNTER: Final = "counter"
GAUGE: Final = "gauge"
HISTOGRAM: Final = "histogram"

_SERVER: Final = (
    Family("etcd_server_has_leader", GAUGE, "Whether this member has a leader (1) or not (0)."),
    Family("etcd_server_is_leader", GAUGE, "Whether this member is the leader (1) or not (0)."),
    Family("etcd_server_is_learner", GAUGE, "Whether this member is a learner (1) or not (0)."),
    Family("etcd_server_leader_changes_seen_total", COUNTER, "Number of leader changes seen by this member."),
    Family("etcd_server_heartbeat_send_failures_total", COUNTER, "Number of heartbeats that the leader sent late."),
    Family(
        "etcd_server_slow_apply_total",
        COUNTER,
        "Number of apply batches that took longer than --warning-apply-duration.",
    ),
    Family("etcd_server_slow_read_indexes_total", COUNTER, "Number of slow ReadIndex requests for linearizable reads."),
    Family(
        "etcd_server_read_indexes_failed_total", COUNTER, "Number of failed ReadIndex requests for linearizable reads."
    ),
    Family("etcd_server_proposals_committed_total", GAUGE, "Index of the last committed Raft entry."),
    Family("etcd_server_proposals_applied_total", GAUGE, "Index of the last applied Raft entry."),
    Family("etcd_server_proposals_pending", GAUGE, "Number of proposals waiting to be committed and applied."),
    Family("etcd_server_proposals_failed_total", COUNTER, "Number of failed proposals."),
    Family(
        "etcd_server_snapshot_apply_in_progress_total", GAUGE, "Whether a snapshot is being applied (1) or not (0)."
    ),
    Family("etcd_server_quota_backend_bytes", GAUGE, "Storage quota in bytes, or -1 if there is none."),
    Family(
        "etcd_server_version",
        GAUGE,
        "Always 1; the label is the etcd version that this member reports.",
        ("server_version",),
    ),
    Family("etcd_server_id", GAUGE, "Always 1; the label is this member's ID in hexadecimal.", ("server_id",)),
    Family("etcd_server_client_requests_total", COUNTER, "Number of client requests.", ("type", "client_api_version")),
    Family("etcd_server_learner_promote_successes", COUNTER, "Number of successful learner promotions."),
    Family("etcd_server_learner_promote_failures", COUNTER, "Number of refused learner promotions.", ("Reason",)),
    Family("etcd_server_health_success", COUNTER, "Number of successful /health checks."),
    Family("etcd_server_health_failures", COUNTER, "Number of failed /health checks."),
    Family(
        "etcd_server_healthcheck",
        GAUGE,
        "Whether the last liveness or readiness check passed (1) or not (0).",
        ("type", "name"),
    ),
    Family(
        "etcd_server_healthchecks_total",
        COUNTER,
        "Number of liveness and readiness checks, by result.",
        ("type", "name", "status"),
    ),
    Family("etcd_server_apply_duration_seconds", HISTOGRAM, "Time to apply a request.", ("version", "op", "success")),
    Family("etcd_server_request_duration_seconds", HISTOGRAM, "Time to respond to a request.", ("type", "success")),
    Family(
        "etcd_server_feature_enabled", GAUGE, "Whether the feature gate is enabled (1) or not (0).", ("name", "stage")
    ),
    Family("dualmode_requests_refused_total", COUNTER, "Number of requests refused by a client limit.", ("limit",)),
    Family("dualmode_prefix_keys", GAUGE, "Number of keys under a prefix that has a quota.", ("prefix",)),
    Family("dualmode_prefix_bytes", GAUGE, "Bytes of keys and values under a prefix that has a quota.", ("prefix",)),
    Family(
        "dualmode_prefix_max_keys", GAUGE, "Maximum number of keys under the prefix, or 0 for no limit.", ("prefix",)
    ),
    Family("dualmode_prefix_max_bytes", GAUGE, "Maximum bytes under the prefix, or 0 for no limit.", ("prefix",)),
    Family(
        "dualmode_cluster_spare_voters", GAUGE, "Number of connected voters that can fail without a loss of quorum."
    ),
    Family(
        "dualmode_autopilot_decisions_total",
        COUNTER,
        "Number of automatic membership changes, by kind and outcome.",
        ("change", "outcome"),
    ),
    Family(
        "dualmode_member_has_lost_writes",
        GAUGE,
        "Whether this unattended member waits because it may hold writes that its cluster has lost (1) or not (0).",
    ),
    Family("dualmode_member_waiting", GAUGE, "Whether this unattended member is waiting to start (1) or not (0)."),
    Family(
        "dualmode_observed_log_index",
        GAUGE,
        "Last log index of this unattended member and of each member that responded to its last survey.",
        ("name",),
    ),
    Family("dualmode_observed_log_term", GAUGE, "Term of the entry at dualmode_observed_log_index.", ("name",)),
    Family("dualmode_recent_repairs", GAUGE, "Number of times that this member's data was replaced in the last 24 h."),
    Family(
        "dualmode_scrub_completed_timestamp_seconds",
        GAUGE,
        "Unix time at which the last scrub of the store was completed, or 0 if none has been.",
    ),
    Family("etcd_cluster_version", GAUGE, "Always 1; the label is the cluster version.", ("cluster_version",)),
)

_DISK: Final = (
    Family("etcd_disk_wal_fsync_duration_seconds", HISTOGRAM, "Time to sync the write-ahead log."),
    Family("etcd_disk_wal_write_bytes_total", COUNTER, "Bytes written to the write-ahead log."),
    Family("etcd_disk_backend_commit_duration_seconds", HISTOGRAM, "Time to write one apply batch to the store."),
    Family("etcd_disk_backend_snapshot_duration_seconds", HISTOGRAM, "Time to write a snapshot of the store."),
    Family("etcd_disk_backend_defrag_duration_seconds", HISTOGRAM, "Time to defragment the store."),
    Family("etcd_disk_defrag_inflight", GAUGE, "Whether defragmentation is in progress (1) or not (0)."),
    Family("etcd_snap_fsync_duration_seconds", HISTOGRAM, "Time to sync a snapshot file."),
    Family("etcd_snap_db_fsync_duration_seconds", HISTOGRAM, "Time to sync a received snapshot."),
    Family("etcd_snap_db_save_total_duration_seconds", HISTOGRAM, "Time to save a received snapshot."),
)

_MVCC: Final = (
    Family("etcd_mvcc_db_total_size_in_bytes", GAUGE, "Size of the store in bytes, as counted against the quota."),
    Family("etcd_mvcc_db_total_size_in_use_in_bytes", GAUGE, "Size in bytes of the data in use in the store."),
    Family("etcd_mvcc_put_total", COUNTER, "Puts applied by this member."),
    Family("etcd_mvcc_delete_total", COUNTER, "Deletes applied by this member."),
    Family("etcd_mvcc_range_total", COUNTER, "Ranges read by this member."),
    Family("etcd_mvcc_txn_total", COUNTER, "Transactions applied by this member."),
    Family("etcd_mvcc_hash_duration_seconds", HISTOGRAM, "Time to hash the whole store."),
    Family("etcd_mvcc_hash_rev_duration_seconds", HISTOGRAM, "Time to hash the store up to a revision."),
)

_NETWORK: Final = (
    Family("etcd_network_client_grpc_received_bytes_total", COUNTER, "Bytes received from clients."),
    Family("etcd_network_client_grpc_sent_bytes_total", COUNTER, "Bytes sent to clients."),
    Family("etcd_network_active_peers", GAUGE, "Whether the peer is connected (1) or not (0).", ("Local", "Remote")),
    Family("etcd_network_known_peers", GAUGE, "Peers known to this member.", ("Local", "Remote")),
    Family(
        "etcd_network_disconnected_peers_total", COUNTER, "Number of lost connections to a peer.", ("Local", "Remote")
    ),
    Family("etcd_network_peer_sent_bytes_total", COUNTER, "Bytes sent to a peer.", ("To",)),
    Family("etcd_network_peer_received_bytes_total", COUNTER, "Bytes received from a peer.", ("From",)),
    Family("etcd_network_peer_sent_failures_total", COUNTER, "Number of failures to send to a peer.", ("To",)),
    Family("etcd_network_peer_round_trip_time_seconds", HISTOGRAM, "Round-trip time to a peer.", ("To",)),
    Family("etcd_network_snapshot_send_success", COUNTER, "Number of snapshots sent to a peer.", ("To",)),
    Family(
        "etcd_network_snapshot_send_failures", COUNTER, "Number of snapshots that could not be sent to a peer.", ("To",)
    ),
    Family("etcd_network_snapshot_send_inflights_total", GAUGE, "Number of snapshots being sent.", ("To",)),
    Family("etcd_network_snapshot_send_total_duration_seconds", HISTOGRAM, "Time to send a snapshot.", ("To",)),
    Family("etcd_network_snapshot_receive_inflights_total", GAUGE, "Number of snapshots being received.", ("From",)),
    Family("etcd_network_snapshot_receive_total_duration_seconds", HISTOGRAM, "Time to receive a snapshot.", ("From",)),
    Family("etcd_network_snapshot_receive_success", COUNTER, "Number of snapshots received from a peer.", ("From",)),
    Family(
        "etcd_network_snapshot_receive_failures",
        COUNTER,
        "Number of snapshots that could not be received from a peer.",
        ("From",),
    ),
)

_DEBUGGING: Final = (
    Family("etcd_debugging_auth_revision", GAUGE, "Current revision of the auth store."),
    Family("etcd_debugging_lease_granted_total", COUNTER, "Number of granted leases."),
    Family("etcd_debugging_lease_renewed_total", COUNTER, "Number of lease renewals seen by the leader."),
    Family("etcd_debugging_lease_revoked_total", COUNTER, "Number of revoked leases."),
    Family("etcd_debugging_lease_ttl_total", HISTOGRAM, "TTLs of granted leases, in seconds."),
    Family("etcd_debugging_server_lease_expired_total", COUNTER, "Number of expired leases."),
    Family("etcd_debugging_mvcc_keys_total", GAUGE, "Number of keys in the store."),
    # Names used until etcd 3.4, kept for older dashboards.
    Family(
        "etcd_debugging_mvcc_db_total_size_in_bytes", GAUGE, "Size of the store in bytes, as counted against the quota."
    ),
    Family("etcd_debugging_mvcc_put_total", COUNTER, "Puts applied by this member."),
    Family("etcd_debugging_mvcc_delete_total", COUNTER, "Deletes applied by this member."),
    Family("etcd_debugging_mvcc_range_total", COUNTER, "Ranges read by this member."),
    Family("etcd_debugging_mvcc_txn_total", COUNTER, "Transactions applied by this member."),
    Family("etcd_debugging_mvcc_watch_stream_total", GAUGE, "Number of open watch streams."),
    Family("etcd_debugging_mvcc_watcher_total", GAUGE, "Number of watchers."),
    Family("etcd_debugging_mvcc_slow_watcher_total", GAUGE, "Number of watchers that are behind the current revision."),
    Family("etcd_debugging_mvcc_events_total", COUNTER, "Events sent to watchers."),
    Family(
        "etcd_debugging_mvcc_pending_events_total", GAUGE, "Estimated number of events in watch streams' send buffers."
    ),
    Family("etcd_debugging_mvcc_total_put_size_in_bytes", GAUGE, "Bytes of all puts applied."),
    Family("etcd_debugging_mvcc_current_revision", GAUGE, "Current revision of the store."),
    Family("etcd_debugging_mvcc_compact_revision", GAUGE, "Revision of the last compaction."),
    Family("etcd_debugging_mvcc_db_compaction_keys_total", COUNTER, "Number of key versions removed by compactions."),
    Family("etcd_debugging_mvcc_db_compaction_last", GAUGE, "Unix time at which the last compaction ended."),
    Family(
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds", HISTOGRAM, "Duration of one compaction batch."
    ),
    Family(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds", HISTOGRAM, "Duration of a whole compaction."
    ),
    Family(
        "etcd_debugging_server_alarms",
        GAUGE,
        "Whether the alarm is active for the member (1) or not (0).",
        ("server_id", "alarm_type"),
    ),
    Family("etcd_debugging_snap_save_total_duration_seconds", HISTOGRAM, "Time to take a Raft log snapshot."),
)

_PROXY: Final = (
    Family("etcd_grpc_proxy_cache_hits_total", COUNTER, "Number of reads served from the proxy's cache."),
    Family("etcd_grpc_proxy_cache_misses_total", COUNTER, "Number of cacheable reads forwarded to a member."),
    Family("etcd_grpc_proxy_cache_keys_total", GAUGE, "Number of entries in the proxy's cache."),
    Family("dualmode_proxy_endpoints", GAUGE, "Number of endpoints known to the proxy."),
    Family("dualmode_proxy_connected", GAUGE, "Whether the proxy is connected to an endpoint (1) or not (0)."),
    Family(
        "dualmode_proxy_endpoint_up",
        GAUGE,
        "Whether the endpoint is connected and healthy (1) or not (0).",
        ("endpoint",),
    ),
    Family("dualmode_proxy_calls_total", COUNTER, "Number of forwarded gRPC calls."),
    Family("dualmode_proxy_calls_repeated_total", COUNTER, "Number of retries of forwarded gRPC calls."),
    Family(
        "dualmode_proxy_calls_ended_total", COUNTER, "Number of completed calls and HTTP requests.", ("method", "code")
    ),
    Family(
        "dualmode_proxy_call_seconds", HISTOGRAM, "Duration of calls and HTTP requests through the proxy.", ("method",)
    ),
    Family(
        "dualmode_proxy_endpoints_lost_total", COUNTER, "Number of endpoint connections that were lost or abandoned."
    ),
    Family(
        "dualmode_proxy_rounds_failed_total", COUNTER, "Number of connection rounds in which no endpoint was reachable."
    ),
    Family(
        "dualmode_proxy_registered", GAUGE, "Whether the proxy is registered under --resolver-prefix (1) or not (0)."
    ),
    Family("dualmode_proxy_announced", GAUGE, "Number of proxies registered under --resolver-prefix."),
    Family("dualmode_proxy_client_watches", GAUGE, "Number of client watches served by the proxy."),
    Family("dualmode_proxy_member_watches", GAUGE, "Number of upstream watches that serve the client watches."),
    Family("dualmode_proxy_cache_bytes", GAUGE, "Size of the proxy's cache in bytes."),
    Family("dualmode_gateway_endpoints", GAUGE, "Number of endpoints of the TCP gateway."),
    Family(
        "dualmode_gateway_endpoints_active",
        GAUGE,
        "Number of TCP gateway endpoints that were reachable at the last attempt.",
    ),
    Family("dualmode_gateway_connections", GAUGE, "Number of open connections to the TCP gateway."),
    Family("dualmode_gateway_connections_total", COUNTER, "Number of connections accepted by the TCP gateway."),
    Family(
        "dualmode_gateway_connections_refused_total",
        COUNTER,
        "Number of connections closed because no endpoint was available.",
    ),
    Family("dualmode_gateway_sent_bytes_total", COUNTER, "Bytes relayed from clients to members."),
    Family("dualmode_gateway_received_bytes_total", COUNTER, "Bytes relayed from members to clients."),
    Family("etcd_grpc_proxy_watchers_coalescing_total", GAUGE, "Number of upstream watches saved by sharing."),
)

_PROCESS: Final = (
    Family("dualmode_audit_records_dropped_total", COUNTER, "Audit records lost to a full backlog or a write error."),
    Family("dualmode_connections", GAUGE, "Number of open client connections."),
    Family(
        "dualmode_certificate_expiry_timestamp_seconds",
        GAUGE,
        "Unix time at which the certificate in the file expires. For up to 10 connected clients, `file` is "
        "`client certificate SERIAL`.",
        ("file",),
    ),
    Family(
        "dualmode_certificate_lifetime_seconds",
        GAUGE,
        "Total time for which the certificate in the file is valid.",
        ("file",),
    ),
    Family(
        "dualmode_connections_refused_total",
        COUNTER,
        "Number of client connections closed because of a connection limit.",
    ),
    Family("dualmode_elections_total", COUNTER, "Number of leader changes seen by this member, except for handovers."),
    Family("dualmode_disk_full", GAUGE, "Whether the data or WAL volume has too little free space (1) or not (0)."),
    Family("dualmode_loop_longest_turn_seconds", GAUGE, "Longest event-loop iteration in the last one to two minutes."),
    Family("dualmode_memory_limit_bytes", GAUGE, "Memory limit from which the budget is sized, or 0 if there is none."),
    Family("dualmode_memory_budget_bytes", GAUGE, "Memory use at which the heaviest clients wait.", ("pool",)),
    Family("dualmode_memory_budget_used_bytes", GAUGE, "Memory that is held for clients.", ("pool",)),
    Family("dualmode_memory_budget_waiting", GAUGE, "Number of calls or sockets that wait for memory.", ("pool",)),
    Family("dualmode_memory_budget_refused_total", COUNTER, "Number of calls failed for lack of memory.", ("pool",)),
    Family("os_fd_used", GAUGE, "File descriptors in use."),
    Family("os_fd_limit", GAUGE, "Maximum number of open file descriptors."),
)

_RPC_LABELS: Final = ("grpc_type", "grpc_service", "grpc_method")

_RPC: Final = (
    Family("grpc_server_started_total", COUNTER, "Number of RPCs started.", _RPC_LABELS),
    Family(
        "grpc_server_handled_total", COUNTER, "Number of RPCs completed, by status code.", (*_RPC_LABELS, "grpc_code")
    ),
    Family("grpc_server_handling_seconds", HISTOGRAM, "Time to handle an RPC.", _RPC_LABELS),
    Family("grpc_server_msg_received_total", COUNTER, "Number of gRPC messages received.", _RPC_LABELS),
    Family("grpc_server_msg_sent_total", COUNTER, "Number of gRPC messages sent.", _RPC_LABELS),
)

#: All metric families, by name.
FAMILIES: Final = {
    family.name: family
    for group in (_SERVER, _DISK, _MVCC, _NETWORK, _DEBUGGING, _PROXY, _PROCESS, _RPC)
    for family in group
}
