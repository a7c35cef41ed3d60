"""`ctl diagnose` names each kind of trouble in real clusters, and its remedy restores service with every write."""

import datetime
import shutil
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import httpx
import pytest

from dualmode import EtcdError
from dualmode.api import etcdserverpb as pb
from dualmode.ctl.program import main
from tests.harness import slow_disk
from tests.harness.cluster import Cluster
from tests.harness.processes import free_port
from tests.harness.servers import make_certificates, start_dualmode, start_proxy
from tests.harness.waiting import eventually
from tests.system.operations.cluster_operator import NAMES, TIMEOUT_SECONDS, Operator

pytestmark = pytest.mark.interop


@contextmanager
def secure_cluster(directory):
    flags = ("--bcrypt-cost=4", "--wal-segment-bytes=4194304", "--quota-backend-bytes=4000000")
    with Cluster(
        directory,
        flags,
        make_certificates(directory / "tls"),
        has_relays=False,
        has_metrics_ports=True,
        probe="/readyz",
    ) as cluster:
        yield cluster


@pytest.fixture
def manual(tmp_path, capsys):
    with secure_cluster(tmp_path) as cluster:
        cluster.start_new({name: slow_disk.program(tmp_path / f"{name}.disk") for name in NAMES})
        cluster.enable_authentication()
        operator = Operator(cluster, capsys)
        operator.is_healthy_again()
        yield operator


@pytest.mark.full
def test_failed_members_of_a_manual_cluster(manual):
    cluster = manual.cluster
    status, output = manual.ctl("diagnose", via=["m1"])
    assert (status, output.out.count("dualmode 0."), output.out.splitlines()[-1]) == (0, 3, "No problems found.")

    manual.lose("m3")
    remedy = manual.finds("member-down", "m3 is not responding", "cannot tolerate another failure", status=1)
    manual.write()
    manual.restart("m3", *remedy.split("`")[1].split())
    manual.is_healthy_again()

    cluster.kill("m2")
    cluster.kill("m3")
    manual.finds("no-leader", "2 of 3 members are needed", "start any member that is stopped", status=2)
    nameless = cluster.tls.without_user()
    _, report = manual.until(
        lambda report: report["members"][0]["state"] == "no leader", f"--user={cluster.user}", via=["m1"], tls=nameless
    )
    assert [(found["problem"], found["evidence"]) for found in report["findings"]] == [("no-leader", "")]
    probe = httpx.get(f"http://127.0.0.1:{cluster.members['m1'].metrics_port}/readyz", timeout=30, trust_env=False).text
    assert "docs/recover/no-leader.md" in probe
    assert "m2" not in probe
    cluster.restart("m2", "m3")
    manual.is_healthy_again()
    manual.until(lambda report: len(report["members"]) == 3, f"--user={cluster.user}", via=["m1"], tls=nameless)
    assert "authentication failed" in manual.ctl("diagnose", "--user=root:wrong", tls=nameless)[1].err

    cluster.learn_ids()
    root = cluster.connect(cluster.members["m1"], cluster.tls.for_user("root"))
    root.Alarm(action=pb.AlarmRequest.ACTIVATE, memberID=cluster.members["m2"].id, alarm="CORRUPT")
    remedy = manual.finds("corrupt", "Stop m2", "alarm disarm", status=2)
    save, flags, _ = remedy.split("`")[1::2]
    assert save == "dualmode ctl snapshot save FILE"
    manual.lose("m2")
    manual.restart("m2", *flags.split())
    manual.finds("corrupt", "no current member", status=2)
    assert manual.ctl("alarm", "disarm", "--command-timeout=30s")[0] == 0
    manual.is_healthy_again()


