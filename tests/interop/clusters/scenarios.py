"""Cluster scenarios. Each function starts a cluster, injects faults or changes under load, and checks the result.

`scale` multiplies the number of operations. The suite uses a small scale; `python -m tests.interop.clusters` runs the
full size.
"""

from __future__ import annotations

import itertools
import shutil
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc

from dualmode.api import etcdserverpb as pb
from tests.interop.clusters.cluster import Cluster, eventually
from tests.interop.clusters.workload import Workload
from tests.interop.grpc_client import Client, stream_call

#: Frequent log compaction, so that a member that was down needs a snapshot to catch up.
SNAPSHOTS_OFTEN = ("--snapshot-count=50",)
DUALMODE_SNAPSHOTS_OFTEN = ("--snapshot-count=50", "--snapshot-catchup-entries=5")

#: The highest cluster version at which each of these programs can join.
VERSIONS = {"etcd": "3.5", "etcd-3.4": "3.4"}

Reporter = Callable[[str], None]


def targets(cluster: Cluster) -> list[str]:
    """Return the client addresses of all running members."""
    return [member.target for member in cluster.members.values() if member.process is not None]


def check_all(cluster: Cluster, work: Workload) -> tuple[int, int]:
    """Assert that all members have every acknowledged write and the same hash. Return the revision and the hash."""
    found = cluster.wait_until_equal()
    for target in targets(cluster):
        client = Client(target)
        work.check(client)
        client.close()
    return found


def three_members(directory: Path, scale: float, report: Reporter) -> None:
    """Use etcdctl on each member of a dualmode cluster, then add, promote and remove members."""
    with Cluster(directory) as cluster:
        cluster.start_new({"m1": "dualmode", "m2": "dualmode", "m3": "dualmode"})
        report(f"leader {cluster.wait_for_leader()}")
        for number, name in enumerate(cluster.members):
            cluster.ctl("put", f"by-{name}", str(number), via=name)
            for other in cluster.members:
                assert cluster.ctl("get", f"by-{name}", "--print-value-only", via=other).stdout.strip() == str(number)
        work = Workload(1, targets(cluster))
        work.run(int(300 * scale))
        cluster.add("m4", "dualmode", learner=True)
        refused = cluster.ctl("get", "by-m1", via="m4", check=False)
        assert "rpc not supported for learner" in refused.stderr
        serializable = cluster.ctl("get", "by-m1", "--consistency=s", "--print-value-only", via="m4")
        assert serializable.stdout.strip() == "0"
        cluster.promote("m4")
        work.use(targets(cluster))
        work.run(int(100 * scale))
        report(f"four members: {check_all(cluster, work)}")
        leader = cluster.wait_for_leader()
        cluster.remove(leader)
        cluster.wait_for_leader()
        work.use(targets(cluster))
        work.run(int(100 * scale))
        report(f"the leader {leader} removed: {check_all(cluster, work)}")
        work.close()


class Writers:
    """Threads that put numbered keys and record the acknowledged ones for the duration of a `with` block."""

    def __init__(self, cluster: Cluster, count: int = 4) -> None:
        self._targets = targets(cluster)
        self.acknowledged: dict[bytes, bytes] = {}
        #: The number of failed calls by error message.
        self.failures: Counter[str] = Counter()
        self.moments: list[float] = []
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._write, args=(number,), daemon=True) for number in range(count)]

    def __enter__(self) -> Writers:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _write(self, writer: int) -> None:
        clients = [Client(target) for target in self._targets]
        turn = number = 0
        while not self._stop.is_set():
            key = b"writer/%d/%d" % (writer, number)
            number += 1
            try:
                clients[turn % len(clients)].call("Put", pb.PutRequest(key=key, value=key), 2.0)
            except grpc.RpcError as error:
                turn += 1
                self.failures[str(error.details()).partition(";")[0]] += 1  # type: ignore[attr-defined]
            else:
                self.acknowledged[key] = key
                self.moments.append(time.monotonic())
        for client in clients:
            client.close()

    def wait_for(self, more: int) -> None:
        """Wait until `more` further writes have been acknowledged."""
        wanted = len(self.acknowledged) + more
        eventually(lambda: len(self.acknowledged) >= wanted, "writes are acknowledged")

    def longest_gap(self) -> float:
        """Return the longest time between two acknowledged writes, in seconds."""
        moments = sorted(self.moments)
        return max((later - earlier for earlier, later in itertools.pairwise(moments)), default=0.0)

    def check(self, cluster: Cluster) -> None:
        """Assert that every member has every acknowledged write."""
        for target in targets(cluster):
            client = Client(target)
            found = {kv.key for kv in client.Range(key=b"writer/", range_end=b"writer0", keys_only=True).kvs}
            client.close()
            lost = set(self.acknowledged) - found
            assert not lost, f"{len(lost)} acknowledged writes are lost on {target}: {sorted(lost)[:3]}"


