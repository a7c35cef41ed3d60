"""The Cluster service responds as etcd's does, and reports errors in the same order."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio
from structlog.testing import capture_logs

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.server import MemberServer
from dualmode.peer.member import Member
from dualmode.raft.types import EntryType, MessageType
from tests.harness.waiting import until
from tests.member.cluster.group import running_group
from tests.member.harness import running_member
from tests.rpc.calling import call_unary


async def expect_error(member: MemberServer, name: str, **fields: Any) -> RpcError:
    method: Any = next(method for method in member.methods() if method.name == name)
    with pytest.raises(RpcError) as caught:
        await call_unary(method.handler, method.request(**fields).SerializeToString())
    return caught.value


async def test_member_not_found_takes_precedence_over_invalid_urls(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        own_id = member.state.headers.member_id
        assert await expect_error(member, "MemberUpdate", ID=1, peerURLs=["nonsense"]) == errors.MEMBER_NOT_FOUND
        assert await expect_error(member, "MemberUpdate", ID=own_id, peerURLs=["nonsense"]) == errors.BAD_MEMBER_URLS
        assert await expect_error(member, "MemberAdd", peerURLs=["nonsense"]) == errors.BAD_MEMBER_URLS


async def test_removing_the_last_voter_is_not_proposed_even_without_strict_checks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The entry would crash an etcd learner."""
    async with running_member(tmp_path) as member:
        monkeypatch.setattr(member.services.cluster, "_is_strict", False)
        log = member.replica.node.core.log
        first_index = log.last_index() + 1
        assert (
            await expect_error(member, "MemberRemove", ID=member.state.headers.member_id) == errors.NOT_ENOUGH_STARTED
        )
        assert all(entry.type == EntryType.NORMAL for entry in log.scan(first_index, log.last_index() + 1))


@pytest.mark.slow
async def test_a_response_lists_the_members_as_its_own_change_left_them(tmp_path: Path) -> None:
    """A member that lags applies the update and the later removal in one batch, before it responds."""
    async with running_group(tmp_path) as group, trio.open_nursery() as nursery:
        leader, follower = await group.leader(), await group.follower()
        membership, learner = leader.state.membership, Member(77, ("http://old:2380",), is_learner=True)
        await leader.services.cluster.add_member(learner)
        await group.assert_converged()
        follower_id = follower.replica.node.id
        group.should_deliver = lambda message: message.to != follower_id or message.type is not MessageType.APPEND
        request = pb.MemberUpdateRequest(ID=77, peerURLs=["http://new:2380"]).SerializeToString()

        async def remove_once_updated() -> None:
            await until(lambda: membership.get(77) != learner)
            await leader.services.cluster.remove_member(77)
            group.should_deliver = lambda message: True

        nursery.start_soon(remove_once_updated)
        response = pb.MemberUpdateResponse.FromString(
            await call_unary(follower.services.cluster.member_update, request)
        )
        assert [list(one.peerURLs) for one in response.members if one.ID == 77] == [["http://new:2380"]]


async def test_rejected_promotions_are_counted_by_reason(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        own_id = member.state.headers.member_id
        for member_id in (own_id, own_id, 1):
            await expect_error(member, "MemberPromote", ID=member_id)
        assert member.services.cluster.promotions == 0
        assert member.services.cluster.promotions_refused == {
            (errors.MEMBER_NOT_LEARNER.message,): 2,
            (errors.MEMBER_NOT_FOUND.message,): 1,
        }


async def test_disconnected_members_that_block_a_change_are_logged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Clients only receive "unhealthy cluster", so the details must be in the log."""
    async with running_member(tmp_path) as member:
        own_id = member.state.headers.member_id
        voters = [Member(own_id, ("http://127.0.0.1:1",), "m1"), Member(7, ("http://127.0.0.1:2",), "m2")]
        monkeypatch.setattr(member.state.membership, "members", lambda: voters)
        with capture_logs() as lines:
            assert await expect_error(member, "MemberRemove", ID=own_id) == errors.UNHEALTHY
    assert lines[0]["not_connected"] == ["m2 (http://127.0.0.1:2)"]