@pytest.mark.full
def test_all_addresses_of_a_manual_cluster_change_as_the_manual_says(manual):
    cluster, members = manual.cluster, manual.cluster.members.values()
    for member in members:
        cluster.kill(member.name)
        member.listen_port = free_port()
        member.peer_url = f"https://127.0.0.1:{member.listen_port}"
    hosts = ",".join(f"127.0.0.1:{member.listen_port}" for member in members)
    for member in members:
        member.flags = (f"--cluster-hosts={hosts}", "--cluster-size=3")
        manual.restart(member.name)
    rows = [f"{member.id:x}, started, {member.name}, {member.peer_url}," for member in members]
    eventually(lambda: all(row in manual.ctl("member", "list")[1].out for row in rows), "new URLs", TIMEOUT_SECONDS)
    for member in members:
        member.flags = ()
        manual.restart(member.name)
        member.running.wait_ready()
    manual.is_healthy_again()


def accepts_writes(operator, name):
    with operator.client(name) as etcd:
        try:
            etcd.put("small", "v")
        except EtcdError as error:
            if "space exceeded" not in str(error):
                raise
            return False
    return True


@pytest.mark.full
def test_space_and_disks(manual):
    with manual.client("m1") as etcd:
        with ThreadPoolExecutor(20) as threads:
            list(threads.map(lambda _: etcd.put("rewritten", "v" * 2200), range(1000)))
        remedy = manual.finds("no-compaction", status=0)
        etcd.put("rewritten", "v" * 1_200_000)
        manual.finds("quota-nearly-full", status=1)
        with pytest.raises(EtcdError, match="space exceeded"):
            etcd.put("rewritten", "v" * 1_200_000)
    manual.finds("quota-exceeded", "Raise --quota-backend-bytes", "alarm disarm", status=2)
    manual.cluster.flags += ("--quota-backend-bytes=6000000", *remedy.split("`")[1].split())
    for name in NAMES:
        manual.restart(name)
        manual.cluster.members[name].running.wait_ready()
    assert manual.ctl("alarm", "disarm", "--command-timeout=30s")[0] == 0
    manual.is_healthy_again()

    leader = manual.cluster.wait_for_leader()
    follower = next(name for name in NAMES if name != leader)
    with manual.disk(follower, ".full"):
        manual.finds("disk-full", follower, status=2)
        eventually(lambda: accepts_writes(manual, follower), "a write while a quorum has space")
        with manual.disk(leader, ".full"):
            eventually(lambda: not accepts_writes(manual, follower), "a refusal without such a quorum")
    manual.is_healthy_again()

    with manual.disk(follower, ""):
        manual.write(leader)
        manual.finds("disk-hung", follower, status=2)
    manual.is_healthy_again()

    with manual.disk(follower, ".slow"):
        manual.until(lambda report: manual.write(follower) or "slow-disk" in str(report))
        manual.finds("slow-disk", follower, "faster disk", status=1)
    manual.restart(follower)
    manual.is_healthy_again()


@pytest.mark.full
def test_certificates_and_a_member_that_waits(manual, tmp_path):
    cluster, tls = manual.cluster, manual.cluster.tls
    ca = shutil.copy(make_certificates(tmp_path / "other").authority, tmp_path / "peer-ca.pem")
    manual.restart("m3", f"--peer-trusted-ca-file={ca}")
    manual.until(lambda report: report["members"][-1]["state"] == "waiting to start", via=["m3"])
    assert "force" not in manual.finds("no-leader", "m3", "certs show", status=2)
    with httpx.Client(verify=tls.for_user("root").client_context(), http2=True, trust_env=False, timeout=30) as http:
        ready = http.get(cluster.members["m3"].url + "/readyz")
    assert (ready.status_code, "certificate verify failed" in ready.text, "force" in ready.text) == (503, True, False)
    assert "m1" not in cluster.http.get(cluster.members["m3"].url + "/readyz").text, "its certificate names no user"
    for method, path in (("POST", "/v3/kv/range"), ("GET", "/version"), ("GET", "/v3/watch")):
        with pytest.raises(httpx.TransportError):  # Only this makes an older Patroni try its next endpoint.
            cluster.http.request(method, cluster.members["m3"].url + path, content=b"{}")
    for path in ("/", "/health", "/livez", "/metrics"):
        assert "waiting to start" in cluster.http.get(cluster.members["m3"].url + path).text
    for words in (("endpoint", "health"), ("endpoint", "status"), ("put", "a", "b")):
        assert "certificate verify failed" in manual.ctl(*words, "--command-timeout=2s", via=["m3"])[1].err
    for _ in range(6):  # etcd's client balances its writes over all endpoints that accept HTTP/2.
        cluster.ctl("put", "a", "b", "--command-timeout=30s", "--dial-timeout=30s")
    with manual.client("m3", "m1") as etcd:
        etcd.put("a", "b")
    shutil.copy(tls.authority, ca)
    manual.is_healthy_again()

    def issue(days):
        expiry = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=days)
        return tls.for_user("outgoing", not_after=expiry)

    issued = issue(3)
    manual.restart("m3", f"--client-cert-file={issued.client_certificate}", f"--client-key-file={issued.client_key}")
    manual.finds("certificate-expiring", "outgoing-cert.pem on m3 expires in 3.0 days", status=1)
    issue(365)
    manual.is_healthy_again()


