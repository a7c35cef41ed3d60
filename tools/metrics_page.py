"""Print docs/metrics.md from the catalogue of metrics."""

from __future__ import annotations

from dualmode.backups.recording.metrics import GAUGES, PREFIX
from dualmode.status.catalogue import FAMILIES

_HEAD = """\
# Metrics

`curl -s 127.0.0.1:2379/metrics | grep HELP` describes every metric, and [Monitoring](monitoring.md) sets up Prometheus.
`python -m tools.metrics_page` generates this page.

## The most useful of etcd's metrics

- Whether there is a leader, and which member it is: `etcd_server_has_leader`, `etcd_server_is_leader`
- Elections: `etcd_server_leader_changes_seen_total`
- The store's size, and its quota: `etcd_mvcc_db_total_size_in_bytes`, `etcd_server_quota_backend_bytes`
- The number of keys, watches and connections: `etcd_debugging_mvcc_keys_total`, `etcd_debugging_mvcc_watcher_total`,
  `dualmode_connections`
- Requests and errors, by method: `grpc_server_handled_total`
- Request latency, with `--metrics extensive`: `grpc_server_handling_seconds`
- Disk and network latency: `etcd_disk_wal_fsync_duration_seconds`, `etcd_network_peer_round_trip_time_seconds`
- The time to write a batch of applied entries to the store: `etcd_disk_backend_commit_duration_seconds`
- How far a member lags: its `etcd_server_proposals_applied_total`, compared with the leader's
- Watches that lag: `etcd_debugging_mvcc_slow_watcher_total`
- The current and the oldest revision: `etcd_debugging_mvcc_current_revision`, `etcd_debugging_mvcc_compact_revision`
- Bytes from and to clients: `etcd_network_client_grpc_received_bytes_total`,
  `etcd_network_client_grpc_sent_bytes_total`
- Memory, CPU time and open files: `process_resident_memory_bytes`, `process_cpu_seconds_total`, `process_open_fds`
- Writes that are waiting, and that have failed, as during an election: `etcd_server_proposals_pending`,
  `etcd_server_proposals_failed_total`. A *proposal* is a write submitted to Raft
- Granted and expired leases: `etcd_debugging_lease_granted_total`, `etcd_debugging_server_lease_expired_total`.
  For their current number, run `ctl lease list`
- Health checks: `etcd_server_healthcheck` for `/readyz` and `/livez`, and `etcd_server_health_success` and
  `etcd_server_health_failures` for `/health`. Scraping runs no check, so these stay 0 until a probe requests one

## dualmode's own metrics

Members and proxies serve each of these where its feature is in use.

| Metric | Type | Labels | Meaning |
| --- | --- | --- | --- |
"""
_BACKUPS = """
## The backup job's metrics

A [backup job](backup.md#monitoring) serves these gauges, the `process_*` metrics, and the two on certificates from the
table above.

| Metric | Meaning |
| --- | --- |
"""


def page() -> str:
    """Return the page."""
    own = [FAMILIES[name] for name in sorted(FAMILIES) if name.startswith("dualmode_")]
    rows = [(f"`{one.name}`", one.kind, ", ".join(f"`{label}`" for label in one.labels), one.help) for one in own]
    gauges = "".join(f"| `{PREFIX}{name}` | {meaning} |\n" for name, meaning in GAUGES.items())
    return _HEAD + "".join(f"| {' | '.join(row)} |\n" for row in rows) + _BACKUPS + gauges


if __name__ == "__main__":
    print(page(), end="")
