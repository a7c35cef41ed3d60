"""Cluster scenarios. Each function starts a cluster, injects faults or changes under load, and checks the result.

`scale` multiplies the number of operations. The suite uses a small scale; `python -m tests.system.interop.clusters`
runs the full size.
"""

from __future__ import annotations

import shutil
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import grpc

from dualmode.api import etcdserverpb as pb
from tests.harness.cluster import ROOT_PASSWORD, Cluster
from tests.harness.grpc_client import Client
from tests.harness.ledger import Ledger
from tests.harness.waiting import eventually
from tests.harness.writer import KEY_CHURN, ConcurrentWriters, Writer, check_server

#: Frequent log compaction, so that a member that was down needs a snapshot to catch up.
SNAPSHOTS_OFTEN = ("--snapshot-count=50",)
DUALMODE_SNAPSHOTS_OFTEN = ("--snapshot-count=50", "--snapshot-catchup-entries=5")

#: The highest cluster version at which each of these programs can join.
VERSIONS = {"etcd": "3.5", "etcd-3.4": "3.4"}

Reporter = Callable[[str], None]


def targets(cluster: Cluster) -> list[str]:
    """Return the client addresses of all running members."""
    return [member.target for member in cluster.running_members()]


def check_all(cluster: Cluster, ledger: Ledger) -> tuple[int, int]:
    """Assert that all members agree with the ledger and have the same hash. Return the revision and the hash."""
    revision_and_hash = cluster.wait_until_equal()
    for target in targets(cluster):
        with Client(target) as client:
            check_server(ledger, client)
    return revision_and_hash


def three_members(directory: Path, scale: float, report: Reporter) -> None:
    """Use etcdctl on each member of a dualmode cluster, then add, promote and remove members."""
    with Cluster(directory) as cluster:
        cluster.start_new({"m1": "dualmode", "m2": "dualmode", "m3": "dualmode"})
        report(f"leader {cluster.wait_for_leader()}")
        for number, name in enumerate(cluster.members):
            cluster.ctl("put", f"by-{name}", str(number), via=name)
            for other in cluster.members:
                assert cluster.ctl("get", f"by-{name}", "--print-value-only", via=other).stdout.strip() == str(number)
        writer = Writer(Ledger(), KEY_CHURN, seed=1)
        writer.run(targets(cluster), int(300 * scale))
        cluster.add("m4", "dualmode", learner=True)
        refused = cluster.ctl("get", "by-m1", via="m4", check=False)
        assert "rpc not supported for learner" in refused.stderr
        serializable = cluster.ctl("get", "by-m1", "--consistency=s", "--print-value-only", via="m4")
        assert serializable.stdout.strip() == "0"
        cluster.promote("m4")
        writer.run(targets(cluster), int(100 * scale))
        report(f"four members: {check_all(cluster, writer.ledger)}")
        leader = cluster.wait_for_leader()
        cluster.remove(leader)
        cluster.wait_for_leader()
        writer.run(targets(cluster), int(100 * scale))
        report(f"the leader {leader} removed: {check_all(cluster, writer.ledger)}")


def _summary(writers: ConcurrentWriters) -> str:
    return (
        f"{writers.ledger.acknowledged} acknowledged writes intact, longest gap {writers.longest_gap_seconds():.2f} s"
    )


def leader_killed(directory: Path, scale: float, report: Reporter) -> None:
    """Kill the leader under load, and check that a new one is elected and no acknowledged write is lost."""
    with Cluster(directory) as cluster:
        cluster.start_new({"m1": "dualmode", "m2": "dualmode", "m3": "dualmode"})
        writers = ConcurrentWriters()
        for _ in range(max(1, int(3 * scale))):
            leader = cluster.wait_for_leader()
            with writers.running(targets(cluster)):
                writers.wait_for(100)
                killed_at = time.monotonic()
                cluster.kill(leader)
                cluster.wait_for_leader_without(leader)
                election_seconds = time.monotonic() - killed_at
                writers.wait_for(50)
            cluster.restart(leader)
            check_all(cluster, writers.ledger)
            report(f"killed {leader}: new leader seen after {election_seconds:.2f} s, {_summary(writers)}")


