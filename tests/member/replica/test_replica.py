"""The replica on real files: batching, restarts, a full disk and shutdown."""

import math
import os
from contextlib import nullcontext, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio

from dualmode import errors, limits
from dualmode.api import etcdserverpb as pb
from dualmode.errors import NoSpaceError, RpcError
from dualmode.member.replica.environment import Environment
from dualmode.member.server import MemberServer
from dualmode.member.state import requests
from dualmode.member.state.cluster.conf_changes import add_change, remove_change
from dualmode.peer.member import Member, encode_members
from dualmode.raft import ConfState, Message, MessageType
from dualmode.rpc.local_calls import AwaitableReply
from tests.harness.waiting import until
from tests.member.cluster.group import outcome
from tests.member.harness import QUICK_DISK, FakeFreeSpace, read_round, running_member, submit
from tests.storage.full_disk import full_disk
from tests.storage.own_mounts import run_with_own_mounts
from tests.storage.wal.disk import FaultyDisk, no_space_error


def put(key: bytes, value: bytes = b"v") -> pb.PutRequest:
    return pb.PutRequest(key=key, value=value)


async def test_concurrent_proposals_are_synced_and_applied_together(tmp_path: Path) -> None:
    disk = FaultyDisk()
    async with running_member(tmp_path, disk=disk.calls) as member:
        disk.call_log.clear()
        replies = [AwaitableReply() for _ in range(50)]
        for number, reply in enumerate(replies):
            request = put(b"%d" % number)
            member.replica.pending.propose(request.SerializeToString(), request, reply)
        revisions = [pb.PutResponse.FromString(await reply.result()).header.revision for reply in replies]
        assert revisions == list(range(2, 52))
        assert disk.call_log.count("sync") == 1


