"""What a member does with a term that is over, or that has no leader."""

from pathlib import Path

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from tests.harness.waiting import until
from tests.member.cluster.group import running_group
from tests.member.harness import running_member, submit
from tests.rpc.calling import call_unary


async def test_a_membership_change_that_was_decided_in_an_earlier_term_is_refused(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        await submit(member, pb.PutRequest(key=b"a"))
        node, urls = member.replica.node, ["http://127.0.0.1:1"]
        with pytest.raises(RpcError, match=errors.LEADER_CHANGED.message):
            await member.services.cluster.update_member(node.id, urls, node.term - 1)
        await member.services.cluster.update_member(node.id, urls, node.term)


@pytest.mark.slow
async def test_responses_do_not_name_the_term_of_an_election_that_no_member_has_won(tmp_path: Path) -> None:
    async with running_group(tmp_path, pre_vote=False) as group:
        member = await group.follower()
        group.isolate(member)
        term = member.replica.node.term
        await until(lambda: member.replica.node.term > term + 1)
        response = await call_unary(
            member.services.kv.range, pb.RangeRequest(key=b"a", serializable=True).SerializeToString()
        )
        assert pb.RangeResponse.FromString(response).header.raft_term <= term