def paused_and_partitioned(directory: Path, scale: float, report: Reporter) -> None:
    """Suspend and then partition the leader, and check that the others continue and that it catches up afterwards."""
    with Cluster(directory) as cluster:
        cluster.start_new({"m1": "dualmode", "m2": "dualmode", "m3": "dualmode"})
        writers = ConcurrentWriters()
        for fault in (cluster.paused, cluster.partitioned):
            leader = cluster.wait_for_leader()
            with writers.running(targets(cluster)):
                writers.wait_for(50)
                with fault(leader):
                    cluster.wait_for_leader_without(leader)
                    writers.wait_for(50)
            cluster.wait_for_leader()
            check_all(cluster, writers.ledger)
            report(f"{fault.__name__}: {_summary(writers)}")


def mixed(directory: Path, scale: float, report: Reporter, etcd: str = "etcd") -> None:
    """Run one dualmode member with two etcd members, then two with one.

    dualmode acts as learner, voter and leader. Members restart and catch up from the log and from snapshots, in both
    directions.
    """
    with Cluster(directory) as cluster:
        cluster.start_new({"e1": etcd, "e2": etcd}, SNAPSHOTS_OFTEN)
        writer = Writer(Ledger(), KEY_CHURN, seed=2)
        writer.run(targets(cluster), int(200 * scale))
        _restart_all(cluster, ("e1", "e2"))  # their in-memory logs now start at a snapshot
        cluster.add("d1", "dualmode", learner=True, flags=DUALMODE_SNAPSHOTS_OFTEN)
        cluster.promote("d1")
        report(f"a dualmode member joined from a snapshot: {check_all(cluster, writer.ledger)}")
        _check_users(cluster)
        for name in ("d1", "e1"):
            _stop_and_catch_up(cluster, writer, name, scale, report)
        cluster.move_leader("d1")
        writer.run(targets(cluster), int(300 * scale))
        report(f"dualmode leads: {check_all(cluster, writer.ledger)}")
        _stop_and_catch_up(cluster, writer, "e2", scale, report)
        cluster.add("d2", "dualmode", flags=DUALMODE_SNAPSHOTS_OFTEN)
        cluster.remove("e1")
        cluster.wait_for_leader()
        writer.run(targets(cluster), int(300 * scale))
        report(f"two dualmode members and one etcd: {check_all(cluster, writer.ledger)}")
        cluster.move_leader("e2")
        for name in ("d1", "d2"):
            _stop_and_catch_up(cluster, writer, name, scale, report)
        report(f"{writer.succeeded} operations, {writer.errors.total()} with an unknown outcome")


def _restart_all(cluster: Cluster, names: tuple[str, ...]) -> None:
    for name in names:
        cluster.stop(name)
        cluster.restart(name)
        cluster.wait_for_leader()


def _stop_and_catch_up(cluster: Cluster, writer: Writer, name: str, scale: float, report: Reporter) -> None:
    """Stop a member, write more entries than the log retains, and let the member catch up."""
    cluster.stop(name)
    cluster.wait_for_leader()
    writer.run(targets(cluster), int(200 * scale))
    cluster.restart(name)
    cluster.wait_for_leader()
    writer.run(targets(cluster), int(50 * scale))
    report(f"{name} caught up after a restart: {check_all(cluster, writer.ledger)}")


def _check_users(cluster: Cluster) -> None:
    """Check that all members enforce the same users and permissions, then disable authentication again."""
    for arguments in (
        ("user", "add", "root:pw"),
        ("role", "add", "root"),
        ("user", "grant-role", "root", "root"),
        ("role", "add", "reader"),
        ("role", "grant-permission", "reader", "read", "open/", "open0"),
        ("user", "add", "alice:pw"),
        ("user", "grant-role", "alice", "reader"),
        ("auth", "enable"),
    ):
        cluster.ctl(*arguments)
    for name in cluster.members:
        cluster.ctl("--user=root:pw", "put", "open/x", name, via=name)
        found = cluster.ctl("--user=alice:pw", "get", "open/x", "--print-value-only", via=name).stdout.strip()
        assert found == name, found
        denied = cluster.ctl("--user=alice:pw", "put", "open/x", "no", via=name, check=False)
        assert "permission denied" in denied.stderr, denied.stderr
        missing = cluster.ctl("get", "open/x", via=name, check=False)
        assert "user name is empty" in missing.stderr, missing.stderr
    cluster.ctl("--user=root:pw", "auth", "disable")


