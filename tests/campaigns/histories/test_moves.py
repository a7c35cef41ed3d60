"""Situations that few seeds reach: each refusal of dualmode, whose advice must work, and a learner's tokens."""

from __future__ import annotations

from random import Random

import pytest

from dualmode.api import authpb, etcdserverpb
from tests.campaigns.histories.checks import agreed_state, write_through_each
from tests.campaigns.histories.cluster import Cluster
from tests.campaigns.histories.history import FLAGS
from tests.campaigns.histories.moves import Move
from tests.campaigns.histories.releases import USUAL_PROGRAMS, releases_or_skip

pytestmark = [pytest.mark.full, pytest.mark.interop]


@pytest.fixture
def move(tmp_path):
    """A move on three members of etcd 3.4 with users, whose databases lag behind their logs."""
    releases = releases_or_skip(USUAL_PROGRAMS)
    cluster = Cluster(tmp_path, [*FLAGS, "--backend-batch-interval=1h"])
    try:
        cluster.describe_founding([cluster.new_node(releases[0]) for _ in range(3)], "first")
        cluster.start(cluster.nodes)
        move = Move(cluster, releases, Random(0), print)
        move.create_accounts()
        move.send("AuthEnable")
        cluster.forget_tokens()
        yield move
    finally:
        cluster.close()


def upgrade(cluster, nodes, release):
    for node in nodes:
        cluster.stop([node], is_killed=False)
        node.release = release
        cluster.start([node])


def test_a_refused_conversion_succeeds_after_one_start_of_etcd(move):
    cluster, nodes = move.cluster, move.cluster.nodes
    put = etcdserverpb.RequestOp(request_put=etcdserverpb.PutRequest(key=b"/other/1"))
    assert move.send("Txn", "ann", success=[etcdserverpb.RequestOp(request_txn={"success": [put]})])
    cluster.call(nodes[0], "Alarm")  # A later entry records the commit.
    cluster.stop(nodes, is_killed=True)
    move.convert_stopped(nodes)
    assert move.refusals
    assert agreed_state(cluster)["revision"] == 2
    write_through_each(cluster)


def test_a_learner_is_read_although_only_a_later_release_issues_tokens(move):
    cluster = move.cluster
    learner = cluster.new_node(move.releases[0])
    cluster.join(learner, cluster.nodes[0], is_learner=True)
    upgrade(cluster, cluster.nodes[:-1], move.releases[-1])
    assert cluster.call(learner, "Range", key=b"any", serializable=True).header.member_id == learner.id


def test_a_refused_join_succeeds_under_a_converted_leader(move):
    cluster = move.cluster
    assert move.send("RoleGrantPermission", name="ann", perm=authpb.Permission(key=b"a", range_end=b"a"))
    upgrade(cluster, cluster.nodes, move.releases[-1])
    move.join()
    assert move.refusals == 1
    assert (b"a", b"a", "read") in agreed_state(cluster)["role ann"]
    write_through_each(cluster)
