"""The members of a mixed cluster keep the same state, whichever of them receives a request.

These tests use etcd 3.5.1, which lacks the checks of later patch releases. The command in `mixed.py` accepts
other releases and can run for hours.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from dualmode.api import authpb
from dualmode.api import etcdserverpb as pb
from tests.campaigns.differential.member_state import buckets, key_state, metadata_of
from tests.campaigns.differential.mixed import FLAGS, members_of
from tests.campaigns.differential.mixed_run import MixedRun
from tests.campaigns.differential.reset import call_method
from tests.harness.cluster import Cluster
from tests.harness.failure_logs import pytest_runtest_makereport  # noqa: F401
from tests.harness.grpc_client import Client, path_of
from tests.harness.waiting import eventually

pytestmark = pytest.mark.interop

OPERATIONS = 300


@pytest.mark.parametrize("seed", [1, 2])
def test_random_requests_leave_all_members_in_the_same_state(tmp_path: Path, seed: int) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_new(members_of("etcd", etcds=1, dualmodes=2), FLAGS)
        report = MixedRun(cluster, seed).run_random(lambda report: len(report.history) >= OPERATIONS)
    assert not report.difference, (
        f"{report.difference}\nto reproduce: python -m tests.campaigns.differential.mixed --seed {seed}"
    )


def in_txn(*operations: Any) -> Any:
    return pb.TxnRequest(success=operations)


def put(key: bytes) -> Any:
    return pb.RequestOp(request_put=pb.PutRequest(key=key))


def nested_put(key: bytes) -> Any:
    return in_txn(pb.RequestOp(request_txn=in_txn(put(key))))


class MixedCluster:
    """A cluster of two etcd members, e1 and e2, and one dualmode member, d1."""

    def __init__(self, cluster: Cluster) -> None:
        self.clients = {name: Client(member.target) for name, member in cluster.members.items()}
        self.root_token = ""

    def txn(self, member: str, request: Any, token: str = "") -> str:
        """Run a transaction and return its error message, or an empty string on success."""
        call = self.clients[member].channel.unary_unary(
            path_of("Txn"), request_serializer=pb.TxnRequest.SerializeToString
        )
        try:
            call(request, timeout=20, metadata=metadata_of(token))
        except grpc.RpcError as error:
            return str(error.details())
        return ""

    def members_with_key(self, key: bytes) -> set[str]:
        """Return the members that have a key, once all have converged on the same revision and state."""
        eventually(
            lambda: len({key_state(one, self.root_token) for one in self.clients.values()}) == 1, "equal members"
        )
        read = pb.RangeRequest(key=key, serializable=True)
        found = set()
        for name, client in self.clients.items():
            call = client.channel.unary_unary(
                path_of("Range"),
                request_serializer=pb.RangeRequest.SerializeToString,
                response_deserializer=pb.RangeResponse.FromString,
            )
            if call(read, timeout=20, metadata=metadata_of(self.root_token)).kvs:
                found.add(name)
        return found

    def close(self) -> None:
        for client in self.clients.values():
            client.close()


@pytest.fixture(scope="module")
def mixed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MixedCluster]:
    with Cluster(tmp_path_factory.mktemp("mixed")) as cluster:
        cluster.start_new(members_of("etcd", etcds=2, dualmodes=1), FLAGS)
        mixed = MixedCluster(cluster)
        yield mixed
        mixed.close()


NO_MEMBERS: set[str] = set()
ALL_MEMBERS = {"e1", "e2", "d1"}


@pytest.mark.parametrize(("revision", "message"), [(10_000, "future revision"), (-5, "compacted")])
def test_a_transaction_that_reads_an_unavailable_revision_writes_nothing(
    mixed: MixedCluster, revision: int, message: str
) -> None:
    """In a cluster of etcd and dualmode, member d1 (dualmode) returns the error, and no member applies the put."""
    read = pb.RequestOp(request_range=pb.RangeRequest(key=b"odd", revision=revision))
    assert message in mixed.txn("d1", in_txn(put(b"odd"), read))
    assert mixed.members_with_key(b"odd") == NO_MEMBERS


def test_members_agree_on_a_nested_put_during_a_nospace_alarm(mixed: MixedCluster) -> None:
    """d1 is a dualmode member and e1 is etcd 3.5.1. Alarm action 1 activates, and 2 deactivates."""
    client = mixed.clients["d1"]
    call_method(client, "Alarm", action=1, memberID=7, alarm=1)
    try:
        assert "space" in mixed.txn("d1", nested_put(b"full"))
        assert mixed.members_with_key(b"full") == NO_MEMBERS
        assert not mixed.txn("e1", nested_put(b"full"))  # this etcd release applies it
        assert mixed.members_with_key(b"full") == ALL_MEMBERS
    finally:
        call_method(client, "Alarm", action=2, memberID=7, alarm=1)


@pytest.mark.parametrize("kinds", [(1, 2), (2, 1)])
def test_members_agree_after_one_of_two_alarm_types_is_disarmed(mixed: MixedCluster, kinds: tuple[int, int]) -> None:
    """etcd 3.5.1 (member e1) then accepts all writes again, although the other alarm is still raised."""
    client = mixed.clients["d1"]
    # Alarm 1 is NOSPACE and 2 is CORRUPT. Action 1 activates, and 2 deactivates.
    for kind in kinds:
        call_method(client, "Alarm", action=1, memberID=7, alarm=kind)
    key = b"alarmed%d" % kinds[0]
    assert mixed.txn("e1", in_txn(put(key)))  # returns an error message
    call_method(client, "Alarm", action=2, memberID=7, alarm=kinds[0])
    try:
        assert not mixed.txn("e1", in_txn(put(key)))
        assert mixed.members_with_key(key) == ALL_MEMBERS
    finally:
        call_method(client, "Alarm", action=2, memberID=7, alarm=kinds[1])


def test_members_agree_on_a_permission_with_an_empty_range(mixed: MixedCluster) -> None:
    """etcd 3.5.1 (e1) accepts it and dualmode (d1) refuses it, but the auth revision must match on all members."""
    call_method(mixed.clients["d1"], "RoleAdd", name="r")
    reversed_range = authpb.Permission(key=b"b", range_end=b"a")
    with pytest.raises(grpc.RpcError, match="invalid auth management"):
        call_method(mixed.clients["d1"], "RoleGrantPermission", name="r", perm=reversed_range)
    call_method(mixed.clients["e1"], "RoleGrantPermission", name="r", perm=reversed_range)
    eventually(lambda: len({str(buckets(client, "")) for client in mixed.clients.values()}) == 1, "equal roles")


def test_members_agree_on_a_nested_put_without_permission(mixed: MixedCluster) -> None:
    """d1 is a dualmode member and e1 is etcd 3.5.1. `txn` returns the error message, or "" on success."""
    client = mixed.clients["d1"]
    for name in ("root", "guest"):
        call_method(client, "UserAdd", name=name, password="pw")
    call_method(client, "UserGrantRole", user="root", role="root")
    call_method(client, "AuthEnable")
    mixed.root_token, guest = [
        call_method(client, "Authenticate", name=name, password="pw").token for name in ("root", "guest")
    ]
    try:
        assert "permission denied" in mixed.txn("d1", nested_put(b"denied"), guest)
        assert mixed.members_with_key(b"denied") == NO_MEMBERS
        assert not mixed.txn("e1", nested_put(b"denied"), guest)  # this etcd release applies it
        assert mixed.members_with_key(b"denied") == ALL_MEMBERS
        read = pb.RequestOp(request_range=pb.RangeRequest(key=b"x"))
        assert "permission denied" in mixed.txn("d1", in_txn(read, pb.RequestOp(request_txn=in_txn())), guest)
        reversed_range = pb.Compare(key=b"n", range_end=b"a", version=0)
        call_method(client, "RoleAdd", mixed.root_token, name="c-and-m")
        for key, end in ((b"c", b""), (b"m", b"zz")):
            perm = authpb.Permission(permType=authpb.Permission.READWRITE, key=key, range_end=end)
            call_method(client, "RoleGrantPermission", mixed.root_token, name="c-and-m", perm=perm)
        call_method(client, "UserGrantRole", mixed.root_token, user="guest", role="c-and-m")
        for member in ("d1", "e1"):
            guest = call_method(mixed.clients[member], "Authenticate", name="guest", password="pw").token
            assert "permission denied" in mixed.txn(
                member, pb.TxnRequest(compare=[reversed_range], success=[put(b"c")]), guest
            )
        assert mixed.members_with_key(b"c") == NO_MEMBERS
    finally:
        call_method(client, "AuthDisable", mixed.root_token)
        mixed.root_token = ""