def rolling(directory: Path, scale: float, report: Reporter, etcd: str = "etcd") -> None:
    """Replace all etcd members with dualmode members one at a time, and back, with writes between the steps."""
    with Cluster(directory) as cluster:
        cluster.start_new({f"e{number}": etcd for number in range(3)}, SNAPSHOTS_OFTEN)
        writer = Writer(Ledger(), KEY_CHURN, seed=3)
        writer.run(targets(cluster), int(200 * scale))
        for old, new, program in (("e", "d", "dualmode"), ("d", "f", etcd)):
            for number in range(3):
                flags = (
                    (*DUALMODE_SNAPSHOTS_OFTEN, f"--highest-cluster-version={VERSIONS.get(etcd, '3.5')}")
                    if program == "dualmode"
                    else SNAPSHOTS_OFTEN
                )
                cluster.add(f"{new}{number}", program, flags=flags)
                writer.run(targets(cluster), int(100 * scale))
                cluster.remove(f"{old}{number}")
                cluster.wait_for_leader()
                writer.run(targets(cluster), int(100 * scale))
            report(f"all replaced by {program}: {check_all(cluster, writer.ledger)}")
        report(f"{writer.succeeded} operations, {writer.errors.total()} with an unknown outcome")


def upgrade(directory: Path, scale: float, report: Reporter, before: str = "dualmode") -> None:
    """Restart each member with another release on the same data, and back, while clients write continuously."""
    with Cluster(directory) as cluster:
        cluster.start_new({f"m{number}": before for number in range(3)})
        writers = ConcurrentWriters()
        with writers.running(targets(cluster)):
            for program in ("dualmode", before):
                for name, member in cluster.members.items():
                    writers.wait_for(int(200 * scale))
                    cluster.stop(name)
                    member.program = program
                    cluster.restart(name)
                    cluster.wait_for_leader()
                report(f"all run {program}: no acknowledged write for {writers.longest_gap_seconds():.2f} s at most")
            writers.wait_for(int(200 * scale))
        check_all(cluster, writers.ledger)
        failures = Counter(message.partition(";")[0] for _, message in writers.errors.elements())
        report(f"{_summary(writers)}; failed calls: {dict(failures)}")


def leases_across_members(directory: Path, scale: float, report: Reporter, etcd: str = "etcd") -> None:
    """Grant, renew, query and revoke leases through every member, with etcd and then dualmode as the leader."""
    with Cluster(directory) as cluster:
        cluster.start_new({"d1": "dualmode", "d2": "dualmode", "e1": etcd})
        for leader in ("e1", "d1"):
            cluster.move_leader(leader)
            for name, member in cluster.members.items():
                client = Client(member.target)
                lease = client.LeaseGrant(TTL=60)
                client.Put(key=f"leased-{name}".encode(), value=b"v", lease=lease.ID)
                for other in cluster.members.values():
                    _query_and_renew(other.target, lease.ID, f"leased-{name}".encode())
                client.LeaseRevoke(ID=lease.ID)
                assert not client.Range(key=f"leased-{name}".encode()).kvs
                client.close()
            report(f"with {leader} leading: {cluster.wait_until_equal()}")


def _query_and_renew(target: str, lease_id: int, key: bytes) -> None:
    with Client(target) as client:
        response = client.LeaseTimeToLive(ID=lease_id, keys=True)
        assert 50 <= response.TTL <= 60, response
        assert list(response.keys) == [key]
        renewed = next(client.stream("LeaseKeepAlive", {"ID": lease_id}, keep_open=False))
        assert renewed.TTL == 60, renewed


def tokens(directory: Path, scale: float, report: Reporter, etcd: str = "etcd") -> None:
    """Check that every member accepts the tokens of every other, with etcd and then dualmode as the leader."""
    with Cluster(directory) as cluster:
        cluster.start_new({"d1": "dualmode", "d2": "dualmode", "e1": etcd})
        cluster.enable_authentication()
        for leader in ("e1", "d1"):
            cluster.move_leader(leader)
            for member in cluster.members.values():
                client = Client(member.target)
                token = client.Authenticate(name="root", password=ROOT_PASSWORD).token
                client.close()
                for other in cluster.members.values():
                    _read_with(other.target, token)
            report(f"with {leader} leading: every member accepts the tokens of all others")