@pytest.mark.full
def test_failed_members_of_an_unattended_cluster(tmp_path, capsys):
    with secure_cluster(tmp_path) as cluster:
        members = [cluster.prepare(name, "dualmode") for name in NAMES]
        hosts = ",".join(f"127.0.0.1:{member.listen_port}" for member in members)
        for member in members:
            member.flags = (f"--cluster-hosts={hosts}", "--cluster-size=3")
        operator = Operator(cluster, capsys)
        operator.restart("m1")
        operator.restart("m2")
        operator.finds("waiting", str(members[2].listen_port), status=2)
        output = operator.ctl("diagnose", f"--endpoints=http://127.0.0.1:{members[0].metrics_port}", via=["m2"])[1]
        assert "unreachable" not in output.out
        operator.restart("m3")
        operator.is_healthy_again()
        cluster.enable_authentication()

        operator.lose("m3")
        operator.finds("member-down", "m3", "its usual command", status=1)
        operator.write()
        operator.restart("m3")
        operator.is_healthy_again()

        ca = shutil.copy(make_certificates(tmp_path / "other").authority, tmp_path / "peer-ca.pem")
        operator.restart("m3", f"--peer-trusted-ca-file={ca}", "--cluster-witness-timeout=0")
        operator.finds("waiting", "certificate verify failed", status=2)
        probe = httpx.get(f"http://127.0.0.1:{members[2].metrics_port}/readyz", timeout=30, trust_env=False).text
        assert ("certificate verify failed" in probe, "force" in probe) == (True, False)
        shutil.copy(cluster.tls.authority, ca)
        operator.is_healthy_again()

        operator.lose("m1", "m3")
        assert "backup" not in operator.finds("no-leader", "start m2", "--force-new-cluster", status=2)
        operator.restart("m2", "--force-new-cluster")
        operator.finds("too-few-members", "1 of the 3", status=1)
        operator.restart("m1")
        operator.restart("m3")
        operator.is_healthy_again()


@pytest.mark.full
def test_etcd_is_diagnosed_from_its_api_without_a_write(tmp_path, capsys):
    with Cluster(tmp_path, has_relays=False) as cluster:
        cluster.start_new(dict.fromkeys(NAMES, "etcd"))
        operator = Operator(cluster, capsys)
        operator.is_healthy_again()
        index = cluster.root.Status().raftIndex
        _, report = operator.until(lambda report: not report["findings"], via=["m2"])
        assert [member["release"] for member in report["members"]] == ["etcd 3.5.1"] * 3
        assert cluster.root.Status().raftIndex == index
        cluster.root.Alarm(action=pb.AlarmRequest.ACTIVATE, memberID=cluster.members["m1"].id, alarm="NOSPACE")
        operator.finds("quota-exceeded", "m1", "defragment", status=2)
        cluster.ctl("alarm", "disarm")
        operator.restart("m3", f"--advertise-client-urls={cluster.members['m1'].url}")
        eventually(lambda: "Only 2 of 3" in operator.ctl("diagnose", via=["m1"])[1].err, "ctl admits the gap")
        operator.restart("m3")
        cluster.members["m3"].running.wait_ready()
        cluster.kill("m3")
        operator.finds("member-down", "m3", "remove it and add it again", status=1)
        cluster.kill("m2")
        operator.finds("no-leader", "2 of 3", status=2)
        operator.until(lambda report: "no-leader" in str(report), "--user=root:password", "--command-timeout=1s")


