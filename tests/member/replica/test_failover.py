"""What happens to requests in flight at a follower when the leader is replaced."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
import trio.testing

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.member.client_calls import ClientCalls
from dualmode.member.server import MemberServer
from dualmode.raft import Message, MessageType
from dualmode.rpc.local_calls import AwaitableReply
from dualmode.rpc.metadata import CallMetadata
from tests.harness.waiting import until
from tests.member.cluster.group import Group, outcome, running_group
from tests.member.harness import submit

PUT = pb.PutRequest(key=b"a")


def propose(member: MemberServer) -> AwaitableReply:
    reply = AwaitableReply()
    member.replica.pending.propose(PUT.SerializeToString(), PUT, reply)
    return reply


async def response(reply: AwaitableReply) -> bytes:
    found = await outcome(reply)
    assert isinstance(found, bytes), found
    return found


@pytest.mark.slow
async def test_a_lost_write_and_a_lost_read_succeed_once_there_is_a_new_leader(tmp_path: Path) -> None:
    async with running_group(tmp_path) as group:
        leader, follower = await group.leader(), await group.follower()
        await submit(follower, PUT)
        leader_id, lost = leader.replica.node.id, list[MessageType]()

        def passes(message: Message) -> bool:
            if message.to == leader_id:
                lost.append(message.type)
            return leader_id not in (message.to, message.sender)

        group.should_deliver = passes
        write, read = propose(follower), AwaitableReply()
        follower.replica.pending.when_readable(lambda: read.reply(b"read"), read)
        with trio.fail_after(20):
            await until(lambda: {MessageType.PROPOSAL, MessageType.READ_INDEX} <= set(lost))
        for member in group.members.values():
            member.replica.peer_messages.report_down(leader_id)
        assert await outcome(read) == b"read"
        assert pb.PutResponse.FromString(await response(write)).header.revision == 3


@pytest.mark.slow
async def test_a_write_that_was_forwarded_during_a_transfer_succeeds(tmp_path: Path) -> None:
    async with running_group(tmp_path, election_seconds=2.0) as group:
        leader, follower = await group.leader(), await group.follower()
        await submit(follower, PUT)
        delayed: list[Message] = []

        def passes(message: Message) -> bool:
            if message.type is MessageType.PROPOSAL and not delayed:
                delayed.append(message)
                return False
            return True

        group.should_deliver = passes
        write, term = propose(follower), leader.replica.node.term
        with trio.fail_after(20):
            await until(lambda: bool(delayed))
            leader.replica.transfer_leadership(follower.replica.node.id)
            await until(lambda: follower.store.applied_term > term)
        leader.replica.peer_messages.receive(delayed[0])
        assert pb.PutResponse.FromString(await response(write)).header.revision == 3
        await submit(leader, PUT)
        assert leader.store.revision == 4


@pytest.mark.slow
@pytest.mark.parametrize(
    "leader_changes", [["failure"], ["transfer"], ["restart"], ["transfer", "failure"], ["restart"] * 2]
)
async def test_a_forwarded_write_delayed_across_leader_changes_is_applied_exactly_once(
    tmp_path: Path, leader_changes: list[str]
) -> None:
    """The first copy of the proposal is delivered only after the write has succeeded and been overwritten."""
    async with running_group(tmp_path) as group:
        follower, delayed = await group.follower(), list[Message]()
        await submit(follower, PUT)

        def passes(message: Message) -> bool:
            if message.type is MessageType.PROPOSAL and not delayed:
                delayed.append(message)
                return False
            return True

        group.should_deliver = passes
        write = propose(follower)
        await until(lambda: delayed)
        for leader_change in leader_changes:
            await move_leadership(group, leader_change, follower)
        await response(write)
        await submit(follower, pb.PutRequest(key=b"a", value=b"new"))
        recipient = group.by_id(delayed[0].to)
        assert recipient is not None
        await submit(recipient, pb.PutRequest(key=b"before"))
        recipient.replica.peer_messages.receive(delayed[0])
        await submit(recipient, pb.PutRequest(key=b"after"))
        assert recipient.store.revision == 6
        assert b"new" in (recipient.store.get(b"a") or b"")


async def move_leadership(group: Group, leader_change: str, follower: MemberServer) -> None:
    """Replace the leader, by the member that is not `follower` unless the leader fails."""
    leader = await group.leader()
    if leader_change == "failure":
        group.isolate(leader)
    else:
        successor = next(one for one in group.members.values() if one not in (leader, follower))
        leader.replica.transfer_leadership(successor.replica.node.id)
    await group.leader(excluding=leader)
    group.heal()
    if leader_change == "restart":
        name = group.name_of(leader)
        await group.stop(name)
        await group.start(name)
    await group.leader()


@pytest.mark.slow
async def test_a_forwarded_write_that_a_snapshot_includes_times_out_and_is_not_applied_twice(tmp_path: Path) -> None:
    async with running_group(tmp_path, snapshot_count=5, snapshot_catch_up_entries=1) as group:
        leader, follower = await group.leader(), await group.follower()
        await submit(follower, PUT)
        group.should_deliver = lambda message: message.to != follower.replica.node.id
        write = propose(follower)
        await until(lambda: leader.store.revision == 3)
        group.isolate(follower)
        successor = next(one for one in group.members.values() if one not in (leader, follower))
        leader.replica.transfer_leadership(successor.replica.node.id)
        successor, index = await group.leader(excluding=leader), leader.store.applied_index
        while successor.opened.raft_storage.first_index() <= index + 2:
            await submit(successor, pb.PutRequest(key=b"other"))
        revision, group.should_deliver = successor.store.revision, lambda message: True
        group.heal()
        assert await outcome(write) in (errors.TIMEOUT_LEADER_FAIL, errors.TIMEOUT)
        await submit(follower, pb.PutRequest(key=b"other"))
        assert (group.snapshots_sent > 0, follower.store.revision) == (True, revision + 1)


@pytest.mark.slow
@pytest.mark.parametrize(("has_crashed", "expected_ticks"), [(True, 10), (False, 0)])
async def test_calls_that_require_a_leader_are_admitted_for_one_election_timeout_only_after_a_crash(
    tmp_path: Path, has_crashed: bool, expected_ticks: int
) -> None:
    """The follower has no quorum. Without a crash, it has already waited when it gives up on its leader."""
    async with running_group(tmp_path) as group:
        follower = await group.follower()
        replica, leader_id = follower.replica, follower.replica.node.leader
        group.isolate(follower)
        if not has_crashed:
            await until(lambda: not replica.has_leader)

        def is_admitted() -> bool:
            try:
                ClientCalls(replica).before(CallMetadata(((b"hasleader", b"true"),)), follower.services.kv.methods()[0])
            except errors.RpcError as error:
                return error != errors.NO_LEADER
            return True

        for tick in range(30):
            replica.peer_messages.report_down(leader_id)
            replica.peer_messages.take_in()
            assert (replica.has_leader, is_admitted()) == (False, tick < expected_ticks)
            replica.peer_messages.tick()
