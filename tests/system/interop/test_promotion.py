"""A learner can be promoted through any member, also with an etcd leader and with authentication enabled."""

from pathlib import Path

import pytest

from tests.harness.cluster import Cluster

pytestmark = pytest.mark.interop


def test_only_root_can_promote_a_learner_through_a_dualmode_follower_of_an_etcd_leader(tmp_path: Path) -> None:
    """etcd 3.5.1 does not read the caller's identity on its peer port."""
    with Cluster(tmp_path, ("--bcrypt-cost=4",)) as cluster:
        cluster.start_new({"e1": "etcd", "d1": "dualmode"})
        cluster.move_leader("e1")
        cluster.add("d2", "dualmode", learner=True)
        for arguments in ("user add root:pw", "user grant-role root root", "user add guest:pw", "auth enable"):
            cluster.ctl(*arguments.split())
        promotion = ("member", "promote", f"{cluster.members['d2'].id:x}")
        cluster.user = "guest:pw"
        assert "permission denied" in cluster.ctl(*promotion, via="d1", check=False).stderr
        cluster.user = "root:pw"
        assert "promoted in cluster" in cluster.ctl(*promotion, via="d1").stdout
        assert "can only promote a learner" in cluster.ctl(*promotion, via="d1", check=False).stderr
