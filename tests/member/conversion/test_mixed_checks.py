"""A converted member applies the entries that it has missed as the etcd members did."""

import pytest

from tests.harness.cluster import Cluster

pytestmark = [pytest.mark.slow, pytest.mark.full]


def test_a_write_that_an_old_etcd_accepts_during_the_conversion_is_applied(tmp_path):
    """etcd 3.5.1 does not check the permissions of nested transactions."""
    with Cluster(tmp_path, ("--bcrypt-cost=4",), has_relays=False) as cluster:
        cluster.start_new(dict.fromkeys(("m1", "m2", "m3"), "etcd"))
        cluster.enable_authentication()
        cluster.add_user("app")
        app = cluster.connect(cluster.members["m1"]).log_in("app", "app-password")
        cluster.move_leader("m1")
        cluster.stop("m3")
        app.Txn(success=[{"request_txn": {"success": [{"request_put": {"key": b"a", "value": b"written"}}]}}])
        cluster.members["m3"].program = "dualmode"
        cluster.restart("m3")
        assert "written" in cluster.ctl("get", "a", via="m3").stdout
