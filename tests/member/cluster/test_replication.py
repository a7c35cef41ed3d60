"""Proposals, reads, membership changes and snapshots with three members in one process."""

from __future__ import annotations

from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest
import trio

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.errors import RpcError
from dualmode.member.concurrency.local_client import LocalWatch
from dualmode.member.server import MemberServer
from dualmode.member.state.cluster.conf_changes import add_change, promote_change, remove_change
from dualmode.peer.member import Member
from dualmode.raft import ConfChange, ConfChangeType, Message, MessageType
from dualmode.rpc.local_calls import AwaitableReply
from tests.harness.waiting import until
from tests.member.cluster.group import Group, outcome, running_group
from tests.member.harness import running_member, submit

pytestmark = pytest.mark.slow


def put(key: bytes, value: bytes = b"v") -> pb.PutRequest:
    return pb.PutRequest(key=key, value=value)


def start_put(member: MemberServer, key: bytes) -> AwaitableReply:
    """Propose a put without waiting for its result."""
    reply, request = AwaitableReply(), put(key)
    member.replica.pending.propose(request.SerializeToString(), request, reply)
    return reply


async def change_membership(member: MemberServer, change: ConfChange) -> None:
    reply = AwaitableReply()
    member.replica.pending.propose_change(change, reply)
    with trio.fail_after(20):
        await reply.result()


async def test_a_proposal_on_any_member_is_applied_on_all(tmp_path: Path) -> None:
    async with running_group(tmp_path) as group:
        revisions = []
        for number in range(5):
            for member in group.members.values():
                response = await submit(member, put(b"k%d" % number, group.name_of(member).encode()))
                revisions.append(pb.PutResponse.FromString(response).header.revision)
        assert revisions == list(range(2, 17))
        await group.assert_converged()


async def test_a_read_on_any_member_sees_all_acknowledged_writes(tmp_path: Path) -> None:
    async with running_group(tmp_path) as group:
        members = list(group.members.values())
        for number in range(10):
            await submit(members[number % 3], put(b"k", b"%d" % number))
            for reader in members:
                with trio.fail_after(20):
                    await reader.replica.pending.wait_until_readable()
                found = reader.store.get(b"k")
                assert found is not None
                assert mvccpb.KeyValue.FromString(found).value == b"%d" % number


async def test_concurrent_reads_on_a_follower_share_a_few_read_index_requests(tmp_path: Path) -> None:
    async with running_group(tmp_path) as group:
        follower = await group.follower()
        await follower.replica.pending.wait_until_readable()
        read_requests = 0

        def count_read_requests(message: Message) -> bool:
            nonlocal read_requests
            read_requests += message.type is MessageType.READ_INDEX
            return True

        group.should_deliver = count_read_requests
        with trio.fail_after(20):
            async with trio.open_nursery() as nursery:
                for _ in range(100):
                    nursery.start_soon(follower.replica.pending.wait_until_readable)
        assert 1 <= read_requests <= 4


async def test_a_read_index_request_is_retried_if_its_response_is_lost(tmp_path: Path) -> None:
    async with running_group(tmp_path) as group:
        follower = await group.follower()
        lost = 0

        def lose_one(message: Message) -> bool:
            nonlocal lost
            if message.type is MessageType.READ_INDEX_RESPONSE and not lost:
                lost += 1
                return False
            return True

        group.should_deliver = lose_one
        with trio.fail_after(20):
            await follower.replica.pending.wait_until_readable()
        assert lost == 1


async def test_a_partitioned_leader_serves_no_reads_and_loses_uncommitted_writes(tmp_path: Path) -> None:
    """The read stays pending during the partition. Its payload b"stale" is only a marker that it was served."""
    async with running_group(tmp_path) as group:
        former = await group.leader()
        await submit(former, put(b"before"))
        group.isolate(former)
        lost = [start_put(former, b"lost%d" % number) for number in range(3)]
        read = AwaitableReply()
        former.replica.pending.when_readable(lambda: read.reply(b"stale"), read)
        leader = await group.leader(excluding=former)
        for number in range(5):
            await submit(leader, put(b"new%d" % number))
        group.heal()
        outcomes = [await outcome(reply) for reply in lost]
        assert all(isinstance(result, RpcError) for result in outcomes), outcomes
        assert outcomes[0] == errors.LEADER_CHANGED, "the new leader has overwritten the entry"
        assert await outcome(read) == b"stale"  # served after the partition healed, from the current state
        await group.assert_converged()
        assert former.store.get(b"lost0") is None
        assert former.store.get(b"new4") is not None


