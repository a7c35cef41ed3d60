"""A data directory from another history of the cluster is refused with a reason, and no data is lost."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from dualmode.member.directory.epoch_record import read_epoch
from dualmode.member.offline.restoring import RestorePlan, restore_snapshot
from tests.harness.cluster import Cluster, ClusterMember
from tests.harness.processes import free_port
from tests.harness.servers import ETCDUTL
from tests.harness.waiting import eventually

pytestmark = pytest.mark.interop

REPLACEMENT_ADVICE = (
    "move the data directory aside and start with --initial-cluster-state existing --replace-lost-member"
)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path) as cluster:
        cluster.start_new({"m1": "dualmode", "m2": "dualmode", "m3": "dualmode"})
        cluster.wait_for_leader()
        yield cluster


def save_snapshot(cluster: Cluster, name: str = "backup") -> Path:
    path = cluster.directory / f"{name}.db"
    cluster.ctl("snapshot", "save", str(path), via="m1")
    return path


def restore(cluster: Cluster, backup: Path, *names: str) -> None:
    """Restore these members into new data directories, with the cluster's original names, URLs and token."""
    initial = {member.name: [member.peer_url] for member in cluster.members.values()}
    for name in names:
        member = cluster.members[name]
        shutil.rmtree(member.directory)
        restore_snapshot(backup, RestorePlan(member.directory, name, initial, "etcd-cluster", [member.peer_url]))


def wait_for_log(member: ClusterMember, text: str) -> None:
    log = member.directory.with_name(f"{member.name}.log")
    eventually(lambda: text in log.read_text(errors="replace"), f"{member.name} logs: {text}")


def expect_fatal_error(member: ClusterMember, text: str) -> str:
    """Wait for the member to exit, and return the log line that gives the cause and the remedy."""
    assert member.running.wait_for_exit() == 1
    member.process = None
    last = member.directory.with_name(f"{member.name}.log").read_text().splitlines()[-1]
    assert text in last
    return last


def keys(cluster: Cluster, name: str) -> list[str]:
    """Return all keys that a member serves."""
    return cluster.ctl("get", "", "--prefix", "--keys-only", via=name, check=False).stdout.split()


def test_a_member_of_the_old_cluster_is_refused_after_a_restore(cluster: Cluster) -> None:
    """m1 and m2 are restored from a backup, while m3 keeps its old data, so m3 exits with advice.

    Following that advice, an empty directory and --replace-lost-member, lets it join.
    """
    cluster.ctl("put", "kept", "1")
    backup = save_snapshot(cluster)
    for number in range(20):  # its log is the longer one
        cluster.ctl("put", f"lost{number}", "1")
    for name in cluster.members:
        cluster.kill(name)
    restore(cluster, backup, "m1", "m2")
    cluster.restart("m1", "m2")
    cluster.ctl("put", "since", "1")
    old = cluster.members["m3"]
    cluster.launch(old)
    assert REPLACEMENT_ADVICE in expect_fatal_error(old, "the cluster of this data directory no longer exists")
    wait_for_log(cluster.members["m1"], "belongs to the cluster as it was before this member was restored")
    assert keys(cluster, "m1") == keys(cluster, "m2") == ["kept", "since"]
    shutil.rmtree(old.directory)
    initial = cluster.initial_cluster()
    cluster.members["m3"] = old = replace(old, flags=("--replace-lost-member",))
    cluster.launch(old, initial)
    old.running.wait_ready()
    eventually(lambda: keys(cluster, "m3") == ["kept", "since"], "m3 catches up")


@pytest.mark.full
def test_a_removal_in_the_old_cluster_does_not_stop_a_restored_member(cluster: Cluster) -> None:
    """The old cluster had replaced m2, so the restored m2 has an ID that was removed there."""
    cluster.kill("m2")
    shutil.rmtree(cluster.members["m2"].directory)
    initial = cluster.initial_cluster()
    cluster.members["m2"] = replaced = replace(cluster.members["m2"], flags=("--replace-lost-member",))
    cluster.launch(replaced, initial)
    replaced.running.wait_ready()
    eventually(lambda: not any(entry["isLearner"] for entry in cluster.list("m1")), "the new m2 is promoted")
    backup = save_snapshot(cluster)
    for name in cluster.members:
        cluster.kill(name)
    restore(cluster, backup, "m1", "m2")
    old = cluster.members["m3"]
    cluster.launch(old)  # start it before the restored members
    cluster.restart("m1", "m2")
    expect_fatal_error(old, "the cluster of this data directory no longer exists")
    cluster.ctl("put", "since", "1", via="m2")


