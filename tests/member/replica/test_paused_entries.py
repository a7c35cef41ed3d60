"""Entries that exceed the apply budget run in steps, take effect atomically, and are repeated after a restart."""

from __future__ import annotations

import time
from itertools import pairwise
from pathlib import Path

import pytest
import trio
import trio.lowlevel

from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.concurrency.local_client import LocalWatch
from dualmode.member.server import MemberServer
from dualmode.member.state import requests
from dualmode.member.state.cluster.conf_changes import remove_change
from dualmode.member.state.kv.transaction import parse_transaction
from dualmode.raft import Message, MessageType
from dualmode.rpc.local_calls import AwaitableReply
from dualmode.storage.mvcc.budget import DEFAULT_BUDGET, ApplyBudget
from tests.harness.waiting import until
from tests.member.cluster.group import outcome, running_group
from tests.member.harness import QUICK_DISK, running_member, submit
from tests.storage.full_disk import full_disk

COUNT = 100 * (DEFAULT_BUDGET.keys // 100 + 5)
LEASE = 7


async def fill(member: MemberServer, lease: int = 0, keys: int = COUNT) -> None:
    if lease:
        await submit(member, pb.LeaseGrantRequest(ID=lease, TTL=1000))
    for start in range(0, keys, 100):
        puts = [pb.PutRequest(key=b"k%05d" % number, value=b"v", lease=lease) for number in range(start, start + 100)]
        txn = pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts])
        call = AwaitableReply()
        member.replica.pending.propose(txn.SerializeToString(), parse_transaction(txn), call)
        with trio.fail_after(20):
            await call.result()


def count(member: MemberServer) -> int:
    return member.store.count(b"k", b"l")


def propose(member: MemberServer, request: object) -> AwaitableReply:
    reply = AwaitableReply()
    member.replica.pending.propose(request.SerializeToString(), request, reply)  # type: ignore[attr-defined]
    return reply


async def test_a_large_deletion_is_atomic_and_does_not_block_reads(tmp_path: Path) -> None:
    """`fill` writes COUNT keys, enough for the deletion to run in steps over several loop iterations."""
    async with running_member(tmp_path) as member:
        await fill(member)
        before = member.store.revision
        reply = propose(member, pb.DeleteRangeRequest(key=b"k", range_end=b"l", prev_kv=True))
        later_put = propose(member, pb.PutRequest(key=b"k1", value=b"v"))
        counts: list[int] = []
        with trio.fail_after(20):
            while member.store.revision == before:
                counts.append(count(member))
                await trio.lowlevel.checkpoint()
        assert len(counts) > 2
        assert set(counts) == {COUNT}
        response = pb.DeleteRangeResponse.FromString(await reply.result())
        assert (response.deleted, len(response.prev_kvs), response.header.revision) == (COUNT, COUNT, before + 1)
        assert pb.PutResponse.FromString(await later_put.result()).header.revision == before + 2
        assert count(member) == 1


@pytest.mark.slow
@pytest.mark.parametrize("exists", [True, False])
async def test_a_large_delete_transaction_responds_like_a_small_one(tmp_path: Path, exists: bool) -> None:
    deletion = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"k", range_end=b"l", prev_kv=True))
    other = pb.RequestOp(request_range=pb.RangeRequest(key=b"k"))
    condition = pb.Compare(key=b"k00000", target=pb.Compare.VERSION, result=pb.Compare.GREATER, version=0)
    branches = {"success": [deletion], "failure": [other]} if exists else {"success": [other], "failure": [deletion]}
    if not exists:
        condition.result = pb.Compare.EQUAL
    request = pb.TxnRequest(compare=[condition], **branches)
    results = []
    for directory, keys in ((tmp_path / "many", COUNT), (tmp_path / "few", 100)):
        async with running_member(directory) as member:
            await fill(member, keys=keys)
            reply = AwaitableReply()
            member.replica.pending.propose(request.SerializeToString(), parse_transaction(request), reply)
            with trio.fail_after(20):
                txn_response = pb.TxnResponse.FromString(await reply.result())
            assert count(member) == 0
            [response] = txn_response.responses
            assert response.response_delete_range.deleted == len(response.response_delete_range.prev_kvs) == keys
            assert (
                response.response_delete_range.header.revision == txn_response.header.revision == member.store.revision
            )
            del response.response_delete_range.prev_kvs[10:]
            response.response_delete_range.ClearField("deleted")
            response.response_delete_range.header.ClearField("revision")
            results.append((txn_response.succeeded, response.SerializeToString()))
    assert results[0] == results[1]


