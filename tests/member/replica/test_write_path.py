"""Writes that the replica handles at the end of a round of reads, and their fallback to its task."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError, StorageError
from dualmode.member.directory.open_member import open_member
from dualmode.member.replica.log_writer import BACKLOG_BYTES
from dualmode.member.server import MemberServer
from dualmode.member.state import requests
from dualmode.member.state.auth.caller import ANONYMOUS
from dualmode.member.state.cluster.conf_changes import add_change
from dualmode.peer.member import Member
from dualmode.peer.renewal_batches import NOT_FOUND
from dualmode.raft import Entry, Message, MessageType
from dualmode.rpc.local_calls import AwaitableReply
from dualmode.storage.engines.sqlite.engine import SqliteEngine
from tests.member.harness import BOOTSTRAP, QUICK_DISK, RecordingPeers, read_round, running_member, submit
from tests.member.replica.held_disk import HeldDisk
from tests.storage.wal.disk import FaultyDisk, io_error, no_space_error

PUT = pb.PutRequest(key=b"a", value=b"v")


def put_from_read(member: MemberServer, reply: Any) -> None:
    """Propose a Put as a connection does."""
    with read_round(member):
        member.replica.pending.propose(PUT.SerializeToString(), PUT, reply)


async def test_a_write_is_sent_to_a_learner_immediately(tmp_path: Path) -> None:
    """The first message to the learner after the put already carries the entry."""
    learners = RecordingPeers()
    async with running_member(tmp_path, environment=QUICK_DISK, peers=learners) as member:
        added, replica = AwaitableReply(), member.replica
        learner = Member(77, ("http://127.0.0.1:1",), is_learner=True)
        replica.pending.propose_change(add_change(1, learner), added)
        await added.result()
        await trio.testing.wait_all_tasks_blocked()
        caught_up = Message(
            MessageType.APPEND_RESPONSE, sender=77, term=replica.node.term, index=replica.node.committed
        )
        replica.peer_messages.receive(caught_up)
        await trio.testing.wait_all_tasks_blocked()
        learners.sent.clear()
        reply = AwaitableReply()
        put_from_read(member, reply)
        await reply.result()
        assert [len(message.entries) for message in learners.sent if message.to == 77][:1] == [1]


async def test_a_failed_sync_stops_the_member_and_applies_nothing(tmp_path: Path) -> None:
    reply, revision, disk = AwaitableReply(), 0, FaultyDisk()
    with pytest.RaisesGroup(StorageError, allow_unwrapped=True, flatten_subgroups=True):
        async with running_member(tmp_path, disk=disk.calls, environment=QUICK_DISK) as member:
            await submit(member, PUT)
            disk.faults["sync"] = io_error
            put_from_read(member, reply)  # The error must not reach the connection.
            disk.faults.clear()
            put_from_read(member, AwaitableReply())
            revision = member.store.revision
            await trio.sleep_forever()
    assert revision == 2
    with pytest.raises(RpcError, match="server stopped"):
        await reply.result()


async def test_writes_read_in_one_loop_iteration_share_one_sync_that_precedes_the_responses(tmp_path: Path) -> None:
    disk, replies = FaultyDisk(), [AwaitableReply() for _ in range(5)]
    async with running_member(tmp_path, disk=disk.calls, environment=QUICK_DISK) as member:
        await submit(member, PUT)
        at_sync: list[tuple[int, bool]] = []
        disk.faults["sync"] = lambda: at_sync.append((member.store.revision, any(one.is_over for one in replies)))
        with read_round(member):
            for reply in replies:
                member.replica.pending.propose(PUT.SerializeToString(), PUT, reply)
        assert all(reply.is_over for reply in replies)
        assert at_sync == [(2, False)]


async def test_a_write_waits_for_disk_space_and_is_applied_once(tmp_path: Path) -> None:
    """The first WAL write fails with ENOSPC. Afterwards, a put again completes synchronously (`is_over`)."""
    disk, refusals = FaultyDisk(), [no_space_error()]
    async with running_member(tmp_path, disk=disk.calls, environment=QUICK_DISK) as member:
        await submit(member, PUT)
        revision, reply = member.store.revision, AwaitableReply()
        disk.faults["write"] = lambda: refusals.pop() if refusals else None
        put_from_read(member, reply)
        assert (refusals, reply.is_over) == ([], False)
        await reply.result()
        put_from_read(member, again := AwaitableReply())
        assert again.is_over
    assert member.store.revision == revision + 2


@pytest.mark.slow
async def test_writes_survive_a_restart(tmp_path: Path) -> None:
    async with running_member(tmp_path, environment=QUICK_DISK) as member:
        await submit(member, PUT)
        for _ in range(3):
            put_from_read(member, reply := AwaitableReply())
            assert reply.is_over
        revision, committed = member.store.revision, member.replica.node.committed
    async with running_member(tmp_path, environment=QUICK_DISK) as member:
        assert member.store.revision == revision
        # The empty entry of the new term follows it.
        assert member.replica.node.core.log.term(committed) < member.replica.node.term


async def put_and_settle(member: MemberServer) -> AwaitableReply:
    put_from_read(member, reply := AwaitableReply())
    await trio.testing.wait_all_tasks_blocked()
    return reply


async def add_learner(member: MemberServer) -> None:
    added = AwaitableReply()
    member.replica.pending.propose_change(add_change(1, Member(77, ("http://127.0.0.1:1",), is_learner=True)), added)
    await added.result()


async def test_writes_that_arrive_during_a_sync_share_the_next_one(tmp_path: Path) -> None:
    """While `is_holding` is set, each sync blocks until `finish_sync`. `is_over` means that a put has its response."""
    disk = HeldDisk()
    async with running_member(tmp_path, environment=disk.environment) as member:
        await submit(member, PUT)
        disk.is_holding, revision = True, member.store.revision
        replies = [await put_and_settle(member) for _ in range(4)]
        assert (member.store.revision, any(reply.is_over for reply in replies)) == (revision, False)
        await disk.finish_sync()
        assert [reply.is_over for reply in replies] == [True, False, False, False]
        await disk.finish_sync()
        assert all(reply.is_over for reply in replies)


async def test_the_next_sync_starts_before_the_previous_write_is_applied(tmp_path: Path) -> None:
    """The disk would otherwise be idle while the member applies and responds."""
    revisions = []

    class ObservingDisk(HeldDisk):
        def start_sync(self, sync: Callable[[], None], on_done: Any) -> None:
            if self.is_holding:
                revisions.append(member.store.revision)
            super().start_sync(sync, on_done)

    disk = ObservingDisk()
    async with running_member(tmp_path, environment=disk.environment) as member:
        await submit(member, PUT)
        disk.is_holding, revision = True, member.store.revision
        replies = [await put_and_settle(member) for _ in range(2)]
        for _ in replies:
            await disk.finish_sync()
        assert (revisions, member.store.revision) == ([revision, revision], revision + 2)


async def test_a_write_is_applied_although_the_next_one_finds_the_disk_full(tmp_path: Path) -> None:
    held, disk = HeldDisk(), FaultyDisk()
    async with running_member(tmp_path, disk=disk.calls, environment=held.environment) as member:
        held.is_holding = True
        replies = [await put_and_settle(member) for _ in range(2)]
        disk.faults["write"] = no_space_error
        with trio.fail_after(20):
            await held.finish_sync()
        assert [reply.is_over for reply in replies] == [True, False]


async def test_heartbeats_continue_during_a_sync_until_the_disk_counts_as_hung(
    tmp_path: Path, mock_clock: trio.testing.MockClock
) -> None:
    """The sync blocks until `finish_sync`. Heartbeats, due every 0.1 s, stop within 2 s so that another can lead."""
    disk, peers = HeldDisk(), RecordingPeers()

    async def heartbeats_within(seconds: float) -> int:
        peers.sent.clear()
        for _ in range(round(seconds * 10)):
            mock_clock.jump(0.101)
            await trio.testing.wait_all_tasks_blocked()
        return sum(message.type is MessageType.HEARTBEAT for message in peers.sent)

    async with running_member(tmp_path, environment=disk.environment, peers=peers) as member:
        await add_learner(member)
        disk.is_holding = True
        reply = await put_and_settle(member)
        assert await heartbeats_within(1) == 10
        await heartbeats_within(1)
        assert await heartbeats_within(1) == 0
        await disk.finish_sync()
        assert reply.is_over
        assert await heartbeats_within(1) == 10


async def test_a_follower_waits_for_the_sync_only_to_use_a_new_term_or_new_entries(tmp_path: Path) -> None:
    """Syncs block until `finish_sync`. A heartbeat in a known term gets its response even during a sync."""
    disk, peers = HeldDisk(), RecordingPeers()
    async with running_member(tmp_path, environment=disk.environment, peers=peers) as member:
        await add_learner(member)
        node, disk.is_holding = member.replica.node, True
        term, index = node.term + 1, node.last_index

        async def responses_to(kind: MessageType, **fields: Any) -> list[MessageType]:
            peers.sent.clear()
            member.replica.peer_messages.receive(Message(kind, to=node.id, sender=77, term=term, **fields))
            await trio.testing.wait_all_tasks_blocked()
            return [message.type for message in peers.sent]

        assert await responses_to(MessageType.HEARTBEAT) == []
        await disk.finish_sync()
        assert [message.type for message in peers.sent] == [MessageType.HEARTBEAT_RESPONSE]

        entries = [Entry(term=term, index=index + 1)]
        assert (
            await responses_to(MessageType.APPEND, index=index, log_term=term - 1, entries=entries, commit=index + 1)
            == []
        )
        assert await responses_to(MessageType.HEARTBEAT) == [MessageType.HEARTBEAT_RESPONSE]
        assert member.store.applied_index == index
        await disk.finish_sync()
        assert (peers.sent[-1].type, peers.sent[-1].index) == (MessageType.APPEND_RESPONSE, index + 1)
        assert member.store.applied_index == index + 1


async def test_a_membership_change_is_applied_only_once_its_commit_index_is_synced(tmp_path: Path) -> None:
    """A crash could otherwise take the member back to a configuration that it has already left."""
    disk = HeldDisk()
    async with running_member(tmp_path, environment=disk.environment) as member:
        await submit(member, PUT)
        replica, disk.is_holding = member.replica, True
        change = add_change(1, Member(77, ("http://127.0.0.1:1",), is_learner=True))
        replica.pending.propose_change(change, added := AwaitableReply())
        await disk.finish_sync()
        assert replica.node.committed == replica.node.last_index
        assert (replica.conf_state.learners, added.is_over) == ((), False)
        await disk.finish_sync()
        assert (replica.conf_state.learners, added.is_over) == ((77,), True)


async def lead_with_fast_followers(member: MemberServer, peers: RecordingPeers) -> Callable[[], None]:
    """Add two voters, and return a function that makes them respond to all that was sent to them."""
    node = member.replica.node

    def respond() -> None:
        sent, peers.sent = peers.sent, []
        for one in sent:
            if one.type is MessageType.APPEND:
                response = Message(MessageType.APPEND_RESPONSE, index=one.index + len(one.entries))
            else:
                response = Message(MessageType.HEARTBEAT_RESPONSE, context=one.context)
            response.sender, response.to, response.term = one.to, node.id, node.term
            member.replica.peer_messages.receive(response)

    for member_id in (77, 78):
        change = add_change(member_id, Member(member_id, (f"http://127.0.0.1:{member_id}",)))
        member.replica.pending.propose_change(change, added := AwaitableReply())
        while not added.is_over:
            await trio.testing.wait_all_tasks_blocked()
            respond()
    return respond


@pytest.mark.parametrize("has_other_voters", [True, False])
async def test_a_leader_whose_disk_hangs_reports_no_leader_unless_it_is_the_only_voter(
    tmp_path: Path, mock_clock: trio.testing.MockClock, has_other_voters: bool
) -> None:
    """The election timeout is 1 s. Proxies and clients that require a leader use `has_leader` to choose a member."""
    disk, peers = HeldDisk(), RecordingPeers()

    async def has_leader_after(seconds: float) -> bool:
        for _ in range(round(seconds * 10)):
            mock_clock.jump(0.101)
            await trio.testing.wait_all_tasks_blocked()
            respond()
        assert member.replica.has_leader_for_keep_alives == member.replica.has_leader
        return member.replica.has_leader

    async with running_member(tmp_path, environment=disk.environment, peers=peers) as member:
        respond = await lead_with_fast_followers(member, peers) if has_other_voters else peers.sent.clear
        disk.is_holding = True
        await put_and_settle(member)
        assert await has_leader_after(2)
        had_leader = await has_leader_after(1)
        disk.is_holding = False
        await disk.finish_sync()
        assert had_leader is not has_other_voters
        assert member.replica.has_leader


async def test_a_follower_whose_disk_hangs_has_a_leader_only_for_keep_alives(
    tmp_path: Path, mock_clock: trio.testing.MockClock
) -> None:
    disk, peers = HeldDisk(), RecordingPeers()
    async with running_member(tmp_path, environment=disk.environment, peers=peers) as member:
        await lead_with_fast_followers(member, peers)
        node, disk.is_holding = member.replica.node, True
        member.replica.peer_messages.receive(Message(MessageType.HEARTBEAT, to=node.id, sender=77, term=node.term + 1))
        for _ in range(40):
            await trio.testing.wait_all_tasks_blocked()
            mock_clock.jump(0.101)
        while_hung = member.replica.has_leader, member.replica.has_leader_for_keep_alives
        disk.is_holding = False
        await disk.finish_sync()
        assert while_hung == (False, True)
        assert member.replica.reported_leader == 77


async def test_a_member_whose_log_is_full_reports_no_leader(tmp_path: Path, mock_clock: trio.testing.MockClock) -> None:
    """It takes no part in the cluster, so watches that require a leader would stay open without events."""
    disk, peers = FaultyDisk(), RecordingPeers()

    async def wait_four_seconds() -> None:
        for _ in range(40):
            await trio.testing.wait_all_tasks_blocked()
            mock_clock.jump(0.101)

    async with running_member(tmp_path, disk=disk.calls, environment=QUICK_DISK, peers=peers) as member:
        await lead_with_fast_followers(member, peers)
        disk.faults["write"] = no_space_error
        await put_and_settle(member)
        await wait_four_seconds()
        while_full = member.replica.has_leader_for_calls
        disk.faults.clear()
        await wait_four_seconds()
        assert not while_full
        assert not member.replica.is_cut_off_by_disk


@pytest.mark.parametrize("is_disk_full", [False, True])
async def test_a_leader_whose_flush_never_ends_keeps_sending_but_reports_no_leader(
    tmp_path: Path, mock_clock: trio.testing.MockClock, is_disk_full: bool
) -> None:
    """It appends nothing meanwhile, so no write to its log would reveal that the disk hangs."""
    peers, member_dir = RecordingPeers(), tmp_path / "member"
    member_dir.mkdir()
    open_member(member_dir, member_dir / "wal", BOOTSTRAP, new_engine="sqlite").close()

    async def sends_and_has_leader_after(seconds: int) -> tuple[bool, bool]:
        for _ in range(seconds * 10):
            respond()
            mock_clock.jump(0.101)
            await trio.testing.wait_all_tasks_blocked()
        return bool(peers.sent), member.replica.has_leader

    async with running_member(tmp_path, environment=QUICK_DISK, peers=peers) as member:
        respond, revision = await lead_with_fast_followers(member, peers), member.store.revision
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(SqliteEngine, "can_write", False)
            await put_and_settle(member)
            assert await sends_and_has_leader_after(9) == (True, True)
            patch.setattr(SqliteEngine, "is_flush_behind", not is_disk_full)
            assert await sends_and_has_leader_after(4) == (True, False)
        assert await sends_and_has_leader_after(1) == (True, True)
        assert member.store.revision == revision + 1


async def test_a_leader_renews_leases_while_its_disk_is_behind_its_followers(
    tmp_path: Path, mock_clock: trio.testing.MockClock
) -> None:
    """Lease 1 is renewed during the sync. Lease 2 is unknown, so its result waits for the unapplied entries."""
    disk, peers, results = HeldDisk(), RecordingPeers(), {}

    async def renew(lease_id: int) -> None:
        results[lease_id] = await member.services.lease.renew_as_leader([lease_id])

    async def settle() -> None:
        for _ in range(4):
            await trio.testing.wait_all_tasks_blocked()
            respond()

    async with running_member(tmp_path, environment=disk.environment, peers=peers) as member:
        await submit(member, pb.LeaseGrantRequest(ID=1, TTL=60))
        respond = await lead_with_fast_followers(member, peers)
        disk.is_holding = True
        await put_and_settle(member)
        await settle()
        assert member.replica.node.committed > member.store.applied_index
        async with trio.open_nursery() as nursery:
            nursery.start_soon(renew, 1)
            nursery.start_soon(renew, 2)
            await settle()
            mock_clock.jump(1.2)
            await settle()
            before_the_sync = dict(results)
            await disk.finish_sync()
            await settle()
    assert (before_the_sync, results) == ({1: [60]}, {1: [60], 2: [NOT_FOUND]})


@pytest.mark.parametrize("is_forwarded", [False, True])
async def test_a_leader_appends_no_proposals_while_too_many_bytes_wait_for_the_disk(
    tmp_path: Path, mock_clock: trio.testing.MockClock, is_forwarded: bool
) -> None:
    disk, put = HeldDisk(), pb.PutRequest(key=b"a", value=bytes(1 << 20))
    message, fitting = put.SerializeToString(), BACKLOG_BYTES // len(put.value)
    forwarded = Entry(data=requests.encode(requests.PUT, message, 1, ANONYMOUS))
    async with running_member(tmp_path, environment=disk.environment) as member:
        await submit(member, PUT)
        replica, disk.is_holding = member.replica, True
        node, first_index = replica.node, replica.node.last_index
        for _ in range(fitting + 2):
            if is_forwarded:
                replica.peer_messages.receive(Message(MessageType.PROPOSAL, sender=77, entries=[forwarded]))
            else:
                replica.pending.propose(message, put, AwaitableReply())
            await trio.testing.wait_all_tasks_blocked()
        assert node.last_index == first_index + fitting
        await disk.finish_sync()
        mock_clock.jump(0.101)
        await trio.testing.wait_all_tasks_blocked()
        assert node.last_index == first_index + fitting + 2
