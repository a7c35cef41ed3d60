"""Writes that the replica handles at the end of a round of reads, and their fallback to its task."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError, StorageError
from dualmode.member.replica.disk_sync import DiskSync
from dualmode.member.replica.environment import Environment
from dualmode.member.replica.peers import NoPeers
from dualmode.member.replica.replica import WRITES_UNTIL_SINGLE_CLIENT
from dualmode.member.server import MemberServer
from dualmode.member.state import requests
from dualmode.member.state.cluster.conf_changes import add_change
from dualmode.peer.member import Member
from dualmode.raft import Message, MessageType
from dualmode.rpc.local_calls import AwaitableReply
from tests.member.conftest import QUICK_DISK, StartMember, ask, read_round
from tests.storage.wal.disk import TestedDisk, is_broken, no_room

PUT = pb.PutRequest(key=b"a", value=b"v")


class Learners(NoPeers):
    """A transport that records what is sent."""

    def __init__(self) -> None:
        self.sent: list[Message] = []

    def send(self, messages: Sequence[Message]) -> None:
        self.sent.extend(messages)


def put_from_read(member: MemberServer, reply: Any) -> None:
    """Propose a Put as a connection does."""
    with read_round(member):
        member.replica.pending.propose(requests.PUT, PUT.SerializeToString(), PUT, reply)


async def test_a_write_is_sent_to_a_learner_immediately(tmp_path: Path, start_member: StartMember) -> None:
    learners = Learners()
    async with start_member(tmp_path, environment=QUICK_DISK, peers=learners) as member:
        added, replica = AwaitableReply(), member.replica
        learner = Member(77, ("http://127.0.0.1:1",), is_learner=True)
        replica.pending.propose_change(add_change(1, learner), added)
        await added.result()
        await trio.testing.wait_all_tasks_blocked()
        has_all = Message(MessageType.APPEND_RESPONSE, sender=77, term=replica.node.term, index=replica.node.committed)
        replica.peer_messages.receive(has_all)
        await trio.testing.wait_all_tasks_blocked()
        learners.sent.clear()
        reply = AwaitableReply()
        put_from_read(member, reply)
        await reply.result()
        assert [len(message.entries) for message in learners.sent if message.to == 77][:1] == [1]


async def test_a_failed_sync_stops_the_member_and_applies_nothing(tmp_path: Path, start_member: StartMember) -> None:
    reply, revision, disk = AwaitableReply(), 0, TestedDisk()
    with pytest.RaisesGroup(StorageError, allow_unwrapped=True, flatten_subgroups=True):
        async with start_member(tmp_path, disk=disk.calls, environment=QUICK_DISK) as member:
            await ask(member, requests.PUT, PUT)
            disk.faults["sync"] = is_broken
            put_from_read(member, reply)  # The error must not reach the connection.
            disk.faults.clear()
            put_from_read(member, AwaitableReply())
            revision = member.store.revision
            await trio.sleep_forever()
    assert revision == 2
    with pytest.raises(RpcError, match="server stopped"):
        await reply.result()


async def test_a_round_of_writes_shares_one_sync_that_precedes_the_responses(
    tmp_path: Path, start_member: StartMember
) -> None:
    disk, replies = TestedDisk(), [AwaitableReply() for _ in range(5)]
    async with start_member(tmp_path, disk=disk.calls, environment=QUICK_DISK) as member:
        await ask(member, requests.PUT, PUT)
        at_sync: list[tuple[int, bool]] = []
        disk.faults["sync"] = lambda: at_sync.append((member.store.revision, any(one.is_over for one in replies)))
        with read_round(member):
            for reply in replies:
                member.replica.pending.propose(requests.PUT, PUT.SerializeToString(), PUT, reply)
        assert all(reply.is_over for reply in replies)
        assert at_sync == [(2, False)]


async def test_a_write_waits_for_disk_space_and_is_applied_once(tmp_path: Path, start_member: StartMember) -> None:
    disk, refusals = TestedDisk(), [no_room()]
    async with start_member(tmp_path, disk=disk.calls, environment=QUICK_DISK) as member:
        await ask(member, requests.PUT, PUT)
        revision, reply = member.store.revision, AwaitableReply()
        disk.faults["write"] = lambda: refusals.pop() if refusals else None
        put_from_read(member, reply)
        assert (refusals, reply.is_over) == ([], False)
        await reply.result()
        put_from_read(member, again := AwaitableReply())
        assert again.is_over
    assert member.store.revision == revision + 2


async def test_writes_survive_a_restart(tmp_path: Path, start_member: StartMember) -> None:
    async with start_member(tmp_path, environment=QUICK_DISK) as member:
        await ask(member, requests.PUT, PUT)
        for _ in range(3):
            put_from_read(member, reply := AwaitableReply())
            assert reply.is_over
        revision, committed = member.store.revision, member.replica.node.committed
    async with start_member(tmp_path, environment=QUICK_DISK) as member:
        assert member.store.revision == revision
        # The empty entry of the new term follows it.
        assert member.replica.node.core.log.term(committed) < member.replica.node.term


@pytest.mark.parametrize(("is_watched", "way"), [(False, "inline"), (True, "thread")])
async def test_a_slow_disk_is_synced_inline_for_a_single_client(
    tmp_path: Path, start_member: StartMember, is_watched: bool, way: str
) -> None:
    ways: list[str] = []

    class Slow:
        """A disk whose syncs are too slow to run inline while other clients are being served."""

        is_quick = False
        is_bearable = True

        def __init__(self, observe: Callable[[float], None]) -> None:
            self.disk = DiskSync(observe)
            self.run, self.let_finish, self.close = self.disk.run, self.disk.let_finish, self.disk.close

        def sync_inline(self, sync: Callable[[], None]) -> None:
            ways.append("inline")
            self.disk.sync_inline(sync)

        async def sync(self, sync: Callable[[], None]) -> None:
            ways.append("thread")
            await self.disk.sync(sync)

    async with start_member(tmp_path, environment=Environment(make_disk_sync=Slow)) as member:
        for _ in range(WRITES_UNTIL_SINGLE_CLIENT + 2):
            member.flusher.client_switches += 2 if is_watched or not member.flusher.client_switches else 0
            reply = AwaitableReply()
            put_from_read(member, reply)
            await reply.result()
    assert ways[-1] == way
    assert ways[-3 - WRITES_UNTIL_SINGLE_CLIENT // 2] == "thread"  # It is not a single client at first.


def test_a_single_client_has_a_higher_slow_disk_threshold() -> None:
    disk = DiskSync(lambda _: None, quick_seconds=0, bearable_seconds=60)
    for _ in range(2):
        disk.sync_inline(lambda: None)
    assert (disk.is_quick, disk.is_bearable) == (False, True)


def test_a_mostly_slow_disk_exceeds_the_single_client_threshold() -> None:
    disk = DiskSync(lambda _: None, quick_seconds=0, bearable_seconds=0)
    for _ in range(15):
        disk.sync_inline(lambda: None)
    assert (disk.is_quick, disk.is_bearable) == (False, True)
    disk.sync_inline(lambda: None)
    assert (disk.is_quick, disk.is_bearable) == (False, False)