@pytest.mark.full
def test_a_member_restored_alone_does_not_affect_the_running_cluster(cluster: Cluster) -> None:
    """Only m3 is restored from a backup. Whether it starts before or after its peers, they keep their newer data."""
    backup = save_snapshot(cluster)
    cluster.ctl("put", "since", "1")
    cluster.kill("m3")
    restore(cluster, backup, "m3")
    restored = cluster.members["m3"]
    cluster.launch(restored)
    expect_fatal_error(restored, "other members are still running the cluster from before")
    # The restored member starts without peers; the conflict is detected when they return.
    cluster.kill("m1")
    cluster.kill("m2")
    cluster.launch(restored)
    eventually(
        lambda: (restored.directory / "member" / "identity.json").read_text().endswith("false}\n"), "m3 has started"
    )
    cluster.restart("m1", "m2")
    wait_for_log(cluster.members["m1"], "If only the peer was, do that on the peer")
    assert keys(cluster, "m1") == keys(cluster, "m2") == ["since"]


@pytest.mark.full
def test_members_restored_from_different_backups_do_not_mix(cluster: Cluster) -> None:
    older = save_snapshot(cluster, "older")
    cluster.ctl("put", "newer", "1")
    newer = save_snapshot(cluster, "newer")
    for name in cluster.members:
        cluster.kill(name)
    restore(cluster, older, "m1")
    restore(cluster, newer, "m2")
    for name in ("m1", "m2"):
        cluster.launch(cluster.members[name])
    wait_for_log(cluster.members["m1"], "restored from a different backup than this member")
    cluster.kill("m1")
    restore(cluster, newer, "m1")
    cluster.restart("m1")
    assert keys(cluster, "m1") == ["newer"]


@pytest.mark.full
def test_a_cloned_data_dir_is_detected_while_the_original_runs(cluster: Cluster) -> None:
    """This happens when a machine is cloned, or a directory is copied to add a member."""
    original = cluster.members["m3"]
    cluster.stop("m3")
    copied = cluster.directory / "copy"
    shutil.copytree(original.directory, copied)
    cluster.restart("m3")
    cluster.ctl("put", "since", "1")
    copy = replace(
        original, name="copy", directory=copied, client_port=free_port(), listen_port=free_port(), process=None
    )
    cluster.launch(copy)
    try:
        wait_for_log(cluster.members["m1"], "another process runs with a copy of the peer's data directory")
        cluster.ctl("put", "and", "1", via="m3")
    finally:
        copy.running.kill()


def test_a_rolled_back_data_dir_is_refused(cluster: Cluster) -> None:
    """This happens when a virtual machine is reverted to an earlier snapshot."""
    name = next(candidate for candidate in cluster.members if candidate != cluster.wait_for_leader())
    member, copied = cluster.members[name], cluster.directory / "copy"
    cluster.stop(name)
    shutil.copytree(member.directory, copied)
    cluster.restart(name)
    cluster.ctl("put", "since", "1")
    cluster.wait_until_equal()
    cluster.stop(name)
    shutil.rmtree(member.directory)
    copied.rename(member.directory)
    cluster.launch(member)
    assert REPLACEMENT_ADVICE in expect_fatal_error(member, "this member has lost log entries that it had acknowledged")


def test_a_removed_member_cannot_rejoin(cluster: Cluster) -> None:
    cluster.stop("m3")
    removed = cluster.members["m3"]
    cluster.remove("m3")
    cluster.launch(removed)
    try:
        wait_for_log(removed, "the member has been permanently removed from the cluster")
    finally:
        removed.running.kill()


@pytest.mark.full
def test_an_old_member_exits_when_it_returns_to_a_cluster_restored_by_etcd(cluster: Cluster) -> None:
    """The restored etcd members do not report a data directory identity, unlike the peers that the member knew."""
    backup = save_snapshot(cluster)
    cluster.ctl("put", "lost", "1")
    for name in cluster.members:
        cluster.kill(name)
    initial = cluster.initial_cluster()
    for name in ("m1", "m2"):
        member = cluster.members[name]
        shutil.rmtree(member.directory)
        flags = {
            "name": name,
            "data-dir": member.directory,
            "initial-cluster": initial,
            "initial-advertise-peer-urls": member.peer_url,
        }
        arguments = [f"--{flag}={value}" for flag, value in flags.items()]
        subprocess.run([ETCDUTL, "snapshot", "restore", backup, *arguments], check=True, capture_output=True)
        cluster.members[name] = replace(member, program="etcd")
    cluster.restart("m1", "m2")
    cluster.ctl("put", "since", "1")
    cluster.launch(cluster.members["m3"])
    expect_fatal_error(cluster.members["m3"], "the cluster of this data directory no longer exists")
    assert keys(cluster, "m1") == ["since"]


