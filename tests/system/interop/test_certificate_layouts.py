"""Clusters with one CA and no listed names work, grow and shrink, and their peer ports refuse applications."""

from dataclasses import replace

import pytest

from tests.campaigns.comparison.programs import oracle
from tests.harness.processes import is_http_ok
from tests.harness.waiting import eventually
from tests.releases import LAST_RELEASE, missing_commits
from tests.system.interop.certificate_layouts import LAYOUTS, LayoutCluster, Request

pytestmark = [pytest.mark.interop, pytest.mark.full]

THREE = dict.fromkeys(("m1", "m2", "m3"), "dualmode")
REMEDY = "add its host to --cluster-hosts on the others"


def assert_renews_everywhere(cluster):
    """A follower forwards a renewal by a call of its own, whereas Raft also works on the connections of its peers."""
    cluster.wait_for_leader()
    for member in cluster.running_members():
        client = cluster.connect(member)
        lease = client.LeaseGrant(TTL=600).ID
        assert next(client.stream("LeaseKeepAlive", {"ID": lease})).TTL == 600, member.name


def is_healthy(cluster, name, path="/health"):
    return is_http_ok("127.0.0.1", cluster.members[name].client_port, path, cluster.tls.client_context())


def log_of(cluster, name):
    return cluster.members[name].running.log_since_launch()


@pytest.mark.skipif(bool(missing_commits([LAST_RELEASE])), reason="needs the git history")
@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_layout_works_beside_etcd_and_the_last_release_and_grows_by_one_host(tmp_path, layout):
    last = (*oracle(LAST_RELEASE, tmp_path).command, "member")
    with LayoutCluster(tmp_path, LAYOUTS[layout]) as cluster:
        cluster.start_new({"m1": "dualmode", "m2": last, "m3": "etcd"})
        cluster.move_leader("m1")
        cluster.add("m4", "dualmode")
        assert_renews_everywhere(cluster)
        for name in cluster.members:
            assert all(cluster.admits(name, file) for file in cluster.calling.values()), name
        admitting = [name for name in cluster.members if cluster.admits(name, cluster.application)]
        print(f"{layout}: the application is admitted by {admitting}")
        assert set(admitting) - {"m2"} == {"m3"}  # etcd admits every certificate of its CA.


def start_unattended(cluster, name, hosts, size):
    member = cluster.members[name]
    if member.process:
        cluster.stop(name)
    addresses = ",".join(cluster.members[one].peer_url.removeprefix("https://") for one in hosts)
    member.flags += (f"--cluster-hosts={addresses}", f"--cluster-size={size}")
    cluster.launch(member, None)


@pytest.mark.parametrize(("layout", "needs_hosts"), [("certs-create", False), ("cert-manager", False), ("vault", True)])
def test_an_unattended_cluster_grows_or_says_what_to_add(tmp_path, layout, needs_hosts):
    with LayoutCluster(tmp_path, LAYOUTS[layout]) as cluster:
        m1, m2, _ = (cluster.prepare(name, "dualmode") for name in THREE)
        for name in ("m1", "m2"):
            start_unattended(cluster, name, ("m1", "m2"), 2)
        for member in (m1, m2):
            member.running.wait_ready()
        start_unattended(cluster, "m3", THREE, 3)
        if needs_hosts:
            eventually(lambda: all(REMEDY in log_of(cluster, name) for name in THREE), "both sides log the remedy")
            assert "--force-new-cluster" not in log_of(cluster, "m3")
            for member in (m1, m2):
                start_unattended(cluster, member.name, THREE, 2)
                member.running.wait_ready()
        eventually(lambda: is_healthy(cluster, "m3"), "the newcomer is healthy", 60)
        eventually(lambda: not any(one["isLearner"] for one in cluster.list("m1")), "the newcomer is promoted")
        cluster.learn_ids()
        assert_renews_everywhere(cluster)
        assert not cluster.admits("m1", cluster.application)


def test_members_that_were_down_learn_of_a_new_leader_and_of_their_removal(tmp_path):
    with LayoutCluster(tmp_path, LAYOUTS["vault"]) as cluster:
        cluster.flags = ("--strict-reconfig-check=false",)
        cluster.start_new(THREE)
        cluster.stop("m1")
        cluster.wait_for_leader_without("m1")
        cluster.add("m4", "dualmode", learner=True)
        cluster.promote("m4")
        cluster.move_leader("m4")
        cluster.restart("m1")
        assert_renews_everywhere(cluster)

        cluster.stop("m2")
        removed = cluster.members["m2"]
        cluster.remove("m2")
        eventually(lambda: not any(cluster.admits(one, cluster.calling["m2"]) for one in cluster.members), "refusals")
        cluster.launch(removed)
        removed.running.wait_for_exit()
        assert "removed from the cluster" in removed.running.log_since_launch()


def test_the_default_peer_url_of_a_restarted_member_is_no_members_host(tmp_path):
    layout = replace(LAYOUTS["cfssl"], application=Request("shop", ["localhost", "127.0.0.1"]))
    with LayoutCluster(tmp_path, layout) as cluster:
        cluster.start_new({"m1": "dualmode", "m2": "dualmode"})
        cluster.stop("m2")
        cluster.members["m2"].flags += ("--initial-advertise-peer-urls=http://localhost:2380",)
        cluster.launch(cluster.members["m2"], None)
        cluster.members["m2"].running.wait_ready()
        assert all(cluster.admits("m2", file) for file in cluster.calling.values())
        assert not cluster.admits("m2", cluster.application)


def test_a_refused_member_is_not_healthy_and_both_sides_say_what_to_add(tmp_path):
    """The third member calls with a certificate that has a name of its own, and no host."""
    vault, split = LAYOUTS["vault"], LAYOUTS["split-without-hosts"]
    layout = replace(vault, member=lambda number, host: (split if number == 3 else vault).member(number, host))
    with LayoutCluster(tmp_path, layout) as cluster:
        members = [cluster.prepare(name, "dualmode") for name in THREE]
        for member in members:
            cluster.launch(member, cluster.initial_cluster(), "new")
        for member in members:
            member.running.wait_ready()
        cluster.learn_ids()
        cluster.move_leader("m1")
        eventually(lambda: all(REMEDY in log_of(cluster, name) for name in THREE), "both sides log the remedy")
        assert [is_healthy(cluster, name) for name in THREE] == [True, True, False]
        assert [is_healthy(cluster, "m3", path) for path in ("/readyz", "/livez")] == [False, True]
        diagnosis = cluster.http.get(f"{members[2].url}/status/diagnosis").text
        assert REMEDY in diagnosis
        assert "--force-new-cluster" not in diagnosis

        for member in members[:2]:
            cluster.stop(member.name)
            member.flags += ("--peer-cert-allowed-cn=m1.etcd.test,m2.etcd.test,etcd-peer",)
            cluster.restart(member.name)
        eventually(lambda: is_healthy(cluster, "m3"), "the remedy works")
        assert_renews_everywhere(cluster)