@pytest.mark.slow
async def test_acknowledged_writes_survive_a_restart(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        for number in range(20):
            await submit(member, put(b"k%d" % number))
        hashed = member.opened.store.hash_by_revision(0)
        first_id = member.opened.member_id
    async with running_member(tmp_path) as member:
        assert member.opened.member_id == first_id
        assert member.opened.store.revision == 21
        assert member.opened.store.hash_by_revision(0) == hashed
        response = pb.PutResponse.FromString(await submit(member, put(b"k0")))
        assert response.header.revision == 22
        assert response.header.raft_term > 2


@pytest.mark.slow
async def test_a_restart_reads_the_log_from_its_last_snapshot_only(tmp_path: Path) -> None:
    async with running_member(tmp_path, snapshot_count=10) as member:
        for number in range(35):
            await submit(member, put(b"k%d" % number))
            await member.compactors.log.wait_until_taken()
        await submit(member, put(b"last"))
    async with running_member(tmp_path, snapshot_count=10) as member:
        assert member.opened.log_snapshot.index >= 30
        assert member.opened.raft_storage.first_index() == member.opened.log_snapshot.index + 1
        assert member.opened.store.get(b"last") is not None
        assert member.opened.store.revision == 37
        assert [one.id for one in member.state.membership.members()] == [member.opened.member_id]


@pytest.mark.slow
@pytest.mark.parametrize("snapshot_count", [2, 10_000])
async def test_a_refused_membership_change_stays_refused_when_the_log_is_replayed(
    tmp_path: Path, snapshot_count: int
) -> None:
    """Each change has a member's ID, or the URL of a member that is removed before the restart.

    Applying it during replay would add a voter that does not exist.
    """
    learner = Member(7, ("http://other:2380",), is_learner=True)
    temporary = Member(8, ("http://passing:2380",), is_learner=True)
    changes = [
        (add_change(1, learner), None),
        (add_change(2, replace(learner, is_learner=False)), errors.MEMBER_EXISTS),
        (remove_change(3, 99), errors.MEMBER_NOT_FOUND),
        (remove_change(4, 7), None),
        (add_change(5, temporary), None),
        (add_change(6, Member(9, temporary.peer_urls)), errors.PEER_URL_EXISTS),
        (add_change(7, replace(temporary, is_learner=False)), errors.MEMBER_EXISTS),
    ]
    async with running_member(tmp_path, snapshot_count=snapshot_count) as member:
        for change, error in changes:
            reply = AwaitableReply()
            member.replica.pending.propose_change(change, reply)
            with trio.fail_after(20):
                result = await outcome(reply)
            assert result == (error or encode_members(member.services.cluster.members))
        expected = member.replica.conf_state
    for _ in range(2):
        async with running_member(tmp_path, snapshot_count=snapshot_count) as member:
            await submit(member, put(b"k"))
            assert member.replica.conf_state == expected == ConfState((member.opened.member_id,), (8,))


async def test_a_full_disk_blocks_writes_until_space_is_freed(tmp_path: Path) -> None:
    disk, refusals = FaultyDisk(), [no_space_error()] * 3
    async with running_member(tmp_path, disk=disk.calls, disk_full_retry_seconds=0.01) as member:
        disk.faults["write"] = lambda: refusals.pop() if refusals else None
        response = pb.PutResponse.FromString(await submit(member, put(b"a")))
        assert not refusals
        assert response.header.revision == 2


async def test_low_disk_space_rejects_writes_but_allows_deletions(tmp_path: Path) -> None:
    disk_space = FakeFreeSpace()
    async with running_member(tmp_path, environment=Environment(statvfs=disk_space)) as member:
        await submit(member, put(b"a"))
        disk_space.is_full = True
        member.replica.check_space()
        with pytest.raises(RpcError) as caught:
            await submit(member, put(b"b"))
        assert caught.value == errors.NO_SPACE
        await submit(member, pb.DeleteRangeRequest(key=b"a"))
        disk_space.is_full = False
        member.replica.check_space()
        await submit(member, put(b"b"))


async def test_fast_writes_are_refused_before_the_next_periodic_check(tmp_path: Path, monkeypatch) -> None:
    """Each write takes twice its size from a disk with 10 MB free: in the log, and in the store."""
    monkeypatch.setattr("dualmode.member.replica.replica.FREE_SPACE_CHECK_SECONDS", math.inf)
    free_bytes, value = 10_000_000, bytes(100_000)
    environment = Environment(statvfs=lambda _: os.statvfs_result((1, 1, 10**9, 0, free_bytes, 0, 0, 0, 0, 255)))
    async with running_member(tmp_path, environment=environment) as member:
        with suppress(RpcError):
            while free_bytes > -5_000_000:
                free_bytes -= 2 * len(value)
                await submit(member, put(b"a", value))
        assert not member.replica.free_space.has_space
    assert -1_000_000 < free_bytes <= 0


async def test_a_request_that_is_too_large_is_refused_before_the_log(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        with pytest.raises(RpcError) as caught:
            await submit(member, put(b"a", bytes(limits.MAX_REQUEST_BYTES)))
        assert caught.value == errors.REQUEST_TOO_LARGE


async def test_pending_requests_fail_at_shutdown(tmp_path: Path) -> None:
    reply, disk = AwaitableReply(), FaultyDisk()
    async with running_member(tmp_path, disk=disk.calls) as member:
        disk.faults["write"] = no_space_error
        request = put(b"a")
        member.replica.pending.propose(request.SerializeToString(), request, reply)
    with pytest.raises(RpcError) as caught:
        await reply.result()
    assert caught.value == errors.STOPPED
    with pytest.raises(RpcError) as caught:
        member.replica.pending.propose(b"", request, reply)
    assert caught.value == errors.STOPPED


async def test_an_uncommitted_proposal_times_out(tmp_path: Path, autojump_clock: trio.testing.MockClock) -> None:
    disk = FaultyDisk()
    async with running_member(tmp_path, disk=disk.calls) as member:
        disk.faults["write"] = no_space_error
        reply = AwaitableReply()
        request = put(b"a")
        member.replica.pending.propose(request.SerializeToString(), request, reply)
        with pytest.raises(RpcError) as caught:
            await reply.result()
        assert caught.value == errors.TIMEOUT
        disk.faults.clear()
        assert trio.current_time() >= 7


async def test_a_write_proposed_from_a_socket_read_waits_for_disk_space(tmp_path: Path) -> None:
    """Inside `read_round`, the WAL is written inline. On a full disk, the write must be retried in the background."""
    disk, settings = FaultyDisk(), {"disk_full_retry_seconds": 0.01}
    async with running_member(tmp_path, disk=disk.calls, environment=QUICK_DISK, **settings) as member:
        await trio.testing.wait_all_tasks_blocked()
        disk.faults["write"] = no_space_error
        request, reply = put(b"a"), AwaitableReply()
        with read_round(member):
            member.replica.pending.propose(request.SerializeToString(), request, reply)
        disk.faults.clear()
        with trio.fail_after(20):
            assert pb.PutResponse.FromString(await reply.result()).header.revision == 2
        assert pb.PutResponse.FromString(await submit(member, put(b"b"))).header.revision == 3


def propose(member: MemberServer, request: Any, is_from_read: bool) -> AwaitableReply:
    """Propose `request` from a round of socket reads, or else from a task."""
    reply = AwaitableReply()
    with read_round(member) if is_from_read else nullcontext():
        member.replica.pending.propose(request.SerializeToString(), request, reply)
    return reply


@pytest.mark.parametrize("is_from_read", [True, False])
async def test_a_batch_that_the_store_has_no_space_for_is_visible_and_written_later(
    tmp_path: Path, is_from_read: bool
) -> None:
    """`is_from_read` proposes from a socket read, not a task. A disk quota shows only when a store write fails."""
    async with running_member(tmp_path, environment=QUICK_DISK) as member:
        await submit(member, put(b"a"))
        store = member.store
        with full_disk(store.backend):
            response = await propose(member, put(b"b"), is_from_read).result()  # durable in the log
            assert pb.PutResponse.FromString(response).header.revision == 3
            assert [len(store.select(b"a", b"c", revision)) for revision in (0, 2)] == [2, 1]
            deletion = propose(member, pb.DeleteRangeRequest(key=b"a"), is_from_read)
            member.replica.check_space()
            with pytest.raises(RpcError) as caught:
                await submit(member, put(b"c"))
            assert caught.value == errors.NO_SPACE
            with pytest.raises(NoSpaceError):
                store.backend.flush()
            assert not deletion.is_over
        with trio.fail_after(20):
            assert pb.DeleteRangeResponse.FromString(await deletion.result()).header.revision == 4
        member.replica.check_space()
        await submit(member, put(b"c"))
    async with running_member(tmp_path) as member:
        assert [member.store.get(key) is not None for key in (b"a", b"b", b"c")] == [False, True, True]
        assert member.store.revision == 5


@pytest.mark.full
def test_a_member_survives_a_disk_that_has_space_but_cannot_create_files(tmp_path: Path) -> None:
    """The assertions are in a child program, which mounts a small file system and uses up its inodes."""
    run_with_own_mounts("tests.member.replica.on_a_disk_without_inodes", tmp_path)


@pytest.mark.parametrize("is_from_read", [True, False])
async def test_a_write_reaches_neither_client_nor_watchers_while_its_wal_sync_lacks_space(
    tmp_path: Path, is_from_read: bool
) -> None:
    """`is_from_read` proposes from a socket read, where the WAL is synced inline, instead of from a task."""
    disk, settings = FaultyDisk(), {"disk_full_retry_seconds": 0.01}
    async with running_member(tmp_path, disk=disk.calls, environment=QUICK_DISK, **settings) as member:
        await submit(member, put(b"a"))
        published: list[int] = []
        member.replica._batches._publish = lambda commits: published.extend(one.revision for one in commits)
        await trio.testing.wait_all_tasks_blocked()
        refused = trio.Event()

        def refuse() -> OSError:
            refused.set()
            return no_space_error()

        disk.faults["sync"] = refuse
        reply = propose(member, put(b"b"), is_from_read)
        await refused.wait()
        assert member.store.revision == 2
        assert (reply.is_over, published) == (False, [])
        disk.faults.clear()
        with trio.fail_after(20):
            assert pb.PutResponse.FromString(await reply.result()).header.revision == 3
        assert published == [3]
        await submit(member, put(b"c"))
    async with running_member(tmp_path) as member:
        assert (member.store.revision, member.store.count(b"a", b"d")) == (4, 3)


@pytest.mark.plain  # It replaces a method of a compiled class.
async def test_leader_only_proposals_are_not_forwarded_to_the_next_leader(tmp_path: Path) -> None:
    """The successor may have renewed a lease that the former leader considers expired."""
    async with running_member(tmp_path) as member:
        node, pending = member.replica.node, member.replica.pending
        await submit(member, pb.LeaseGrantRequest(ID=7, TTL=60))
        sent: list[Message] = []
        member.replica.peer_messages.send = lambda messages, *_: sent.extend(messages)  # type: ignore[method-assign]
        reply, put_reply, request = AwaitableReply(), AwaitableReply(), pb.LeaseRevokeRequest(ID=7)
        pending.propose_as_leader(request.SerializeToString(), request, reply)
        pending.propose(put(b"a").SerializeToString(), put(b"a"), put_reply)
        # Before the replica's next iteration, another member announces its leadership.
        node.step(Message(MessageType.HEARTBEAT, node.id, 0xF00, node.term + 1))
        with pytest.raises(RpcError) as caught, trio.fail_after(5):
            await reply.result()
        assert caught.value == errors.LEADER_CHANGED
        await until(lambda: any(message.type is MessageType.PROPOSAL for message in sent))
        proposed = [entry for message in sent if message.type is MessageType.PROPOSAL for entry in message.entries]
        assert [requests.kind_of(requests.decode(entry.data).request) for entry in proposed] == [requests.PUT]
        with pytest.raises(RpcError) as caught:
            pending.propose_as_leader(request.SerializeToString(), request, reply)
        assert caught.value == errors.NOT_LEADER


async def test_the_only_voter_uses_a_read_index_once_it_has_a_learner(tmp_path: Path) -> None:
    """The learner can apply a committed write before its leader does, and respond to it once it is promoted."""
    async with running_member(tmp_path) as member:
        pending, served = member.replica.pending, []
        await submit(member, pb.PutRequest(key=b"key"))
        pending.when_readable(lambda: served.append("without a learner"), AwaitableReply())
        added = AwaitableReply()
        pending.propose_change(add_change(1, Member(77, ("http://127.0.0.1:1",), is_learner=True)), added)
        await added.result()
        pending.when_readable(lambda: served.append("with a learner"), AwaitableReply())
        assert served == ["without a learner"]
        await until(lambda: "with a learner" in served)