async def keys_per_iteration(member: MemberServer, replies: list[AwaitableReply]) -> list[int]:
    """Return how many records each event-loop iteration writes until all `replies` are complete."""
    totals = [member.store.backend.count(b"R", b"S")]
    with trio.fail_after(20):
        while not all(reply.is_over for reply in replies):
            await trio.lowlevel.checkpoint()
            totals.append(member.store.backend.count(b"R", b"S"))
    return [after - before for before, after in pairwise(totals)]


async def test_a_transaction_that_deletes_many_keys_and_puts_one_stays_within_the_budget(tmp_path: Path) -> None:
    async with running_member(tmp_path, apply_budget=ApplyBudget(keys=20, turn_seconds=0)) as member:
        await fill(member, keys=200)
        deletion = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"k", range_end=b"l"))
        nested = pb.RequestOp(request_txn=pb.TxnRequest(success=[deletion]))
        txn = pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"done")), nested])
        reply = AwaitableReply()
        member.replica.pending.propose(txn.SerializeToString(), parse_transaction(txn), reply)
        written = await keys_per_iteration(member, [reply])
        assert sum(written) == 201
        assert max(written) <= 2 * 20


async def test_revocations_that_are_committed_together_share_the_budget(tmp_path: Path) -> None:
    """Each of the 10 leases has 15 keys, and so fits into a batch, but no two do."""
    async with running_member(tmp_path, apply_budget=ApplyBudget(keys=20, turn_seconds=0)) as member:
        for lease in range(1, 11):
            await submit(member, pb.LeaseGrantRequest(ID=lease, TTL=1000))
            puts = [propose(member, pb.PutRequest(key=b"k%d/%d" % (lease, key), lease=lease)) for key in range(15)]
            await puts[-1].result()
        replies = [propose(member, pb.LeaseRevokeRequest(ID=lease)) for lease in range(1, 11)]
        assert [one for one in await keys_per_iteration(member, replies) if one] == [15] * 10


async def test_applying_gets_as_much_time_as_other_work_takes(tmp_path: Path, mock_clock, monkeypatch) -> None:
    """Each iteration of the other work takes 20 ms on a clock that stands still while entries are applied."""
    monkeypatch.setattr(time, "thread_time", mock_clock.current_time)
    async with running_member(tmp_path, environment=QUICK_DISK, apply_budget=ApplyBudget(keys=2)) as member:
        await fill(member, keys=100)
        reply, iterations = propose(member, pb.DeleteRangeRequest(key=b"k", range_end=b"l")), 0
        while not reply.is_over:
            if member.replica.applying.paused:
                mock_clock.jump(0.02)
                iterations += 1
            await trio.lowlevel.checkpoint()
        assert count(member) == 0
        assert 0 < iterations < 5, "the deletion has 50 steps"


async def test_waiting_for_a_processor_does_not_lengthen_applying(tmp_path: Path, mock_clock, monkeypatch) -> None:
    monkeypatch.setattr(time, "thread_time", lambda: 0.0)
    async with running_member(tmp_path, environment=QUICK_DISK, apply_budget=ApplyBudget(keys=2)) as member:
        await fill(member, keys=100)
        reply, iterations = propose(member, pb.DeleteRangeRequest(key=b"k", range_end=b"l")), 0
        while not reply.is_over:
            if member.replica.applying.paused:
                mock_clock.jump(0.02)
                iterations += 1
            await trio.lowlevel.checkpoint()
        assert count(member) == 0
        assert iterations >= 50, "each turn takes one step"


async def test_a_step_does_less_than_a_batch(tmp_path: Path) -> None:
    async with running_member(tmp_path, apply_budget=ApplyBudget(turn_seconds=0)) as member:
        await fill(member, keys=600)
        reply = propose(member, pb.DeleteRangeRequest(key=b"k", range_end=b"l"))
        assert max(await keys_per_iteration(member, [reply])) == 128


async def test_large_values_count_toward_the_budget(tmp_path: Path) -> None:
    async with running_member(tmp_path, apply_budget=ApplyBudget(size_bytes=25_000, turn_seconds=0)) as member:
        for number in range(9):
            await submit(member, pb.PutRequest(key=b"k%d" % number, value=bytes(10_000)))
        replies = [propose(member, pb.PutRequest(key=b"k%d" % number)) for number in range(9)]
        assert max(await keys_per_iteration(member, replies)) == 3


