"""dualmode members at the newest cluster version: joining, reported versions and downgrading."""

from __future__ import annotations

import http.client
import json
from pathlib import Path

import pytest

from dualmode.member.offline.importing import import_data_dir
from tests.harness.cluster import Cluster, ClusterMember
from tests.harness.grpc_client import Client
from tests.harness.waiting import eventually
from tests.member.snapshots.etcd_dir import EtcdDir

pytestmark = pytest.mark.interop

NEWEST = ("--highest-cluster-version=3.7", "--downgrade-check-time=200ms")


def versions(member: ClusterMember, port: int = 0) -> dict[str, str]:
    """Return a member's /version response, from its client port or another port."""
    connection = http.client.HTTPConnection("127.0.0.1", port or member.client_port, timeout=5)
    connection.request("GET", "/version")
    response: dict[str, str] = json.loads(connection.getresponse().read())
    connection.close()
    return response


def cluster_versions(cluster: Cluster) -> set[str]:
    return {versions(member)["etcdcluster"] for member in cluster.members.values()}


def first_member(cluster: Cluster) -> Client:
    """Connect to the oldest remaining member."""
    return cluster.connect(next(iter(cluster.members.values())))


def test_a_new_cluster_reaches_the_newest_version(tmp_path: Path) -> None:
    """The flags in NEWEST raise --highest-cluster-version to 3.7, the newest etcd version that dualmode implements."""
    with Cluster(tmp_path) as cluster:
        cluster.start_new({"m1": "dualmode", "m2": "dualmode", "m3": "dualmode"}, NEWEST)
        eventually(lambda: cluster_versions(cluster) == {"3.7.0"}, "the cluster version is 3.7")
        status = first_member(cluster).Status()
        assert (status.version, status.storageVersion) == ("3.7.1", "3.7.0")


def test_a_data_dir_of_the_newest_etcd_is_imported_joined_and_downgraded(tmp_path: Path) -> None:
    """The data directory is constructed in the format that etcd 3.7's source defines."""
    with Cluster(tmp_path) as cluster:
        old = cluster.prepare("old", "dualmode", NEWEST)
        etcd = EtcdDir(tmp_path / "etcd")
        etcd.write(10, 11, 10, 8)  # the applied, last logged, committed and snapshot indexes
        etcd.write_database(10, version=b"3.7.0", peerURLs=[old.peer_url])
        etcd.write_snap(8, peer_urls=(old.peer_url,))
        import_data_dir(etcd.path, old.directory)
        cluster.launch(old)
        old.running.wait_ready()
        cluster.learn_ids()

        new = cluster.add("new", "dualmode", learner=True, flags=("--downgrade-check-time=200ms",))
        cluster.promote("new")
        assert cluster.ctl("get", "k10", "--print-value-only", via="new").stdout.strip() == "v"
        assert cluster_versions(cluster) == {"3.7.0"}
        # Although configured as 3.6, the member runs as 3.7 while its cluster does.
        assert versions(new, new.listen_port)["etcdserver"].startswith("3.7.")

        first_member(cluster).Downgrade(action=1, version="3.6")  # 1 is ENABLE
        eventually(lambda: cluster_versions(cluster) == {"3.6.0"}, "the cluster version is 3.6")
        assert versions(new, new.listen_port)["etcdserver"].startswith("3.6.")
        assert first_member(cluster).Status().downgradeInfo.enabled, "one member is still configured as 3.7"
        cluster.remove("old")
        eventually(lambda: not first_member(cluster).Status().downgradeInfo.enabled, "the downgrade completes")
        assert cluster_versions(cluster) == {"3.6.0"}
