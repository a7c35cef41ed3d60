"""`ctl diagnose` names the cause of incidents that etcd's operators have reported in public.

Each test reproduces the cause that its report describes. `names` has the words that count as naming it.
"""

import contextlib
import re
import time

import pytest

from dualmode import EtcdError
from dualmode.datadir import MARKER
from dualmode.main import main
from tests.harness import slow_disk
from tests.harness.cluster import Cluster
from tests.harness.processes import free_port
from tests.harness.servers import make_certificates
from tests.system.operations.cluster_operator import NAMES, Operator

pytestmark = [pytest.mark.interop, pytest.mark.slow]

TIMEOUT_SECONDS = 20
FLAGS = ("--wal-segment-bytes=4194304", "--quota-backend-bytes=4000000")


@pytest.fixture
def operator(tmp_path, capsys, request):
    tls = make_certificates(tmp_path / "tls") if "certificate" in request.node.name else None
    with Cluster(tmp_path, FLAGS, tls, has_relays=False) as cluster:
        cluster.start_new({name: slow_disk.program(tmp_path / f"{name}.disk") for name in NAMES})
        yield Operator(cluster, capsys)


def names(operator, cause, meanwhile=lambda: time.sleep(0.5)):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not re.search(cause, text := " ".join(operator.ctl("diagnose", "--command-timeout=2s")[1].out.split())):
        assert time.monotonic() < deadline, text
        meanwhile()
    return text


@pytest.mark.full
def test_a_wiped_member_bootstraps_again(operator):
    """https://github.com/bitnami/containers/issues/50951"""
    operator.lose("m3")
    operator.cluster.launch(operator.cluster.members["m3"], "", "new")
    assert "m3 is stopped" not in names(operator, "cluster ID mismatch|different clusters")


@pytest.mark.full
def test_a_member_is_added_again_with_its_old_data(operator):
    """https://github.com/etcd-io/etcd/issues/2676"""
    cluster, member = operator.cluster, operator.cluster.members["m3"]
    cluster.stop("m3")
    cluster.change_membership("member", "remove", f"{member.id:x}", via="m1")
    cluster.change_membership("member", "add", "m3", f"--peer-urls={member.peer_url}", via="m1")
    operator.restart("m3")
    names(operator, "old data")


@pytest.mark.full
def test_a_member_restarts_without_its_data(operator):
    """https://github.com/etcd-io/etcd/issues/3453"""
    operator.lose("m3")
    operator.restart("m3")
    names(operator, "m3 (has lost|was started without) its data")


@pytest.mark.full
def test_a_member_exits_at_each_start(operator, tmp_path):
    """https://github.com/etcd-io/etcd/issues/11949 and 13697, and other causes, which share a cluster to save time."""
    cluster, member = operator.cluster, operator.cluster.members["m3"]

    def fails(cause, *flags):
        operator.restart("m3", *flags)
        assert "m3 is stopped" not in names(operator, cause)

    fails("m3 has exited: cannot listen", f"--listen-client-urls={cluster.members['m1'].url}")

    snapshot, restored = str(tmp_path / "snapshot.db"), f"--data-dir={tmp_path / 'restored'}"
    assert operator.ctl("snapshot", "save", snapshot, via=["m1"])[0] == 0
    own = ("--name=m3", f"--initial-advertise-peer-urls={member.peer_url}", restored)
    assert main(["snapshot", "restore", snapshot, f"--initial-cluster={cluster.initial_cluster()}", *own], {}) == 0
    fails("m3 has exited: this data dir was restored", restored)

    (tmp_path / "restored" / "member" / MARKER).write_text("?")
    fails("m3 has exited: .* is damaged", restored)

    cluster.change_membership("member", "remove", f"{member.id:x}", via="m1")
    fails("m3 has exited: it was removed .* not in the member list")


@pytest.mark.full
def test_syncs_take_seconds(operator):
    """https://github.com/cybertec-postgresql/vip-manager/issues/69"""
    leader = operator.cluster.wait_for_leader()
    follower = next(name for name in NAMES if name != leader)

    def write():
        with operator.disk(follower, ""):
            operator.write(leader)
            time.sleep(2.4)

    names(operator, "a disk (is slow|has stopped)", write)


@pytest.mark.full
def test_certificates_are_copied_from_another_machine(operator, tmp_path):
    """https://github.com/etcd-io/etcd/issues/15949"""
    other = operator.cluster.tls.for_user("other-machine")  # It lacks this machine's address.
    operator.restart("m3", f"--peer-cert-file={other.client_certificate}", f"--peer-key-file={other.client_key}")
    assert "force" not in names(operator, "mismatch|not valid for|key usage")


@pytest.mark.full
def test_the_server_certificates_cannot_be_verified(operator, tmp_path):
    """https://github.com/etcd-io/etcd/issues/15740, where they had expired."""
    status, output = operator.ctl("diagnose", tls=make_certificates(tmp_path / "other"))
    assert status == 2
    assert "docs/recover/certificates.md" in output.out
    assert "member-down.md" not in output.out


@pytest.mark.full
def test_members_advertise_a_wrong_client_url(operator):
    """https://github.com/etcd-io/etcd/issues/2312"""
    url = f"http://127.0.0.1:{free_port()}"
    for name in ("m2", "m3"):
        operator.restart(name, f"--advertise-client-urls={url}")
    names(operator, "m2 and m3 advertise")
    operator.until(lambda report: "--advertise-client-urls" in str(report["findings"]), via=["m1"])


@pytest.mark.full
def test_nothing_compacts_until_the_quota_is_reached(operator):
    """https://github.com/shakenfist/shakenfist/issues/127"""
    with operator.client("m1") as etcd, contextlib.suppress(EtcdError):
        for _ in range(1000):
            etcd.put("node", "v" * 20_000)
    assert "quota was exceeded" in names(operator, "not being compacted")


@pytest.mark.full
def test_a_member_restarts_with_other_urls(operator):
    """https://github.com/etcd-io/etcd/issues/1430"""
    member = operator.cluster.members["m3"]
    member.listen_port = free_port()
    member.peer_url = f"http://127.0.0.1:{member.listen_port}"
    operator.restart("m3")
    command = re.search("`dualmode ctl (member update .*?)`", text := names(operator, "registered peer URL"))
    assert "m3 is stopped" not in text
    operator.cluster.change_membership(*command[1].split(), via="m1")
    operator.is_healthy_again()


@pytest.mark.full
def test_stalling_leaders_cause_rapid_elections(operator):
    """https://github.com/etcd-io/etcd/issues/3779"""
    cluster = operator.cluster
    for _ in range(5):
        leader = cluster.wait_for_leader()
        with cluster.paused(leader):
            cluster.wait_for_leader_without(leader)
    names(operator, "leader keeps changing")