def _wait_for_another(cluster: Cluster, leader: str) -> None:
    """Wait until the other members agree on a new leader."""
    others = {name for name in cluster.members if name != leader}
    eventually(lambda: cluster.leader(others) not in (None, leader), "another leader")


def leader_killed(directory: Path, scale: float, report: Reporter) -> None:
    """Kill the leader under load, and check that a new one is elected and no acknowledged write is lost."""
    with Cluster(directory) as cluster:
        cluster.start_new({"m1": "dualmode", "m2": "dualmode", "m3": "dualmode"})
        for _ in range(max(1, int(3 * scale))):
            leader = cluster.wait_for_leader()
            with Writers(cluster) as writers:
                eventually(lambda writers=writers: len(writers.acknowledged) > 100, "some writes")
                killed_at = time.monotonic()
                cluster.kill(leader)
                others = {name for name in cluster.members if name != leader}
                eventually(
                    lambda others=others, leader=leader: cluster.leader(others) not in (None, leader), "a leader"
                )
                took = time.monotonic() - killed_at
                before = len(writers.acknowledged)
                eventually(
                    lambda writers=writers, before=before: len(writers.acknowledged) > before + 50, "writes resume"
                )
            cluster.restart(leader)
            cluster.wait_until_equal()
            writers.check(cluster)
            report(
                f"killed {leader}: new leader seen after {took:.2f} s, no acknowledged write for "
                f"{writers.longest_gap():.2f} s, {len(writers.acknowledged)} acknowledged writes intact"
            )


def paused_and_cut_off(directory: Path, scale: float, report: Reporter) -> None:
    """Suspend and then partition the leader, and check that the others continue and that it catches up afterwards."""
    with Cluster(directory) as cluster:
        cluster.start_new({"m1": "dualmode", "m2": "dualmode", "m3": "dualmode"})
        for how in (cluster.paused, cluster.partitioned):
            leader = cluster.wait_for_leader()
            with Writers(cluster) as writers:
                writers.wait_for(50)
                with how(leader):
                    _wait_for_another(cluster, leader)
                    writers.wait_for(50)
            cluster.wait_for_leader()
            cluster.wait_until_equal()
            writers.check(cluster)
            report(
                f"{how.__name__}: {len(writers.acknowledged)} acknowledged writes intact, longest gap "
                f"{writers.longest_gap():.2f} s"
            )


def mixed(directory: Path, scale: float, report: Reporter, theirs: str = "etcd") -> None:
    """Run one dualmode member with two etcd members, then two with one.

    dualmode acts as learner, voter and leader. Members restart and catch up from the log and from snapshots, in both
    directions.
    """
    with Cluster(directory) as cluster:
        cluster.start_new({"e1": theirs, "e2": theirs}, SNAPSHOTS_OFTEN)
        work = Workload(2, targets(cluster))
        work.run(int(200 * scale))
        _restart_all(cluster, ("e1", "e2"))  # their in-memory logs now start at a snapshot
        cluster.add("d1", "dualmode", learner=True, flags=DUALMODE_SNAPSHOTS_OFTEN)
        cluster.promote("d1")
        report(f"a dualmode member joined from a snapshot: {check_all(cluster, work)}")
        _with_users(cluster)
        for name in ("d1", "e1"):
            _stop_and_catch_up(cluster, work, name, scale, report)
        cluster.move_leader("d1")
        work.use(targets(cluster))
        work.run(int(300 * scale))
        report(f"dualmode leads: {check_all(cluster, work)}")
        _stop_and_catch_up(cluster, work, "e2", scale, report)
        cluster.add("d2", "dualmode", flags=DUALMODE_SNAPSHOTS_OFTEN)
        cluster.remove("e1")
        cluster.wait_for_leader()
        work.use(targets(cluster))
        work.run(int(300 * scale))
        report(f"two dualmode members and one etcd: {check_all(cluster, work)}")
        cluster.move_leader("e2")
        for name in ("d1", "d2"):
            _stop_and_catch_up(cluster, work, name, scale, report)
        report(f"{work.done} operations, {work.failed} with an unknown outcome")
        work.close()


