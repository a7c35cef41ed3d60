"""`dualmode restore` against several members, beside etcd and the last release, and on small disks."""

import contextlib
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

import dualmode
from tests.campaigns.comparison.programs import oracle
from tests.harness.cluster import Cluster
from tests.harness.grpc_client import error_of, try_put
from tests.harness.namespaces import require_own_namespaces, run_in_namespaces
from tests.harness.servers import make_certificates
from tests.harness.waiting import eventually
from tests.member.restore.commands import (
    STEP,
    Request,
    failing_switch,
    keys_of,
    replaced_revision,
    restore_files,
    run,
    stage,
    switch,
)
from tests.releases import LAST_RELEASE, missing_commits

pytestmark = [pytest.mark.slow, pytest.mark.full]
THREE = dict.fromkeys(("m1", "m2", "m3"), "dualmode")
needs_history = pytest.mark.skipif(bool(missing_commits([LAST_RELEASE])), reason="needs the git history")


def at(cluster, name="m1"):
    login = [f"--user={cluster.user}"] if cluster.user else []
    return [f"--endpoints={cluster.server(name).url}", *login, *(cluster.tls.client_flags() if cluster.tls else ())]


def make_a_mistake(cluster, value=b"1"):
    """Return a snapshot file with the key `good`, which the cluster then replaces with `bad`."""
    cluster.root.Put(key=b"good", value=value)
    run("snapshot", "save", file := cluster.directory / "good.db", *at(cluster))
    cluster.root.DeleteRange(key=b"good")
    cluster.root.Put(key=b"bad", value=b"1")
    return file


def assert_all_have(cluster, *keys):
    cluster.wait_until_equal()
    for member in cluster.running_members():
        client = cluster.connect(member)
        assert keys_of(client.log_in(*cluster.user.split(":")) if cluster.user else client).keys() == set(keys)


def test_a_restore_through_a_proxy_reaches_every_member_and_a_later_one(tmp_path):
    with Cluster(tmp_path, tls=make_certificates(tmp_path / "certs").without_user()) as cluster:
        cluster.start_new(THREE, ["--bcrypt-cost=4"])
        flags = {"plain": ["--cache-bytes=100000"], "namespace": ["--namespace=x/"], "read-only": ["--proxy=readonly"]}
        proxies = [cluster.launch_proxy(name, flags=one) for name, one in flags.items()]
        cluster.enable_authentication()
        file = make_a_mistake(cluster, b"v" * 1_400_000)
        for proxy in proxies:
            proxy.process.wait_ready()
        client = cluster.connect(proxies[0]).log_in(*cluster.user.split(":"))
        watch = client.stream("etcdserverpb.Watch/Watch", {"create_request": {"key": b"good"}})
        assert next(watch).created
        assert client.Range(key=b"bad", serializable=True).kvs
        for name in ("namespace", "read-only"):
            run("restore", file, "--apply", *at(cluster, name), status=1)
        assert_all_have(cluster, "bad")
        printed = run("restore", file, "--apply", *at(cluster, "plain"))
        assert next(watch).canceled
        client.log_in(*cluster.user.split(":"))
        eventually(lambda: not client.Range(key=b"bad", serializable=True).kvs, "the proxy's cache is emptied")
        run("snapshot", "save", f"--replaced={replaced_revision(printed)}", tmp_path / "bad.db", *at(cluster, "plain"))
        cluster.add("m4", "dualmode")
        assert_all_have(cluster, "good")
        run("restore", tmp_path / "bad.db", "--apply", *at(cluster, "m4"))
        assert_all_have(cluster, "bad")