def test_a_member_behind_a_proxy_or_a_forwarded_port_is_healthy(tmp_path, capsys):
    advertised = f"http://127.0.0.1:{free_port()}"
    with (
        start_dualmode(tmp_path, flags=(f"--advertise-client-urls={advertised}",)) as member,
        start_proxy(tmp_path, member.url, flags=("--proxy=readonly",)) as proxy,
    ):
        for url in (member.url, proxy.url):
            assert main(["diagnose", f"--endpoints={url}", "--command-timeout=30s"], lambda: None, "ctl") == 0
        assert advertised not in httpx.get(f"{proxy.url}/status/diagnosis", trust_env=False, timeout=30).text


@pytest.mark.full
@pytest.mark.parametrize("program", ["dualmode", "etcd"])
def test_a_cluster_behind_one_forwarded_port_is_healthy(tmp_path, capsys, program):
    with Cluster(tmp_path, has_relays=False) as cluster:
        cluster.start_new(
            dict.fromkeys(NAMES, program), lambda name: [f"--advertise-client-urls=http://127.0.0.1:{free_port()}"]
        )
        operator = Operator(cluster, capsys)
        status, report = operator.until(
            lambda report: [one["severity"] for one in report["findings"]] == ["note"], via=["m1"]
        )
        assert (status, "not checked" in report["findings"][0]["summary"]) == (0, True)
        operator.is_healthy_again()


def test_a_running_copy_of_a_volume_is_not_taken_for_another_url_of_the_member(tmp_path, capsys):
    with Cluster(tmp_path, has_relays=False) as cluster:
        cluster.start_new({"m1": "dualmode"})
        operator, original = Operator(cluster, capsys), cluster.members["m1"]
        alias = f"--endpoints=localhost:{original.client_port}"
        operator.until(lambda report: len(report["members"]) == 1 and not report["findings"], alias, via=["m1"])
        cluster.stop("m1")
        shutil.copytree(original.directory, cluster.prepare("copy", "dualmode").directory)
        cluster.restart("m1", "copy")
        status, output = operator.ctl("diagnose", "--command-timeout=30s", via=["m1", "copy"])
        assert (status, "different clusters" in output.out) == (2, True)


def test_the_status_is_2_if_no_endpoint_responds(capsys):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoints = f"127.0.0.1:{free_port()},127.0.0.1:{silent.getsockname()[1]}"
        assert main(["diagnose", f"--endpoints={endpoints}", "--command-timeout=1s"], lambda: None, "ctl") == 2
    printed = " ".join(capsys.readouterr().out.split())
    assert "Connection refused" in printed
    assert "no response within 1 s" in printed


@pytest.mark.full
def test_a_member_with_another_jwt_key_is_a_warning_until_it_gets_the_same(tmp_path, capsys):
    for name in NAMES:
        (tmp_path / f"{name}.key").write_text("another secret" if name == "m3" else "the secret")
    with secure_cluster(tmp_path) as cluster:
        cluster.start_new(
            dict.fromkeys(NAMES, "dualmode"),
            lambda name: [f"--auth-token=jwt,sign-method=HS256,priv-key={tmp_path / name}.key"],
        )
        operator = Operator(cluster, capsys)
        operator.is_healthy_again()  # Without authentication, there are no tokens.
        cluster.enable_authentication()
        operator.finds("auth-differs", "m1 and m2; m3.", "the same --auth-token", status=1)
        shutil.copy(tmp_path / "m1.key", tmp_path / "m3.key")
        operator.restart("m3")
        operator.is_healthy_again()
