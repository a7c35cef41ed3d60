"""Lease requests in an in-process cluster: finding the leader, and the cached authorization of keep-alives."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from dualmode import errors, limits
from dualmode.api import authpb
from dualmode.api import etcdserverpb as pb
from dualmode.config.settings import AuthSettings
from dualmode.errors import RpcError
from dualmode.member.lease.cluster_leader import ClusterLeader
from dualmode.member.server import MemberServer
from dualmode.member.state.kv.transaction import parse_transaction
from dualmode.peer.renewal_lane import RenewalLane
from dualmode.rpc.local_calls import AwaitableReply
from dualmode.rpc.metadata import CallMetadata
from tests.harness.waiting import until
from tests.member.cluster.group import InMemoryPeers, running_group
from tests.member.harness import running_member, submit
from tests.member.lease.fakes import FakeStream


@pytest.mark.slow
async def test_a_call_to_a_frozen_leader_is_abandoned_when_another_is_elected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The forwarded keep-alive never returns, and its timeout is 1,000 s. It must fail when the leader changes."""
    monkeypatch.setattr(limits, "PEER_CALL_SECONDS", 1000.0)
    async with running_group(tmp_path) as group:
        leader, follower, urls = await group.leader(), await group.follower(), list[str]()

        async def freeze(url: str, lane: RenewalLane) -> None:
            urls.append(url)
            group.isolate(leader)
            await trio.sleep_forever()

        client: Any = SimpleNamespace(keep_alive=freeze)
        for member in (leader, follower):  # the leader does not call itself
            with trio.fail_after(60), pytest.raises(RpcError) as caught:
                await ClusterLeader(member.replica, member.state.membership, client, 0.5).keep_alive(
                    RenewalLane(member.resources.polling, print)
                )
            assert caught.value == errors.NO_LEADER
        assert urls == [f"http://{group.name_of(leader)}:2380"]


@pytest.mark.slow
@pytest.mark.parametrize("has_etcd_peers", [False, True])
async def test_a_quorum_confirmation_of_leadership_is_reused_only_without_etcd_members(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_etcd_peers: bool
) -> None:
    """A leader checks with a quorum that it still leads before it renews leases.

    Here the result is valid for 1,000 s.
    """
    monkeypatch.setattr(InMemoryPeers, "runs_dualmode", lambda port, member_id: not has_etcd_peers)
    async with running_group(tmp_path) as group:
        member = await group.leader()
        leader = ClusterLeader(member.replica, member.state.membership, member.resources.peer_client, 1000.0)
        await leader.confirm()
        assert (leader.is_confirmed, leader.may_follow_etcd) == (not has_etcd_peers, has_etcd_peers)


@pytest.mark.slow
async def test_a_lease_applied_after_an_election_gets_the_new_leaders_ttl_extension(tmp_path: Path) -> None:
    """The former leader may still renew it, although its successor learns of the grant only after the election."""
    async with running_group(tmp_path) as group:
        former, successor = await group.leader(), await group.follower()
        await submit(successor, pb.PutRequest(key=b"a"))
        index = former.replica.node.last_index + 1
        # The followers receive the grant but do not learn that it is committed.
        group.should_deliver = lambda message: message.commit < index or message.sender != former.replica.node.id
        await submit(former, pb.LeaseGrantRequest(ID=7, TTL=60))
        group.isolate(former)
        leader = await group.leader(excluding=former)
        await until(lambda: leader.lessor.has(7) and leader.lessor.is_primary)
        late = leader.lessor.get(7)
        assert late is not None
        # `_promoted_until` is the end of the extension that leases get after an election.
        assert leader.lessor.expiry(late) == leader.lessor._promoted_until + 60


async def submit_as_root(member: MemberServer, request: Any) -> None:
    reply = AwaitableReply()
    parsed = parse_transaction(request) if isinstance(request, pb.TxnRequest) else request
    member.replica.pending.propose(request.SerializeToString(), parsed, reply, member.access.root())
    await reply.result()


async def renew_as(member: MemberServer, user: str) -> int | RpcError:
    """Renew lease 7 as `user`, and return its TTL or the error."""
    stream: Any = FakeStream(7)
    stream.metadata, stream.peer = CallMetadata(()), SimpleNamespace(common_name=user)
    try:
        await member.services.lease.keep_alive(stream)
    except RpcError as error:
        return error
    return int(stream.responses[0].TTL)


async def test_keep_alive_authorization_is_cached_until_attached_keys_or_permissions_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Renewing needs write permission on all of the lease's keys. `reads` records each lookup of those keys."""
    async with running_member(tmp_path, auth=AuthSettings(trusts_certificates=True)) as member:
        no_password = authpb.UserAddOptions(no_password=True)
        for name in ("root", "alice", "bob"):
            await submit_as_root(member, pb.AuthUserAddRequest(name=name, options=no_password))
            await submit_as_root(member, pb.AuthRoleAddRequest(name=name))
            await submit_as_root(member, pb.AuthUserGrantRoleRequest(user=name, role=name))
        permission = authpb.Permission(permType=authpb.Permission.WRITE, key=b"a")
        grant = pb.AuthRoleGrantPermissionRequest(name="alice", perm=permission)
        await submit_as_root(member, grant)
        await submit_as_root(member, pb.AuthEnableRequest())
        await submit_as_root(member, pb.LeaseGrantRequest(ID=7, TTL=600))
        await submit_as_root(member, pb.PutRequest(key=b"a", lease=7))

        reads, first_key = list[bytes](), member.store.leases.first_key

        def counted(lease_id: int, low: bytes, high: bytes | None) -> bytes | None:
            reads.append(low)
            return first_key(lease_id, low, high)

        monkeypatch.setattr(member.store.leases, "first_key", counted)
        assert [await renew_as(member, "alice") for _ in range(3)] == [600] * 3
        assert reads == [b"", b"a\0"]
        assert await renew_as(member, "bob") == errors.PERMISSION_DENIED
        await submit_as_root(member, pb.PutRequest(key=b"b", lease=7))
        assert await renew_as(member, "alice") == errors.PERMISSION_DENIED
        await submit_as_root(member, pb.DeleteRangeRequest(key=b"b"))
        assert await renew_as(member, "alice") == 600
        # A transaction of many keys is applied in steps, and attaches them by another path.
        puts = [{"request_put": {"key": b"b%d" % number, "lease": 7}} for number in range(600)]
        await submit_as_root(member, pb.TxnRequest(success=puts))
        assert await renew_as(member, "alice") == errors.PERMISSION_DENIED
        await submit_as_root(member, pb.DeleteRangeRequest(key=b"b", range_end=b"c"))
        assert await renew_as(member, "alice") == 600
        revoke = pb.AuthRoleRevokePermissionRequest(role="alice", key=b"a")
        await submit_as_root(member, revoke)
        assert await renew_as(member, "alice") == errors.PERMISSION_DENIED