def test_a_manual_cluster_that_is_founded_again_passes_its_old_term_and_revision(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.start_new(THREE)
        for name in (*THREE, *THREE):
            cluster.move_leader(name)
        file = make_a_mistake(cluster)
        lost = cluster.root.Range(key=b"bad").header
        for member in cluster.members.values():
            cluster.kill(member.name)
            member.directory.rename(f"{member.directory}.old")
            member.flags = ("--await-restore",)
        for member in cluster.members.values():
            cluster.launch(member, cluster.initial_cluster(), "new")
        for member in cluster.members.values():
            member.running.wait_ready()
        proxy = cluster.launch_proxy("proxy")
        eventually(lambda: "connected to an endpoint" in proxy.process.log_since_launch(), "the proxy starts")
        assert "waits for `dualmode restore" in run("ctl", "endpoint", "health", *at(cluster), status=1)
        run("restore", file, "--apply", *at(cluster, "proxy"))
        for client in map(cluster.connect, cluster.members.values()):
            eventually(lambda client=client: client.Status().header.raft_term > lost.raft_term, "a higher term")
            assert client.Range(key=b"bad").header.revision > lost.revision
        assert client.Status().header.cluster_id == lost.cluster_id
        assert_all_have(cluster, "good")
        cluster.kill("m3")
        shutil.rmtree(member.directory)
        Path(f"{member.directory}.old").rename(member.directory)
        cluster.launch(member)
        assert member.running.wait_for_exit() != 0, "a member with the lost cluster's data is rejected"
        cluster.kill("m3")
        eventually(lambda: try_put(cluster.root, "later"), "a write")
        assert_all_have(cluster, "good", "later")


def test_a_forced_member_still_awaits_its_restore(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.start_new(THREE, ["--await-restore"])
        for name in THREE:
            cluster.kill(name)
        (member := cluster.members["m1"]).flags += ("--force-new-cluster",)
        cluster.launch(member)
        member.running.wait_ready()
        client = cluster.connect(member)
        assert "waits for `dualmode restore" in error_of(client.Range, key=b"a")[1]
        with dualmode.Member() as lost, lost.client() as etcd:
            etcd.put("good", "1")
            etcd.snapshot(file := tmp_path / "good.db")
        run("restore", file, "--apply", *at(cluster))
        assert keys_of(client) == {"good": "1"}
        assert client.Range(key=b"a").header.revision > 10**12


@pytest.mark.parametrize(
    ("third", "reason"),
    [
        ("stopped", "start it. Only if it is gone for good, run `dualmode ctl member remove"),
        pytest.param("etcd", "it runs etcd 3.5", marks=pytest.mark.interop),
        ("small quota", "raise --quota-backend-bytes"),
    ],
)
def test_a_member_that_cannot_take_part_is_named_before_the_upload(tmp_path, third, reason):
    with Cluster(tmp_path) as cluster:
        cluster.start_new(THREE | ({"m3": third} if third == "etcd" else {}))
        cluster.move_leader("m1")
        file = make_a_mistake(cluster, b"v" * 100_000)
        if third == "etcd":
            assert "the endpoint cannot restore" in run("restore", file, *at(cluster, "m3"), status=1)
            assert "keeps no replaced" in run("snapshot", "save", "--replaced=2", file, *at(cluster, "m3"), status=5)
        else:
            cluster.root.Compact(revision=4, physical=True)
            cluster.stop("m3")
        if third == "small quota":
            cluster.members["m3"].flags = ("--quota-backend-bytes=90000",)
            cluster.restart("m3")
        for flags in ((), ("--apply",)):
            printed = run("restore", file, *flags, *at(cluster), status=1)
            assert "member m3 cannot take part" in printed
            assert reason in printed
        assert not restore_files(cluster.members["m1"].directory)
        assert_all_have(cluster, "bad")


@needs_history
def test_a_member_of_the_last_release_takes_part_only_in_a_restore_that_keeps_nothing(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.start_new(THREE | {"m3": (*oracle(LAST_RELEASE, tmp_path).command, "member")})
        cluster.root.Put(key=b"leased", lease=cluster.root.LeaseGrant(TTL=600).ID)
        file = make_a_mistake(cluster)
        for name, flags in (("m1", ()), ("m3", ()), ("m1", ("--restore-users",)), ("m1", ("--restore-leases",))):
            assert "Upgrade m3" in run("restore", file, "--apply", *flags, *at(cluster, name), status=1)
        response = cluster.connect(cluster.members["m1"])(
            STEP, action=Request.SWITCH, keeps_accounts=True, **stage(cluster.root, file)
        )
        assert (response.completed.id, [one.name for one in response.members if "0.13.0" in one.error]) == (0, ["m3"])
        run("restore", file, "--apply", "--restore-users", "--restore-leases", *at(cluster))
        assert_all_have(cluster, "good", "leased")


def test_a_running_proxy_passes_on_the_restore_of_a_cluster_that_was_founded_again(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.start_new({"m1": "dualmode"})
        file, member = make_a_mistake(cluster), cluster.members["m1"]
        proxy = cluster.launch_proxy("proxy")
        eventually(lambda: "connected to an endpoint" in proxy.process.log_since_launch(), "the proxy starts")
        lost_id = cluster.connect(proxy).Range(key=b"bad").header.cluster_id
        cluster.kill("m1")
        shutil.rmtree(member.directory)
        member.flags = ("--await-restore", "--initial-cluster-token=another")
        cluster.launch(member, cluster.initial_cluster(), "new")
        run("restore", file, "--apply", "--wait=1m", *at(cluster, "proxy"))
        found = cluster.connect(proxy).Range(key=b"good")
        assert (found.count, found.header.cluster_id == lost_id) == (1, False)


@needs_history
@pytest.mark.interop
def test_a_restored_cluster_returns_to_the_last_release_and_to_etcd(tmp_path):
    previous = (*oracle(LAST_RELEASE, tmp_path).command, "member")
    with Cluster(tmp_path) as cluster:
        cluster.start_new(THREE, ["--highest-cluster-version=3.5"])
        cluster.move_leader("m1")
        file, lagging = make_a_mistake(cluster), cluster.members["m3"]
        cluster.root.Put(key=b"lock", lease=cluster.root.LeaseGrant(TTL=3600).ID)
        restore = stage(cluster.root, file) | {"keeps_leases": True}
        with failing_switch(lagging.directory):
            switch(cluster.root, restore)
            lagging.running.wait_for_exit()
        cluster.kill("m3")

        def change(name, program):
            member = cluster.members[name]
            if program == previous:
                eventually(lambda: '"format": 6' not in (member.directory / "member/dualmode.json").read_text(), "it")
            cluster.stop(name)
            if program == "etcd":
                run("back-to-etcd", f"--data-dir={member.directory}")
                member.flags = ()
            member.program = program
            cluster.restart(name)
            eventually(lambda: try_put(cluster.connect(member), "later"), "a write")

        for name in ("m1", "m2"):
            change(name, previous)
        lagging.program = previous  # It would drop the leased key.
        cluster.launch(lagging)
        assert lagging.running.wait_for_exit() != 0
        assert "newer dualmode" in lagging.running.log_since_launch()
        lagging.program = "dualmode"
        cluster.restart("m3")
        change("m3", previous)
        cluster.add("m4", previous, flags=("--highest-cluster-version=3.5",))
        assert_all_have(cluster, "good", "later", "lock")
        cluster.remove("m4")
        for program in ("dualmode", "etcd"):
            for name in THREE:
                change(name, program)
            assert_all_have(cluster, "good", "later", "lock")


def test_a_full_disk_prevents_a_restore_and_the_replaced_state_can_be_discarded_from_it(tmp_path):
    run_in_namespaces(__name__, directory=tmp_path, timeout_seconds=240)


def _fill(disk):
    with contextlib.suppress(OSError), open(disk / "filler", "ab", buffering=0) as filler:
        while True:
            filler.write(bytes(1 << 16))


def _restore_on_a_small_disk():
    require_own_namespaces()
    (disk := Path.cwd() / "m3").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=200m,mode=700", "tmpfs", disk], check=True)
    with Cluster(Path.cwd()) as cluster:
        cluster.start_new(THREE)
        cluster.move_leader("m1")
        file = make_a_mistake(cluster)
        for number in range(40):
            cluster.root.Put(key=b"bad", value=os.urandom(1_000_000) if number < 39 else b"1")
        _fill(disk)
        assert re.search("m3 cannot take part: .*disk.*; enlarge it", run("restore", file, *at(cluster), status=1))
        (disk / "filler").unlink()
        eventually(lambda: not any(one.error for one in cluster.root(STEP).members), "m3 has space")
        run("restore", file, "--apply", *at(cluster))
        assert_all_have(cluster, "good")
        _fill(disk)
        for name in ("m1", "m2"):  # Full disks can cost the quorum.
            cluster.kill(name)
        assert "m3 has deleted" in run("restore", "--discard-replaced", *at(cluster, "m3"), status=1)
        assert shutil.disk_usage(disk).free > 30_000_000
        cluster.restart("m1", "m2")
        eventually(lambda: try_put(cluster.connect(cluster.members["m3"]), "later"), "a write")
        assert_all_have(cluster, "good", "later")


if __name__ == "__main__":
    _restore_on_a_small_disk()
