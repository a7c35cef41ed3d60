"""A store that flushes more slowly than clients write delays their writes, but not Raft."""

import threading

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.raft import Message, MessageType
from dualmode.rpc.local_calls import AwaitableReply
from dualmode.storage.engines import choice
from dualmode.storage.engines.sqlite import engine, flushing
from tests.harness.waiting import until
from tests.member.cluster.group import running_group
from tests.member.harness import submit


@pytest.mark.slow
async def test_heartbeats_continue_while_all_members_wait_for_a_flush(tmp_path, monkeypatch):
    may_flush, write, responses = threading.Event(), flushing.BlockWriter.write, []
    monkeypatch.setattr(choice, "resolve", lambda wanted: choice.SQLITE)
    monkeypatch.setattr(engine, "MEMTABLE_BYTES", 100_000)
    monkeypatch.setattr(engine, "HELD_MEMTABLE_BYTES", 100_000)
    monkeypatch.setattr(flushing.BlockWriter, "write", lambda *arguments: (may_flush.wait(60), write(*arguments)))

    async def put_all():
        for number in range(30):
            await submit(leader, pb.PutRequest(key=b"%02d" % number, value=bytes(20_000)))

    def count_and_deliver(sender, message):
        if message.type is MessageType.HEARTBEAT_RESPONSE:
            responses.append(message)
        deliver(sender, message)

    async with running_group(tmp_path) as group:
        leader, deliver = await group.leader(), group.deliver
        async with trio.open_nursery() as nursery:
            nursery.start_soon(put_all)
            try:
                await until(lambda: leader.store.revision > 10 and not leader.store.backend.can_write)
                monkeypatch.setattr(group, "deliver", count_and_deliver)
                await until(lambda: len(responses) > 20)
                assert leader.store.count(b"0", b"9") < 15
            finally:
                may_flush.set()
        await group.assert_converged()
        assert leader.store.count(b"0", b"9") == 30


@pytest.mark.full
async def test_a_follower_whose_flush_never_ends_reports_no_leader_so_that_its_clients_leave(tmp_path, monkeypatch):
    monkeypatch.setattr(choice, "resolve", lambda wanted: choice.SQLITE)
    async with running_group(tmp_path) as group:
        leader, follower = await group.leader(), await group.follower()
        with monkeypatch.context() as patch:
            hung = follower.store.backend._engine
            patch.setattr(engine.SqliteEngine, "can_write", property(lambda self: self is not hung))
            await submit(leader, pb.PutRequest(key=b"key"))
            await until(lambda: follower.replica.is_cut_off_by_disk, timeout_seconds=40)
            assert not follower.replica.has_leader
        await until(lambda: follower.replica.has_leader)
        await group.assert_converged()


@pytest.fixture
def waiting_engines(monkeypatch):
    """The list of the engines that accept no write, as if they waited for a flush."""
    waiting = []
    monkeypatch.setattr(choice, "resolve", lambda wanted: choice.SQLITE)
    monkeypatch.setattr(engine.SqliteEngine, "can_write", property(lambda self: self not in waiting))
    return waiting


@pytest.mark.slow
@pytest.mark.full
async def test_leases_are_renewed_while_all_stores_wait_and_by_the_first_member_that_can_write(
    tmp_path, waiting_engines
):
    async with running_group(tmp_path) as group:
        leader, follower = await group.leader(), await group.follower()
        await submit(leader, pb.LeaseGrantRequest(ID=1, TTL=600))
        await group.assert_converged()
        waiting_engines += [member.store.backend._engine for member in group.members.values()]
        put = pb.PutRequest(key=b"key")
        leader.replica.pending.propose(put.SerializeToString(), put, AwaitableReply())
        try:
            await until(lambda: leader.replica.is_cut_off_by_disk, timeout_seconds=40)
            assert all(member.replica.has_leader_for_keep_alives for member in group.members.values())
            assert await leader.services.lease.renew_as_leader([1]) == [600]

            waiting_engines.remove(follower.store.backend._engine)
            await until(lambda: follower.lessor.is_primary)
            assert await follower.services.lease.renew_as_leader([1]) == [600]
        finally:
            waiting_engines.clear()
        await group.assert_converged()


async def test_a_transfer_that_arrives_during_a_brief_flush_succeeds(tmp_path, waiting_engines):
    """The leader sends its request once, so `move-leader` would otherwise wait until its client gives up."""
    async with running_group(tmp_path) as group:
        leader, follower = await group.leader(), await group.follower()
        await group.assert_converged()
        waiting_engines.append(follower.store.backend._engine)
        messages, node = follower.replica.peer_messages, leader.replica.node
        messages.receive(Message(MessageType.TIMEOUT_NOW, to=follower.replica.node.id, sender=node.id, term=node.term))
        messages.take_in()
        waiting_engines.clear()
        assert follower.replica.node.term == node.term
        await until(lambda: follower.replica.is_leader, timeout_seconds=10)
