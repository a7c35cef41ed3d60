"""A client that is alone, whose writes are answered before its read ends (`member/replica/single_writes.py`)."""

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
from dualmode.member.replica.single_writes import WRITES_IN_COMPANY
from dualmode.member.server import MemberServer
from dualmode.member.state import requests
from dualmode.member.state.cluster.conf_changes import add_change
from dualmode.peer.member import Member
from dualmode.raft import Message, MessageType
from dualmode.rpc.local_calls import AwaitableReply
from tests.member.conftest import QUICK_DISK, StartMember, ask
from tests.storage.wal.disk import TestedDisk, is_broken, no_room

PUT = pb.PutRequest(key=b"a", value=b"v")


class Told:
    """A client on a connection of its own, which notes what the store's files have when its answer leaves."""

    def __init__(self, member: MemberServer, notes: list[str]) -> None:
        self._member = member
        self._notes = notes
        self.is_dirty = False

    def reply(self, message: bytes) -> None:
        self._member.flusher.mark(self)

    def fail(self, error: RpcError) -> None:
        raise error

    def send_now(self) -> None:
        self._notes.append(f"answered, {rows(self._member)} rows")

    def flush(self) -> None:
        self.is_dirty = False


class Learners(NoPeers):
    """The way to them."""

    def __init__(self) -> None:
        self.sent: list[Message] = []

    def send(self, messages: Sequence[Message]) -> None:
        self.sent.extend(messages)


def rows(member: MemberServer) -> int:
    return len(list(member.store.backend.scan(b"", b"\xff")))


def put_alone(member: MemberServer, reply: Any) -> None:
    """As a connection does it that has read one Put."""
    with member.flusher:
        member.replica.pending.propose(requests.PUT, PUT.SerializeToString(), PUT, reply)


async def test_a_learner_hears_of_it_at_once(tmp_path: Path, start_member: StartMember) -> None:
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
        put_alone(member, reply)
        await reply.result()
        assert [len(message.entries) for message in learners.sent if message.to == 77][:1] == [1]


async def test_a_disk_that_fails_ends_the_member_and_nothing_more_is_said(
    tmp_path: Path, start_member: StartMember
) -> None:
    reply, is_silent, disk = AwaitableReply(), False, TestedDisk()
    with pytest.RaisesGroup(StorageError, allow_unwrapped=True, flatten_subgroups=True):
        async with start_member(tmp_path, disk=disk.calls, environment=QUICK_DISK) as member:
            await ask(member, requests.PUT, PUT)
            disk.faults["sync"] = is_broken
            put_alone(member, reply)  # raises nothing: it is not the fault of the connection that has read it
            is_silent = member.flusher.is_silent  # whoever reads now might see what is not durable
            await trio.sleep_forever()
    assert (is_silent, reply.is_over) == (True, False)


async def test_the_answer_leaves_when_the_log_is_durable_and_before_the_store_is_written(
    tmp_path: Path, start_member: StartMember
) -> None:
    disk = TestedDisk()
    async with start_member(tmp_path, disk=disk.calls, environment=QUICK_DISK) as member:
        await ask(member, requests.PUT, PUT)
        before, revision = rows(member), member.store.revision
        disk.notes.clear()
        disk.faults["sync"] = lambda: disk.notes.append(f"applied {member.store.revision - revision}")
        put_alone(member, Told(member, disk.notes))
        notes, after = disk.notes[:], rows(member)
    assert notes[:5] == ["write", "begin_write_out", "sync", "applied 1", f"answered, {before} rows"]
    assert after > before


async def test_where_there_is_no_room_the_write_waits_for_it_and_happens_once(
    tmp_path: Path, start_member: StartMember
) -> None:
    disk, refusals = TestedDisk(), [no_room()]
    async with start_member(tmp_path, disk=disk.calls, environment=QUICK_DISK) as member:
        await ask(member, requests.PUT, PUT)
        revision, reply = member.store.revision, AwaitableReply()
        disk.faults["write"] = lambda: refusals.pop() if refusals else None
        put_alone(member, reply)
        assert (refusals, reply.is_over) == ([], False)
        await reply.result()
        put_alone(member, again := AwaitableReply())
        assert again.is_over
    assert member.store.revision == revision + 2


async def test_a_start_finds_what_was_written_past_the_cycle(tmp_path: Path, start_member: StartMember) -> None:
    async with start_member(tmp_path, environment=QUICK_DISK) as member:
        await ask(member, requests.PUT, PUT)
        for _ in range(3):
            put_alone(member, reply := AwaitableReply())
            assert reply.is_over
        revision, committed = member.store.revision, member.replica.node.committed
    async with start_member(tmp_path, environment=QUICK_DISK) as member:
        assert member.store.revision == revision
        # Behind it stands the empty entry with which it leads again.
        assert member.replica.node.core.log.term(committed) < member.replica.node.term


async def test_what_holds_in_one_term_only_is_for_the_task(tmp_path: Path, start_member: StartMember) -> None:
    async with start_member(tmp_path, environment=QUICK_DISK) as member:
        await ask(member, requests.PUT, PUT)
        pending, bound, put = member.replica.pending, AwaitableReply(), AwaitableReply()
        pending.propose_as_leader(requests.PUT, PUT.SerializeToString(), PUT, bound)
        put_alone(member, put)
        assert (bound.is_over, put.is_over) == (False, False)
        await bound.result()
        await put.result()


@pytest.mark.parametrize(("is_watched", "way"), [(False, "inline"), (True, "thread")])
async def test_a_slow_disk_is_waited_for_in_place_while_nobody_else_is_there(
    tmp_path: Path, start_member: StartMember, is_watched: bool, way: str
) -> None:
    ways: list[str] = []

    class Slow:
        """Its syncs are too slow for a loop that serves others."""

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
        writer, other = object(), object()
        for _ in range(WRITES_IN_COMPANY + 2):
            if is_watched:
                member.flusher.reader = other
                with member.flusher:  # reads something
                    pass
            member.flusher.reader = writer
            reply = AwaitableReply()
            put_alone(member, reply)
            await reply.result()
    assert ways[-1] == way
    assert "thread" in ways  # nobody was known to be alone at first


def test_a_disk_is_slow_for_one_client_later_than_for_many() -> None:
    disk = DiskSync(lambda _: None, quick_seconds=0, bearable_seconds=60)
    for _ in range(2):
        disk.sync_inline(lambda: None)
    assert (disk.is_quick, disk.is_bearable) == (False, True)


def test_one_client_minds_a_disk_that_is_mostly_slow() -> None:
    disk = DiskSync(lambda _: None, quick_seconds=0, bearable_seconds=0)
    for _ in range(15):
        disk.sync_inline(lambda: None)
    assert (disk.is_quick, disk.is_bearable) == (False, True)
    disk.sync_inline(lambda: None)
    assert (disk.is_quick, disk.is_bearable) == (False, False)