def _restart_all(cluster: Cluster, names: tuple[str, ...]) -> None:
    for name in names:
        cluster.stop(name)
        cluster.restart(name)
        cluster.wait_for_leader()


def _stop_and_catch_up(cluster: Cluster, work: Workload, name: str, scale: float, report: Reporter) -> None:
    """Stop a member, write more entries than the log retains, and let the member catch up."""
    cluster.stop(name)
    cluster.wait_for_leader()
    work.use(targets(cluster))
    work.run(int(200 * scale))
    cluster.restart(name)
    cluster.wait_for_leader()
    work.use(targets(cluster))
    work.run(int(50 * scale))
    report(f"{name} caught up after a restart: {check_all(cluster, work)}")


def _with_users(cluster: Cluster) -> None:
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


def rolling(directory: Path, scale: float, report: Reporter, theirs: str = "etcd") -> None:
    """Replace all etcd members with dualmode members one at a time, and back, with writes between the steps."""
    with Cluster(directory) as cluster:
        cluster.start_new({f"e{number}": theirs for number in range(3)}, SNAPSHOTS_OFTEN)
        work = Workload(3, targets(cluster))
        work.run(int(200 * scale))
        for old, new, program in (("e", "d", "dualmode"), ("d", "f", theirs)):
            for number in range(3):
                flags = (
                    (*DUALMODE_SNAPSHOTS_OFTEN, f"--highest-cluster-version={VERSIONS.get(theirs, '3.5')}")
                    if program == "dualmode"
                    else SNAPSHOTS_OFTEN
                )
                cluster.add(f"{new}{number}", program, flags=flags)
                work.use(targets(cluster))
                work.run(int(100 * scale))
                cluster.remove(f"{old}{number}")
                cluster.wait_for_leader()
                work.use(targets(cluster))
                work.run(int(100 * scale))
            report(f"all replaced by {program}: {check_all(cluster, work)}")
        report(f"{work.done} operations, {work.failed} with an unknown outcome")
        work.close()


def upgrade(directory: Path, scale: float, report: Reporter, before: str = "dualmode") -> None:
    """Restart each member with another release on the same data, and back, while clients write continuously."""
    with Cluster(directory) as cluster:
        cluster.start_new({f"m{number}": before for number in range(3)})
        with Writers(cluster) as writers:
            for program in ("dualmode", before):
                for name, member in cluster.members.items():
                    writers.wait_for(int(200 * scale))
                    cluster.stop(name)
                    member.program = program
                    cluster.restart(name)
                    cluster.wait_for_leader()
                report(f"all run {program}: no acknowledged write for {writers.longest_gap():.2f} s at most")
            writers.wait_for(int(200 * scale))
        cluster.wait_until_equal()
        writers.check(cluster)
        report(f"{len(writers.acknowledged)} acknowledged writes intact; failed calls: {dict(writers.failures)}")


def leases_across_members(directory: Path, scale: float, report: Reporter, theirs: str = "etcd") -> None:
    """Grant, renew, query and revoke leases through every member, with etcd and then dualmode as the leader."""
    with Cluster(directory) as cluster:
        cluster.start_new({"d1": "dualmode", "d2": "dualmode", "e1": theirs})
        for leader in ("e1", "d1"):
            cluster.move_leader(leader)
            for name, member in cluster.members.items():
                client = Client(member.target)
                lease = client.LeaseGrant(TTL=60)
                client.Put(key=f"leased-{name}".encode(), value=b"v", lease=lease.ID)
                for other in cluster.members.values():
                    _ask_about(other.target, lease.ID, f"leased-{name}".encode())
                client.LeaseRevoke(ID=lease.ID)
                assert not client.Range(key=f"leased-{name}".encode()).kvs
                client.close()
            report(f"with {leader} leading: {cluster.wait_until_equal()}")


def _ask_about(target: str, lease_id: int, key: bytes) -> None:
    client = Client(target)
    answer = client.LeaseTimeToLive(ID=lease_id, keys=True)
    assert 50 <= answer.TTL <= 60, answer
    assert list(answer.keys) == [key]
    renewed = keep_alive(client, lease_id)
    assert renewed.TTL == 60, renewed
    client.close()


def keep_alive(client: Client, lease_id: int) -> Any:
    """Renew a lease once and return the response."""
    call = stream_call(
        client.channel, "/etcdserverpb.Lease/LeaseKeepAlive", "LeaseKeepAliveRequest", "LeaseKeepAliveResponse"
    )
    answers = call(iter([pb.LeaseKeepAliveRequest(ID=lease_id)]), timeout=10)
    return next(answers)