@pytest.mark.plain  # It replaces a method of a compiled class.
@pytest.mark.parametrize("steps_before", [1, 100])
async def test_a_paused_entry_starts_again_after_the_disk_was_full(tmp_path: Path, steps_before: int) -> None:
    """The disk refuses the second step or, if that is never reached, the write that publishes the revision."""
    async with running_member(tmp_path, apply_budget=ApplyBudget(keys=20, turn_seconds=0)) as member:
        await fill(member, LEASE, keys=100)
        await member.compactors.log.wait_until_taken()  # Its flush would find the disk full before the entry does.
        applying, before = member.replica.applying, member.store.revision
        step, applying.step = applying.step, lambda: False
        reply = propose(member, pb.LeaseRevokeRequest(ID=LEASE))
        await until(lambda: applying.paused)
        for _ in range(steps_before):
            step()
        with full_disk(member.store.backend) as disk:
            applying.step = step
            await until(lambda: disk.refusals)
            assert (count(member), member.lessor.has(LEASE), reply.is_over) == (100, True, False)
        with trio.fail_after(20):
            await reply.result()
        assert (count(member), member.store.revision, member.lessor.has(LEASE)) == (0, before + 1, False)
        member.store.verify(lambda rows: None)


async def test_revoking_a_lease_deletes_many_keys_at_one_revision(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        await fill(member, LEASE)
        before = member.store.revision
        await submit(member, pb.LeaseRevokeRequest(ID=LEASE))
        assert (count(member), member.store.revision, member.store.leases.all()) == (0, before + 1, [])
        assert not member.lessor.has(LEASE)


@pytest.mark.slow
@pytest.mark.parametrize("lease", [0, LEASE])
@pytest.mark.plain  # It replaces a method of a compiled class.
async def test_an_interrupted_deletion_completes_after_a_restart(tmp_path: Path, lease: int) -> None:
    async with running_member(tmp_path) as member:
        await fill(member, lease)
        before, applying = member.store.revision, member.replica.applying
        applying.step = lambda: False  # the deletion never completes
        if lease:
            propose(member, pb.LeaseRevokeRequest(ID=lease))
        else:
            propose(member, pb.DeleteRangeRequest(key=b"k", range_end=b"l"))
        await until(lambda: applying.paused)
        assert member.store.revision == before
    async with running_member(tmp_path) as member:
        await until(lambda: member.store.revision == before + 1)
        assert count(member) == 0
        assert member.store.count(b"k", b"l", before) == COUNT
        await submit(member, pb.PutRequest(key=b"k1", value=b"v"))
        assert count(member) == 1


@pytest.mark.plain  # It replaces a method of a compiled class.
async def test_a_large_deletion_does_not_time_out_between_its_incremental_steps(tmp_path: Path) -> None:
    """A large deletion runs in steps. Here they are stalled while the request timeout passes."""
    async with running_member(tmp_path) as member:
        await fill(member)
        applying = member.replica.applying
        step, applying.step = applying.step, lambda: False
        reply = propose(member, pb.DeleteRangeRequest(key=b"k", range_end=b"l"))
        await until(lambda: applying.paused)
        for seconds in (0, 3600):  # A timeout is counted from the first tick after the request.
            member.replica.pending.expire(trio.current_time() + seconds)
        applying.step = step
        with trio.fail_after(20):
            assert pb.DeleteRangeResponse.FromString(await reply.result()).deleted == COUNT


@pytest.mark.slow
async def test_members_converge_and_watchers_receive_every_deletion(tmp_path: Path) -> None:
    async with running_group(tmp_path) as group:
        leader, follower = await group.leader(), await group.follower()
        await fill(leader)
        await group.assert_converged()
        term = leader.replica.node.term
        keys = pb.WatchCreateRequest(key=b"k", range_end=b"l", prev_kv=True)
        other = pb.WatchCreateRequest(key=b"other")
        with LocalWatch(follower.watch_hub, keys) as watch, LocalWatch(follower.watch_hub, other) as elsewhere:
            await submit(follower, pb.DeleteRangeRequest(key=b"k", range_end=b"l"))
            await submit(follower, pb.PutRequest(key=b"other", value=b"v"))
            with trio.fail_after(20):
                response = await watch.next()
                assert [one.kv.key for one in (await elsewhere.next()).events] == [b"other"]
                await submit(follower, pb.PutRequest(key=b"k1", value=b"v"))
                after = await watch.next()
        assert [one.kv.key for one in response.events] == [b"k%05d" % number for number in range(COUNT)]
        assert all(one.type == one.DELETE and one.prev_kv.value == b"v" for one in response.events)
        assert [one.kv.key for one in after.events] == [b"k1"]
        await group.assert_converged()
        assert leader.replica.node.term == term


@pytest.mark.slow
@pytest.mark.plain  # It replaces a method of a compiled class.
async def test_a_snapshot_from_the_leader_cancels_an_unfinished_large_deletion(tmp_path: Path) -> None:
    """The snapshot already includes the deletion, and the log continues after it."""
    async with running_group(tmp_path, snapshot_count=10, snapshot_catch_up_entries=1) as group:
        leader, follower = await group.leader(), await group.follower()
        await fill(leader)
        await group.assert_converged()
        applying = follower.replica.applying
        step, applying.step = applying.step, lambda: False  # the deletion never completes
        await submit(leader, pb.DeleteRangeRequest(key=b"k", range_end=b"l"))
        await until(lambda: applying.paused)
        group.isolate(follower)
        for number in range(40):
            await submit(leader, pb.PutRequest(key=b"away/%d" % number, value=b"v"))
            await leader.compactors.log.wait_until_taken()
        group.heal()
        await until(lambda: group.snapshots_sent)
        applying.step = step
        await submit(leader, pb.PutRequest(key=b"after", value=b"v"))
        await group.assert_converged()
        assert not applying.paused


@pytest.mark.slow
async def test_a_former_leader_applies_the_deletion_that_replaced_its_own_entry(tmp_path: Path) -> None:
    async with running_group(tmp_path) as group:
        former = await group.leader()
        await fill(former)
        await group.assert_converged()
        group.isolate(former)
        lost = [propose(former, pb.PutRequest(key=b"lost", value=b"v")) for _ in range(10)]
        await submit(await group.leader(excluding=former), pb.DeleteRangeRequest(key=b"k", range_end=b"l"))
        group.heal()
        outcomes = [await outcome(reply) for reply in lost]
        await group.assert_converged()
        assert (count(former), former.store.get(b"lost")) == (0, None)
        assert all(isinstance(one, RpcError) for one in outcomes)


@pytest.mark.slow
async def test_an_entry_is_not_confused_with_a_forwarded_write_that_has_its_request_id(tmp_path: Path) -> None:
    """Request IDs contain only 16 bits of the member ID and the start time, so they can collide."""
    async with running_group(tmp_path) as group:
        leader, follower = await group.leader(), await group.follower()
        await fill(leader)
        await group.assert_converged()

        def propose_deletion(member: MemberServer, key: bytes) -> AwaitableReply:
            request, reply, request_id = pb.DeleteRangeRequest(key=key, range_end=b"l"), AwaitableReply(), 1 << 48
            data = requests.encode(requests.DELETE_RANGE, request.SerializeToString(), request_id)
            member.replica.pending.propose_encoded(data, request_id, request, reply)
            return reply

        delayed: list[Message] = []
        group.should_deliver = lambda sent: sent.type is not MessageType.PROPOSAL or bool(delayed.append(sent))
        forwarded = propose_deletion(follower, b"k")
        await until(lambda: delayed)
        propose(leader, pb.PutRequest(key=b"first"))  # The deletion is then left for the next batch.
        await outcome(propose_deletion(leader, b"k00100"))
        await group.assert_converged()
        assert not forwarded.is_over
        leader.replica.peer_messages.receive(delayed[0])
        assert pb.DeleteRangeResponse.FromString(await outcome(forwarded)).deleted == 100


@pytest.mark.slow
@pytest.mark.plain  # It replaces a method of a compiled class.
async def test_the_last_member_reads_after_a_deletion_that_was_committed_with_the_removal(tmp_path: Path) -> None:
    """An etcd member applies the entries that are committed together with its own removal, and responds to them."""
    async with running_group(tmp_path) as group:
        leader = await group.leader()
        await fill(leader)
        pending, applying = leader.replica.pending, leader.replica.applying
        first, second = (one for one in leader.replica.conf_state.voters if one != leader.replica.node.id)
        removed = AwaitableReply()
        pending.propose_change(remove_change(1, first), removed)
        await removed.result()
        step, applying.step = applying.step, lambda: not applying.paused
        last_index = leader.store.applied_index + 2
        # The follower acknowledges both entries with one message.
        group.should_deliver = lambda sent: sent.type is not MessageType.APPEND_RESPONSE or sent.index >= last_index
        pending.propose_change(remove_change(2, second), AwaitableReply())
        propose(leader, pb.DeleteRangeRequest(key=b"k", range_end=b"l"))
        await until(lambda: applying.paused and leader.replica.has_sole_voter)
        counts: list[int] = []
        pending.when_readable(lambda: counts.append(count(leader)), AwaitableReply())
        applying.step = step
        await until(lambda: counts)
        assert counts == [0]
        await until(lambda: pending.can_read_now)