@pytest.mark.full
def test_a_lost_member_can_be_replaced_with_the_logged_commands(cluster: Cluster) -> None:
    """With authentication enabled, the member cannot replace itself automatically."""
    for command in ("user add root:pw", "user grant-role root root", "auth enable"):
        cluster.ctl(*command.split())
    cluster.user = "root:pw"
    cluster.kill("m3")
    cluster.wait_for_leader_without("m3")
    lost = cluster.members["m3"]
    shutil.rmtree(lost.directory)
    initial = cluster.initial_cluster()
    cluster.members["m3"] = lost = replace(lost, flags=("--replace-lost-member",))
    cluster.launch(lost, initial)
    message = expect_fatal_error(lost, "authentication is enabled")
    commands = re.findall(r"`dualmode ctl (member [^`]+)`", message)
    assert len(commands) == 2
    for command in commands:
        cluster.change_membership(*command.split(), via="m1")
    cluster.launch(lost, initial)
    lost.running.wait_ready()


def test_force_new_cluster_applies_only_once(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_new({"m1": "dualmode", "m2": "dualmode"})
        cluster.ctl("put", "kept", "1")
        for name in cluster.members:
            cluster.kill(name)
        del cluster.members["m2"]
        cluster.members["m1"] = replace(cluster.members["m1"], flags=("--force-new-cluster",))
        cluster.restart("m1")
        assert len(cluster.list()) == 1
        cluster.add("m4", "dualmode", learner=True)
        cluster.promote("m4")
        cluster.stop("m1")
        cluster.restart("m1")
        wait_for_log(cluster.members["m1"], "ignoring --force-new-cluster because it took effect at an earlier start")
        assert len(cluster.list()) == 2
        assert keys(cluster, "m4") == ["kept"]


def test_members_that_a_forcing_has_left_behind_exit_as_removed(cluster: Cluster) -> None:
    for name in cluster.members:
        cluster.kill(name)
    cluster.members["m1"] = replace(cluster.members["m1"], flags=("--force-new-cluster",))
    cluster.restart("m1")
    for name in ("m2", "m3"):
        cluster.launch(cluster.members[name])
    for name in ("m2", "m3"):
        old = cluster.members.pop(name)
        assert old.running.wait_for_exit() == 0
        wait_for_log(old, "a new cluster was forced without this member")


def test_etcd_and_dualmode_members_join_a_forced_cluster_by_snapshot(tmp_path: Path) -> None:
    with Cluster(tmp_path, ("--snapshot-count=2",)) as cluster:
        cluster.start_new({"m1": "dualmode", "m2": "etcd"})
        for name in cluster.members:
            cluster.kill(name)
        del cluster.members["m2"]
        flags = ("--force-new-cluster", "--highest-cluster-version=3.5")
        cluster.members["m1"] = replace(cluster.members["m1"], flags=flags)
        cluster.restart("m1")
        for name, program in (("m4", "etcd"), ("m5", "dualmode")):
            cluster.add(name, program, learner=True)
            cluster.promote(name)
            cluster.ctl("put", name, "1", via=name)
        wait_for_log(cluster.members["m4"], "applied snapshot")
        epochs = [read_epoch(cluster.members[name].directory / "member", "") for name in ("m1", "m5")]
        assert epochs[0] == epochs[1] is not None


@pytest.mark.parametrize(("others", "size"), [(("m2", "m3"), 3), ((), 1)], ids=["left over", "on purpose"])
def test_a_restored_member_is_forced_only_if_no_other_was_restored_with_it(cluster: Cluster, others, size) -> None:
    backup = save_snapshot(cluster)
    for name in cluster.members:
        cluster.kill(name)
    restore(cluster, backup, "m1", *others)
    if others:
        cluster.restart(*others)
    cluster.members["m1"] = replace(cluster.members["m1"], flags=("--force-new-cluster",))
    cluster.restart("m1")
    assert len(cluster.list("m1")) == size