def tokens(directory: Path, scale: float, report: Reporter, theirs: str = "etcd") -> None:
    """Check that every member accepts the tokens of every other, with etcd and then dualmode as the leader."""
    with Cluster(directory) as cluster:
        cluster.start_new({"d1": "dualmode", "d2": "dualmode", "e1": theirs})
        for arguments in (("user", "add", "root:pw"), ("user", "grant-role", "root", "root"), ("auth", "enable")):
            cluster.ctl(*arguments)
        cluster.user = "root:pw"
        for leader in ("e1", "d1"):
            cluster.move_leader(leader)
            for member in cluster.members.values():
                client = Client(member.target)
                token = client.Authenticate(name="root", password="pw").token
                client.close()
                for other in cluster.members.values():
                    _read_with(other.target, token)
            report(f"with {leader} leading: every member accepts the tokens of all others")


def _read_with(target: str, token: str) -> None:
    client = Client(target)
    call = client.channel.unary_unary(
        "/etcdserverpb.KV/Range",
        request_serializer=pb.RangeRequest.SerializeToString,
        response_deserializer=pb.RangeResponse.FromString,
    )
    # A member issues the token when it applies the entry, and the others may apply it a moment later.
    eventually(lambda: _is_known(call, token), f"the token {token} is valid at {target}", 5)
    client.close()


def _is_known(call: Any, token: str) -> bool:
    try:
        call(pb.RangeRequest(key=b"k"), metadata=(("token", token),), timeout=5)
    except grpc.RpcError as error:
        if "invalid auth token" in str(error):
            return False
        raise
    return True


def large_deletion(directory: Path, scale: float, report: Reporter, theirs: str = "etcd") -> None:
    """Delete many keys on a dualmode leader with two etcd followers, and check that it stays the leader."""
    with Cluster(directory) as cluster:
        cluster.start_new({"d1": "dualmode", "e1": theirs, "e2": theirs})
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


def lost_member(directory: Path, scale: float, report: Reporter, theirs: str = "etcd") -> None:
    """Check that a member with an emptied disk refuses to start, and that --replace-lost-member replaces it."""
    with Cluster(directory) as cluster:
        cluster.start_new({"d1": "dualmode", "d2": "dualmode", "e1": theirs})
        work = Workload(4, targets(cluster))
        work.run(int(100 * scale))
        cluster.kill("d2")
        lost = cluster.members["d2"]
        shutil.rmtree(lost.directory)
        initial = ",".join(f"{one.name}={one.peer_url}" for one in cluster.members.values())
        cluster.launch(lost, initial)
        eventually(lambda: f"etcdctl member remove {lost.id:x}" in lost.running.log_tail(), "the log names the remedy")
        cluster.kill("d2")
        lost.flags = ("--replace-lost-member",)
        cluster.launch(lost, initial)
        lost.running.wait_ready()
        former = lost.id
        eventually(
            lambda: not any(one["isLearner"] for one in cluster.list(without="d2")), "the new member is promoted"
        )
        cluster.learn_ids()
        assert lost.id != former
        work.use(targets(cluster))
        work.run(int(100 * scale))
        report(f"{former:x} is replaced by {lost.id:x}: {check_all(cluster, work)}")
        work.close()


def autopilot(directory: Path, scale: float, report: Reporter) -> None:
    """Check that the autopilot promotes a learner and removes a dead member."""
    flags = ("--autopilot-promote-after=1s", "--autopilot-remove-after=2s")
    with Cluster(directory, flags) as cluster:
        cluster.start_new({"m1": "dualmode", "m2": "dualmode", "m3": "dualmode"})
        cluster.add("m4", "dualmode", learner=True)

        def voters(without: str = "") -> int:
            listed = cluster.list(without=without)
            return sum(not one["isLearner"] for one in listed)

        eventually(lambda: voters() == 4, "the learner is promoted")
        cluster.learn_ids()
        lost = next(name for name in cluster.members if name != cluster.wait_for_leader())
        cluster.kill(lost)
        eventually(lambda: voters() == 3, "the dead member is removed")
        report(f"promoted m4, removed {lost}: {cluster.wait_until_equal()}")


SCENARIOS: dict[str, Callable[..., None]] = {
    "three-members": three_members,
    "leader-killed": leader_killed,
    "paused-and-cut-off": paused_and_cut_off,
    "leases": leases_across_members,
    "autopilot": autopilot,
    "tokens": tokens,
    "large-deletion": large_deletion,
    "lost-member": lost_member,
    "mixed": mixed,
    "rolling": rolling,
    "upgrade": upgrade,
}