async def test_the_leader_change_counter_counts_new_leaders_but_not_the_loss_of_one(tmp_path: Path) -> None:
    async with running_group(tmp_path) as group:
        former, follower = await group.leader(), await group.follower()
        leadership = follower.replica.leadership
        new_leaders: list[int] = []
        leadership.on_leader.append(new_leaders.append)
        before = follower.replica.counters.leader_changes
        group.should_deliver = lambda message: message.type is not MessageType.PRE_VOTE  # prevent an election
        group.isolate(former)
        await until(lambda: not leadership.leader)
        assert follower.replica.counters.leader_changes == before
        group.should_deliver = lambda message: True
        await until(lambda: leadership.leader)
        assert follower.replica.counters.leader_changes == before + len(new_leaders)


async def test_leader_transfers_under_write_load_lose_no_acknowledged_write(tmp_path: Path) -> None:
    """Every acknowledged write is stored, and no definitely rejected write is."""
    async with running_group(tmp_path) as group:
        acknowledged: list[bytes] = []
        refused: list[bytes] = []

        async def write(member: MemberServer, number: int) -> None:
            for step in range(40):
                key = b"%d/%d" % (number, step)
                result = await outcome(start_put(member, key))
                if isinstance(result, bytes):
                    acknowledged.append(key)
                elif result == errors.LEADER_CHANGED:
                    refused.append(key)

        async with trio.open_nursery() as nursery:
            for number, member in enumerate(group.members.values()):
                for worker in range(4):
                    nursery.start_soon(write, member, number * 4 + worker)
            for _ in range(3):
                leader = await group.leader()
                target = next(member for member in group.members.values() if member is not leader)
                target_count = len(acknowledged) + 20
                await until(lambda target_count=target_count: len(acknowledged) > target_count)
                leader.replica.transfer_leadership(target.replica.node.id)
        assert len(acknowledged) > 100
        await group.assert_converged()
        store = (await group.leader()).store
        assert all(store.get(key) is not None for key in acknowledged)
        assert all(store.get(key) is None for key in refused)


async def test_invalid_membership_changes_have_no_effect_and_block_nothing(tmp_path: Path) -> None:
    async with running_group(tmp_path) as group:
        leader, follower = await group.leader(), await group.follower()
        before = leader.state.membership.members()
        known = before[0]
        invalid_changes = [
            (add_change(1, known), errors.MEMBER_EXISTS),
            (add_change(2, Member(77, known.peer_urls)), errors.PEER_URL_EXISTS),
            (remove_change(3, 77), errors.MEMBER_NOT_FOUND),
            (promote_change(4, known.id), errors.MEMBER_NOT_LEARNER),
            (promote_change(5, 77), errors.MEMBER_NOT_FOUND),
            (ConfChange(ConfChangeType.ADD_NODE, 77, b"rubbish", 6), errors.BAD_MEMBER_URLS),
            (ConfChange(ConfChangeType.ADD_NODE, 77, b'{"peerURLs":[]}', 7), errors.BAD_MEMBER_URLS),
            (ConfChange(ConfChangeType.ADD_NODE, 77, b'{"id":78,"peerURLs":[]}', 8), errors.BAD_MEMBER_URLS),
        ]
        change_ids = count(100)  # unique, like the IDs that members generate
        for change, error in invalid_changes:
            for member in (leader, follower):
                with pytest.raises(RpcError) as caught:
                    await change_membership(member, replace(change, id=next(change_ids)))
                assert caught.value == error
        assert leader.state.membership.members() == before
        learner = Member(77, ("http://learner:1",), is_learner=True)
        await change_membership(follower, add_change(20, learner))
        assert leader.replica.conf_state.learners == (77,)
        with pytest.raises(RpcError) as caught:
            await change_membership(leader, add_change(21, Member(78, ("http://other:1",), is_learner=True)))
        assert caught.value == errors.TOO_MANY_LEARNERS
        await change_membership(leader, remove_change(22, 77))
        with pytest.raises(RpcError) as caught:
            await change_membership(leader, add_change(23, learner))
        assert caught.value == errors.MEMBER_NOT_FOUND  # the ID of a removed member is never reused
        await submit(follower, put(b"a"))
        await group.assert_converged()


