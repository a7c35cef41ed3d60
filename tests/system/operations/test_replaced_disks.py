"""What a manual member does on an empty disk or a copy of its files, and that the advice which it prints works."""

import re
import select
import shutil
import socket
import ssl
import subprocess

import httpx
import pytest

from tests.harness.cluster import Cluster
from tests.harness.grpc_client import try_put
from tests.harness.servers import DUALMODE
from tests.harness.waiting import eventually
from tests.member.directory.creation_times import needs_creation_times
from tests.system.interop.certificate_layouts import LAYOUTS, LayoutCluster

pytestmark = [pytest.mark.interop, pytest.mark.slow]
FAST = ("--heartbeat-interval=50", "--election-timeout=500", "--strict-reconfig-check=false")
#: A member that listens only on loopback serves at once, and exits at the first call.
EVERYWHERE = "--listen-peer-urls=http://0.0.0.0:{}"


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, FAST, has_relays=False, probe="/health") as started:
        yield started


def put(cluster, name, key):
    client = cluster.connect(cluster.members[name])
    eventually(lambda: try_put(client, key), f"{name} accepts a write")


def has(cluster, name, key):
    return bool(cluster.connect(cluster.members[name]).Range(key=key.encode()).kvs)


def wait_for_log(member, pattern):
    return eventually(lambda: re.search(pattern, member.running.log_since_launch()), f"{member.name} logs {pattern}")


def grow(cluster, others="dualmode", names="bc"):
    cluster.start_new({"a": "dualmode"}, ["--highest-cluster-version=3.5"])
    put(cluster, "a", "kept")
    for name in names:
        cluster.add(name, others, learner=True, wait=False)
        cluster.learn_ids()
        cluster.promote(name)
        cluster.members[name].running.wait_ready()


def expect_refusal(cluster, member):
    """Start the member with its usual options, wait until it exits, and return its log."""
    cluster.launch(member, state="new")
    assert member.running.wait_for_exit() == 1
    log, member.process = member.running.log_since_launch(), None
    assert "other members count it in a cluster" in log
    return log


def request_stream(http, member, cluster_id, urls, sender=7):
    """Call `member` as an unknown member at `urls` would."""
    versions = {"X-Server-Version": "3.6.0", "X-Min-Cluster-Version": "3.0.0"}
    ids = {"X-Etcd-Cluster-ID": f"{cluster_id:x}", "X-Raft-To": f"{member.id:x}", "X-Server-From": f"{sender:x}"}
    http.get(f"{member.peer_url}/raft/stream/message/7", headers={**versions, **ids, "X-PeerURLs": urls})


def move_to_new_disk(member):
    shutil.copytree(old := member.directory.rename(member.directory.with_suffix(".old")), member.directory)
    shutil.rmtree(old)


@pytest.mark.parametrize("others", ["dualmode", "etcd"])
@pytest.mark.full
def test_the_emptied_first_member_of_a_grown_cluster_exits_until_it_is_added_again(cluster, others):
    grow(cluster, others)
    cluster.kill("a")
    shutil.rmtree((member := cluster.members["a"]).directory)
    member.flags += (EVERYWHERE.format(member.listen_port),)
    expect_refusal(cluster, member)
    cluster.wait_for_leader_without("a")
    cluster.remove("a")
    assert "ready to serve" not in expect_refusal(cluster, member), "a supervisor restarts it while no member calls"
    shutil.rmtree(member.directory)
    cluster.add("a", "dualmode", flags=("--highest-cluster-version=3.5",))
    assert has(cluster, "a", "kept")


@pytest.mark.full
def test_it_exits_later_if_it_starts_before_the_others_even_after_it_was_forced(cluster):
    grow(cluster)
    for name in "abc":
        cluster.kill(name)
    shutil.rmtree((member := cluster.members["a"]).directory)
    for flags in ((), ("--force-new-cluster",)):
        member.flags = flags
        cluster.launch(member, state="new")
        member.running.wait_ready()
        cluster.launch(cluster.members["b"])
        assert member.running.wait_for_exit() == 1
        cluster.kill("b")
        subprocess.run(wait_for_log(member, "`(rm [^`]+)`")[1], shell=True, check=True)


@pytest.mark.full
def test_so_it_does_if_its_peer_port_no_longer_admits_the_others_certificates(tmp_path):
    with LayoutCluster(tmp_path, LAYOUTS["cfssl"]) as cluster:
        cluster.start_new({"m1": "dualmode"})
        cluster.add("m2", "dualmode", learner=True)
        cluster.kill("m1")
        shutil.rmtree(cluster.members["m1"].directory)
        expect_refusal(cluster, cluster.members["m1"])