def _read_with(target: str, token: str) -> None:
    def is_accepted() -> bool:
        try:
            client.Range(key=b"k")
        except grpc.RpcError as error:
            if "invalid auth token" in str(error):
                return False
            raise
        return True

    with Client(target, timeout_seconds=5) as client:
        client.token = token
        # A member issues the token when it applies the entry, and the others may apply it a moment later.
        eventually(is_accepted, f"the token {token} is valid at {target}", 5)


def large_deletion(directory: Path, scale: float, report: Reporter, etcd: str = "etcd") -> None:
    """Delete many keys on a dualmode leader with two etcd followers, and check that it stays the leader."""
    with Cluster(directory) as cluster:
        cluster.start_new({"d1": "dualmode", "e1": etcd, "e2": etcd})
        cluster.move_leader("d1")
        client, count = Client(cluster.members["d1"].target), 100 * int(1000 * scale)
        for start in range(0, count, 100):
            puts = [pb.PutRequest(key=b"k%08d" % number, value=b"v") for number in range(start, start + 100)]
            client.call("Txn", pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts]), 30)
        terms = {status["raftTerm"] for status in cluster.statuses().values()}
        began = time.monotonic()
        assert client.call("DeleteRange", pb.DeleteRangeRequest(key=b"k", range_end=b"l"), 60).deleted == count
        report(f"{count} keys deleted in {time.monotonic() - began:.2f} s: {cluster.wait_until_equal()}")
        assert {status["raftTerm"] for status in cluster.statuses().values()} == terms
        assert cluster.wait_for_leader() == "d1"
        client.close()


def lost_member(directory: Path, scale: float, report: Reporter, etcd: str = "etcd") -> None:
    """Check that a member with an emptied disk refuses to start, and that --replace-lost-member replaces it."""
    with Cluster(directory) as cluster:
        cluster.start_new({"d1": "dualmode", "d2": "dualmode", "e1": etcd})
        writer = Writer(Ledger(), KEY_CHURN, seed=4)
        writer.run(targets(cluster), int(100 * scale))
        cluster.kill("d2")
        lost = cluster.members["d2"]
        shutil.rmtree(lost.directory)
        initial = cluster.initial_cluster()
        cluster.launch(lost, initial)
        eventually(lambda: f"ctl member remove {lost.id:x}" in lost.running.log_tail(), "the log names the remedy")
        cluster.kill("d2")
        lost.flags = ("--replace-lost-member",)
        cluster.launch(lost, initial)
        lost.running.wait_ready()
        former_id = lost.id
        eventually(
            lambda: not any(entry["isLearner"] for entry in cluster.list(without="d2")), "the new member is promoted"
        )
        cluster.learn_ids()
        assert lost.id != former_id
        writer.run(targets(cluster), int(100 * scale))
        report(f"{former_id:x} is replaced by {lost.id:x}: {check_all(cluster, writer.ledger)}")


def autopilot(directory: Path, scale: float, report: Reporter) -> None:
    """Check that the autopilot promotes a learner and removes a dead member."""
    flags = ("--autopilot-promote-after=1s", "--autopilot-remove-after=2s")
    with Cluster(directory, flags) as cluster:
        cluster.start_new({"m1": "dualmode", "m2": "dualmode", "m3": "dualmode"})
        cluster.add("m4", "dualmode", learner=True)

        def voters(without: str = "") -> int:
            listed = cluster.list(without=without)
            return sum(not entry["isLearner"] for entry in listed)

        eventually(lambda: voters() == 4, "the learner is promoted")
        cluster.learn_ids()
        lost = next(name for name in cluster.members if name != cluster.wait_for_leader())
        cluster.kill(lost)
        eventually(lambda: voters() == 3, "the dead member is removed")
        report(f"promoted m4, removed {lost}: {cluster.wait_until_equal()}")


SCENARIOS: dict[str, Callable[..., None]] = {
    "three-members": three_members,
    "leader-killed": leader_killed,
    "paused-and-partitioned": paused_and_partitioned,
    "leases": leases_across_members,
    "autopilot": autopilot,
    "tokens": tokens,
    "large-deletion": large_deletion,
    "lost-member": lost_member,
    "mixed": mixed,
    "rolling": rolling,
    "upgrade": upgrade,
}
