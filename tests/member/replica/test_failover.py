"""What happens to requests in flight at a follower when the leader is replaced."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
import trio.testing

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.member.server import MemberServer
from dualmode.member.state import requests
from dualmode.raft import Message, MessageType
from dualmode.rpc.local_calls import AwaitableReply
from tests.edge.peers import until
from tests.member.cluster.group import ask, outcome, running

PUT = pb.PutRequest(key=b"a")


def propose(member: MemberServer) -> AwaitableReply:
    reply = AwaitableReply()
    member.replica.pending.propose(requests.PUT, PUT.SerializeToString(), PUT, reply)
    return reply


async def test_a_lost_write_fails_and_a_read_succeeds_once_there_is_a_new_leader(tmp_path: Path) -> None:
    async with running(tmp_path) as group:
        leader, follower = await group.leader(), await group.follower()
        await ask(follower, requests.PUT, PUT)
        leader_id, lost = leader.replica.node.id, list[MessageType]()

        def passes(message: Message) -> bool:
            if message.to == leader_id:
                lost.append(message.type)
            return leader_id not in (message.to, message.sender)

        group.passes = passes
        write, read = propose(follower), AwaitableReply()
        follower.replica.pending.when_readable(lambda: read.reply(b"read"), read)
        with trio.fail_after(20):
            await until(lambda: {MessageType.PROPOSAL, MessageType.READ_INDEX} <= set(lost))
        for member in group.members.values():
            member.replica.peer_messages.report_down(leader_id)
        assert await outcome(read) == b"read"
        assert write.is_over
        assert await outcome(write) == errors.TIMEOUT_LEADER_FAIL
        assert pb.PutResponse.FromString(await ask(follower, requests.PUT, PUT)).header.revision == 3


@pytest.mark.slow
async def test_a_write_that_was_forwarded_during_a_transfer_succeeds(tmp_path: Path) -> None:
    async with running(tmp_path, election_seconds=2.0) as group:
        leader, follower = await group.leader(), await group.follower()
        await ask(follower, requests.PUT, PUT)
        delayed: list[Message] = []

        def passes(message: Message) -> bool:
            if message.type is MessageType.PROPOSAL and not delayed:
                delayed.append(message)
                return False
            return True

        group.passes = passes
        write, term = propose(follower), leader.replica.node.term
        with trio.fail_after(20):
            await until(lambda: bool(delayed))
            leader.replica.transfer_leadership(follower.replica.node.id)
            await until(lambda: follower.store.applied_term > term)
        leader.replica.peer_messages.receive(delayed[0])
        assert isinstance(await outcome(write), bytes)