async def test_concurrent_membership_changes_are_serialized(tmp_path: Path) -> None:
    """No change waits for the request timeout, even on a follower that is unaware of another in flight."""
    async with running_group(tmp_path, max_learners=9) as group:
        leader, follower = await group.leader(), await group.follower()
        with trio.fail_after(5):
            async with trio.open_nursery() as nursery:
                for number in range(6):
                    learner = Member(70 + number, (f"http://learner{number}:1",), is_learner=True)
                    nursery.start_soon(
                        change_membership, (leader, follower)[number % 2], add_change(20 + number, learner)
                    )
        assert leader.replica.conf_state.learners == tuple(range(70, 76))
        await group.assert_converged()


async def test_the_last_voter_survives_a_committed_removal_and_a_restart(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        with pytest.raises(RpcError) as caught:
            await change_membership(member, remove_change(1, member.state.headers.member_id))
        assert caught.value == errors.NOT_ENOUGH_STARTED
    async with running_member(tmp_path) as member:
        await submit(member, put(b"a"))


async def test_a_refused_membership_change_is_not_applied_after_a_restart(tmp_path: Path) -> None:
    async with running_group(tmp_path) as group:
        leader = await group.leader()
        with pytest.raises(RpcError):
            await change_membership(leader, add_change(2, Member(77, leader.state.membership.members()[0].peer_urls)))
        await change_membership(leader, add_change(3, Member(78, ("http://learner:1",), is_learner=True)))
        await group.assert_converged()
        for name in list(group.members):
            await group.stop(name)
            await group.start(name)
            await group.leader()
        for member in group.members.values():
            assert member.replica.conf_state.learners == (78,)
            assert 77 not in member.replica.conf_state.voters


async def write_and_compact_log(group: Group, leader: MemberServer, count: int) -> None:
    """Write `count` keys and compact the log, so that a disconnected member needs a snapshot."""
    for number in range(count):
        await submit(leader, put(b"away/%d" % number))
        await leader.compactors.log.wait_until_taken()


async def test_a_follower_installs_a_snapshot_while_serving_a_watch(tmp_path: Path) -> None:
    async with running_group(tmp_path, snapshot_count=10, snapshot_catch_up_entries=2) as group:
        leader, follower = await group.leader(), await group.follower()
        await submit(leader, put(b"here"))
        await group.assert_converged()
        create = pb.WatchCreateRequest(key=b"away/", range_end=b"away0")
        with LocalWatch(follower.watch_hub, create) as watch:
            group.isolate(follower)
            await write_and_compact_log(group, leader, 40)
            group.heal()
            seen: list[bytes] = []
            with trio.fail_after(30):
                while len(seen) < 40:
                    seen += [event.kv.key for event in (await watch.next()).events]
            assert seen == [b"away/%d" % number for number in range(40)]
            await until(lambda: group.snapshots_sent)
            await submit(follower, put(b"away/after"))
            with trio.fail_after(30):
                assert [event.kv.key for event in (await watch.next()).events] == [b"away/after"]
        await group.assert_converged()
        name = group.name_of(follower)
        await group.stop(name)
        assert len(list((tmp_path / name / "member").glob("store*"))) == 1
        restarted = await group.start(name)
        assert restarted.store.get(b"away/39") is not None
        await group.assert_converged()


@pytest.mark.parametrize("is_changed", [True, False])
async def test_a_password_change_inside_a_snapshot_invalidates_simple_tokens(tmp_path: Path, is_changed: bool) -> None:
    async with running_group(tmp_path, snapshot_count=10, snapshot_catch_up_entries=2) as group:
        leader, follower = await group.leader(), await group.follower()
        await submit(leader, pb.AuthUserAddRequest(name="app", hashedPassword="b2xk"))
        await group.assert_converged()
        tokens, accounts = follower.state.management.tokens, follower.state.management.accounts
        token = tokens.assign("app", accounts.revision, "a" * 16, follower.store.applied_index)
        group.isolate(follower)
        if is_changed:
            await submit(leader, pb.AuthUserChangePasswordRequest(name="app", hashedPassword="bmV3"))
        await write_and_compact_log(group, leader, 40)
        group.heal()
        await group.assert_converged()
        assert group.snapshots_sent
        assert (tokens.caller_of(token, accounts.revision) is None) == is_changed


async def test_a_member_that_restarts_far_behind_gets_a_snapshot(tmp_path: Path) -> None:
    async with running_group(tmp_path, snapshot_count=10, snapshot_catch_up_entries=2) as group:
        name = group.name_of(await group.follower())
        await group.stop(name)
        await write_and_compact_log(group, await group.leader(), 40)
        await group.start(name)
        await group.assert_converged()
        assert group.snapshots_sent
        await submit(group.members[name], put(b"after"))
        await group.assert_converged()


async def test_a_returning_member_needs_only_one_snapshot_under_write_load(tmp_path: Path) -> None:
    """Even with minimal log retention, entries are kept for members that are catching up or following."""
    async with running_group(tmp_path, snapshot_count=2, snapshot_catch_up_entries=1) as group:
        name = group.name_of(await group.follower())
        await group.stop(name)
        leader = await group.leader()
        await write_and_compact_log(group, leader, 20)
        written = 0

        async def write() -> None:
            nonlocal written
            while True:
                await submit(leader, put(b"k"))
                written += 1

        async with trio.open_nursery() as writers:
            for _ in range(4):
                writers.start_soon(write)
            restarted = await group.start(name)
            await until(lambda: restarted.store.get(b"k") is not None)
            target_count = written + 200
            await until(lambda: written > target_count)
            writers.cancel_scope.cancel()
        await group.assert_converged()
        assert group.snapshots_sent == 1


async def test_a_probe_that_precedes_the_acknowledgement_causes_no_second_snapshot(tmp_path: Path) -> None:
    """The log is compacted between Raft's request for a snapshot and the moment that the snapshot shows."""
    async with running_group(tmp_path, snapshot_count=2, snapshot_catch_up_entries=1) as group:
        follower = await group.follower()
        name, follower_id = group.name_of(follower), follower.replica.node.id
        await group.stop(name)
        leader = await group.leader()
        await write_and_compact_log(group, leader, 10)
        lost: list[Message] = []

        def should_deliver(message: Message) -> bool:
            is_acknowledgement = message.type is MessageType.APPEND_RESPONSE and not message.reject
            if is_acknowledgement and message.sender == follower_id and not lost:
                lost.append(message)
                return False
            return True

        group.should_deliver = should_deliver
        async with leader.snapshots.files._lock:  # As while another snapshot is being written.
            await group.start(name)
            await until(lambda: leader.log.wanted_snapshots.messages)
            await write_and_compact_log(group, leader, 10)
        await until(lambda: lost)
        await submit(leader, put(b"after"))
        await group.assert_converged()
        assert group.snapshots_sent == 1


async def test_writes_abandoned_without_a_leader_are_not_applied_later(tmp_path: Path) -> None:
    async with running_group(tmp_path) as group:
        leader, follower = await group.leader(), await group.follower()
        group.should_deliver = lambda message: message.type is not MessageType.PRE_VOTE  # prevent an election
        group.isolate(leader)  # it is still the known leader, so proposals are sent to it and returned
        keys = [b"given up %d" % number for number in range(20)]
        abandoned = [start_put(follower, key) for key in keys[:10]]
        await until(lambda: not follower.replica.has_leader)
        abandoned += [start_put(follower, key) for key in keys[10:]]
        awaited = start_put(follower, b"awaited")
        for reply in abandoned:
            with trio.move_on_after(0):
                await reply.result()
        group.should_deliver = lambda message: True
        assert isinstance(await outcome(awaited), bytes)
        assert [await outcome(reply) for reply in abandoned] == [errors.REQUEST_CANCELED] * 20
        group.heal()
        await group.assert_converged()
        assert all(follower.store.get(key) is None for key in keys)


async def test_writes_time_out_without_a_quorum(tmp_path: Path) -> None:
    async with running_group(tmp_path) as group:
        leader = await group.leader()
        for name in list(group.members):
            if group.members[name] is not leader:
                await group.stop(name)
        reply, read = start_put(leader, b"a"), AwaitableReply()
        leader.replica.pending.when_readable(lambda: read.reply(b""), read)
        for result in (await outcome(reply), await outcome(read)):
            assert result in (errors.TIMEOUT, errors.TIMEOUT_CONNECTION_LOST, errors.TIMEOUT_LEADER_FAIL)


async def test_an_empty_entry_follows_a_snapshot_in_an_idle_cluster(tmp_path: Path) -> None:
    """An etcd 3.7 that joins by snapshot can hang until the next entry."""
    async with running_group(tmp_path, snapshot_count=10, snapshot_catch_up_entries=2) as group:
        leader, name = await group.leader(), group.name_of(await group.follower())
        await group.stop(name)
        await write_and_compact_log(group, leader, 20)
        index, revision = leader.store.applied_index, leader.store.revision
        restarted = await group.start(name)
        await until(lambda: restarted.store.applied_index > index)
        assert group.snapshots_sent
        assert [entry.data for entry in leader.opened.raft_storage.entries(index + 1, index + 2)] == [b""]
        assert restarted.store.revision == revision
