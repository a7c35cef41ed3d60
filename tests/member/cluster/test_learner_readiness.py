"""A learner is promoted from 90% of the leader's log on, by request and by the autopilot."""

from __future__ import annotations

from pathlib import Path

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.config.settings import AutopilotSettings
from dualmode.member.cluster.autopilot import AutopilotTask
from dualmode.member.server import MemberServer
from dualmode.member.state.cluster.conf_changes import add_change
from dualmode.peer.member import Member
from dualmode.raft import Message, MessageType
from dualmode.rpc.local_calls import AwaitableReply
from tests.harness.waiting import until
from tests.member.cluster.group import running_group
from tests.member.harness import running_member, submit

LEARNER = 77


async def promote_by_request(leader: MemberServer) -> None:
    try:
        await leader.services.cluster.promote_as_leader(LEARNER)
    except errors.RpcError as error:
        if error != errors.LEARNER_NOT_READY:
            raise


async def promote_by_autopilot(leader: MemberServer) -> None:
    settings = AutopilotSettings(promote_after_seconds=1e-9)
    leader.services.cluster.connected_since = lambda member_id: 0.0
    autopilot = AutopilotTask(settings, leader.replica, leader.services.cluster)
    for _ in range(2):  # The first evaluation starts the waiting time.
        await autopilot.evaluate()
    assert leader.services.cluster.autopilot_decisions.get(("promotion", "refused")) is None


@pytest.mark.slow
@pytest.mark.parametrize("promote", [promote_by_request, promote_by_autopilot])
async def test_a_learner_is_promoted_only_once_it_has_90_percent_of_the_leaders_log(tmp_path: Path, promote) -> None:
    async with running_member(tmp_path) as leader:
        node, added = leader.replica.node, AwaitableReply()
        learner = Member(LEARNER, ("http://learner:2380",), "learner", is_learner=True)
        leader.replica.pending.propose_change(add_change(1, learner), added)
        await added.result()
        while leader.store.applied_index < 100:
            await submit(leader, pb.PutRequest(key=b"k"))
        for match, voters in ((89, {node.id}), (90, {node.id, LEARNER})):
            response = Message(MessageType.APPEND_RESPONSE, to=node.id, sender=LEARNER, term=node.term, index=match)
            leader.replica.peer_messages.receive(response)
            await until(lambda match=match: node.status().progress[LEARNER].match == match)
            assert node.status().progress[node.id].match == 100
            await promote(leader)
            assert set(leader.replica.conf_state.voters) == voters


@pytest.mark.slow
async def test_a_leader_that_has_removed_itself_refuses_a_promotion(tmp_path: Path) -> None:
    async with running_group(tmp_path) as group:
        leader = await group.leader()
        await leader.services.cluster.add_member(Member(LEARNER, ("http://learner:2380",), is_learner=True))
        await leader.services.cluster.remove_member(leader.opened.member_id)
        with pytest.raises(errors.RpcError) as raised:
            await leader.services.cluster.promote_as_leader(LEARNER)
        assert raised.value == errors.NOT_LEADER
