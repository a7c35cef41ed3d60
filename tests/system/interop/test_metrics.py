"""The metrics that etcd's Grafana dashboard and alert rules use, compared with etcd's."""

from __future__ import annotations

import http.client
import re
import time

import pytest

from tests.harness.grpc_client import connect
from tests.harness.servers import Server
from tests.system.interop.server_pool import ServerPool

pytestmark = pytest.mark.interop

#: Metrics of a single member; peer metrics appear only when there are peers.
DASHBOARD_METRICS = (
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_quota_backend_bytes",
    "etcd_cluster_version",
    "etcd_debugging_mvcc_keys_total",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "grpc_server_started_total",
    "grpc_server_handled_total",
    "process_resident_memory_bytes",
    "process_open_fds",
    "process_max_fds",
    "process_cpu_seconds_total",
    "process_start_time_seconds",
)


def fetch_metrics(server: Server) -> list[str]:
    connection = http.client.HTTPConnection(server.target, timeout=10)
    connection.request("GET", "/metrics")
    lines = connection.getresponse().read().decode().splitlines()
    connection.close()
    return lines


def values(lines: list[str], name: str) -> list[float]:
    return [float(line.rpartition(" ")[2]) for line in lines if line.startswith((name + " ", name + "{"))]


def test_metrics_used_by_dashboards_and_alerts_are_exported(server_pool: ServerPool) -> None:
    for server in (server_pool.etcd(), server_pool.tested()):
        with connect(server) as client:
            for number in range(20):
                client.Put(key=b"k", value=b"%d" % number)
        lines = fetch_metrics(server)
        assert [name for name in DASHBOARD_METRICS if not values(lines, name)] == [], server.name
        for name in ("etcd_disk_wal_fsync_duration_seconds_count", "etcd_disk_backend_commit_duration_seconds_count"):
            assert values(lines, name)[0] > 0
        assert values(lines, "etcd_server_has_leader") == [1]
        puts = [line for line in lines if line.startswith("grpc_server_handled_total") and 'grpc_method="Put"' in line]
        assert sum(float(line.rpartition(" ")[2]) for line in puts if 'grpc_code="OK"' in line) >= 20


def test_line_format_matches_etcd(server_pool: ServerPool) -> None:
    """Scripts match the lines as text, so the label order and the cluster version format must be the same."""
    lines = []
    for server in (server_pool.etcd(), server_pool.tested()):
        for _ in range(150):  # a new cluster settles on a version soon
            metrics = fetch_metrics(server)
            if any(line.startswith("etcd_cluster_version{") for line in metrics):
                break
            time.sleep(0.1)
        puts = [line.rpartition(" ")[0] for line in metrics if 'grpc_method="Put"' in line]
        lines.append({re.sub('"[^"]*"', "", line) for line in puts})
        (version,) = [line for line in metrics if line.startswith("etcd_cluster_version{")]
        assert re.fullmatch(r'etcd_cluster_version\{cluster_version="3\.\d"\} 1', version)
    expected, actual = lines
    assert expected == actual


def test_histogram_buckets_match_etcd(server_pool: ServerPool) -> None:
    """A dashboard that sums buckets across a mixed cluster needs identical bounds."""

    def bounds(server: Server) -> dict[str, list[float]]:
        found: dict[str, set[float]] = {}
        for name, bound in re.findall(r'^(\w+)_bucket\{.*le="([^"]+)"', "\n".join(fetch_metrics(server)), re.MULTILINE):
            found.setdefault(name, set()).add(float(bound))
        return {name: sorted(limits) for name, limits in found.items()}

    expected, actual = (bounds(server) for server in (server_pool.etcd(), server_pool.tested()))
    shared = expected.keys() & actual.keys()
    assert len(shared) > 6
    assert {name: actual[name] for name in shared} == {name: pytest.approx(expected[name]) for name in shared}