@pytest.mark.full
def test_an_application_cannot_make_a_sole_member_with_tls_ask_a_plain_server(tmp_path):
    with LayoutCluster(tmp_path, LAYOUTS["cfssl"]) as cluster, socket.create_server(("127.0.0.1", 0)) as plain:
        cluster.start_new({"m1": "dualmode"})
        member, context = cluster.members["m1"], ssl.create_default_context(cafile=cluster.tls.authority)
        context.load_cert_chain(cluster.application)
        with socket.create_server(("127.0.0.1", 0)) as secure, httpx.Client(verify=context, trust_env=False) as http:
            urls = f"http://127.0.0.1:{plain.getsockname()[1]},https://127.0.0.1:{secure.getsockname()[1]}"
            request_stream(http, member, cluster.connect(member).Status().header.cluster_id, urls)
            assert select.select([plain, secure], [], [], 30)[0] == [secure]


@pytest.mark.full
def test_the_other_of_two_voters_keeps_its_data_and_can_be_forced(cluster):
    grow(cluster, names="b")
    cluster.kill("a")
    shutil.rmtree(cluster.members["a"].directory)
    expect_refusal(cluster, cluster.members["a"])
    assert cluster.members["b"].running.is_alive
    cluster.stop("b")
    cluster.members["b"].flags += ("--force-new-cluster",)
    cluster.restart("b")
    assert has(cluster, "b", "kept")


def test_a_request_that_no_member_confirms_does_not_stop_a_sole_member(cluster):
    cluster.start_new({"a": "dualmode"})
    member, asked = cluster.members["a"], socket.create_server(("127.0.0.1", 0))
    with asked:
        asked.settimeout(30)
        cluster_id = cluster.connect(member).Status().header.cluster_id
        urls = f"{member.peer_url},http://127.0.0.1:{asked.getsockname()[1]}"  # It must not confirm the call itself.
        request_stream(cluster.http, member, cluster_id, urls, member.id)
        asked.accept()[0].close()
    put(cluster, "a", "later")
    cluster.stop("a")
    cluster.restart("a")


@pytest.mark.full
@pytest.mark.parametrize("recovery", ["kill", "force", "restore", "remove"])
def test_the_first_member_keeps_serving_when_former_or_current_members_call(cluster, tmp_path, recovery):
    grow(cluster)
    member = cluster.members["a"]
    cluster.ctl("snapshot", "save", str(snapshot := tmp_path / "snapshot"), via="a")
    cluster.kill("c")
    for name in "cb" if recovery == "remove" else ():
        cluster.ctl("member", "remove", f"{cluster.members[name].id:x}", via="a")
    for name in "ab":
        cluster.kill(name)
    if recovery == "force":
        member.flags += ("--force-new-cluster",)
    elif recovery == "restore":
        shutil.rmtree(member.directory)
        own = (f"--initial-cluster=a={member.peer_url}", f"--initial-advertise-peer-urls={member.peer_url}")
        restore = ("snapshot", "restore", snapshot, "--name=a", f"--data-dir={member.directory}", *own)
        subprocess.run([*DUALMODE, *restore], check=True, capture_output=True)
    cluster.launch(member)
    if recovery != "kill":
        member.running.wait_ready()
    cluster.launch(caller := cluster.members["c"])
    wait_for_log(caller, "established TCP streaming|was restored from a backup|removed from|was forced")
    put(cluster, "a", "later")
    assert has(cluster, "a", "kept")


@needs_creation_times
@pytest.mark.full
def test_an_older_copy_waits_for_the_member_that_has_its_last_write(cluster, tmp_path):
    cluster.start_new(dict.fromkeys("abc", "dualmode"))
    put(cluster, "a", "first")
    for name in "ab":
        cluster.kill(name)
    saved = shutil.copytree((member := cluster.members["a"]).directory, tmp_path / "saved")
    cluster.restart("a")
    put(cluster, "a", "paid")
    for name in "ac":
        cluster.kill(name)
    shutil.rmtree(member.directory)
    shutil.copytree(saved, member.directory)
    for name in "ab":
        cluster.launch(cluster.members[name])
    wait_for_log(member, "have been copied or restored")
    cluster.restart("c")
    for name in "ab":
        cluster.members[name].running.wait_ready()
        assert has(cluster, name, "paid")


@needs_creation_times
@pytest.mark.parametrize("started", ["abc", "ab"])
@pytest.mark.full
def test_all_members_move_to_new_disks(cluster, started):
    cluster.start_new(dict.fromkeys("abc", "dualmode"))
    put(cluster, "a", "kept")
    for name in "abc":
        cluster.stop(name)
        move_to_new_disk(cluster.members[name])
    for name in started:
        cluster.launch(cluster.members[name])
    for name in started if len(started) < 3 else ():
        subprocess.run(wait_for_log(cluster.members[name], "`(touch [^`]+)`")[1], shell=True, check=True)
    for name in started:
        cluster.members[name].running.wait_ready()
        assert has(cluster, name, "kept")
    for name in "ab":
        cluster.stop(name)
    cluster.restart("a", "b")  # The files count as the originals now.
