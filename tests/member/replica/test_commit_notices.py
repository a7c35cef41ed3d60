"""A leader's commit notices are held back only while another append is likely and no follower is waiting.

A commit notice is an append without entries, which only advances a follower's commit index.
`CommitNotices.filter` returns the messages to send now, and `release` the notices that it has held back.
"""

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.member.replica.commit_notices import CommitNotices
from dualmode.member.server import MemberServer
from dualmode.raft import Entry, Message, MessageType
from dualmode.rpc.local_calls import AwaitableReply
from tests.harness.waiting import until
from tests.member.cluster.group import NAMES, Group, outcome
from tests.member.harness import submit

PUT = pb.PutRequest(key=b"a")


def append(*, to: int, commit: int, entries: int = 0) -> Message:
    return Message(MessageType.APPEND, to=to, commit=commit, entries=[Entry()] * entries)


def after_two_writes(gap_seconds: float = 0.5) -> CommitNotices:
    """Return the notices of a leader whose second write was sent at time 10, `gap_seconds` after the first commit."""
    notices = CommitNotices(delay_seconds=1)
    assert notices.filter([append(to=2, commit=1)], may_hold=True, now=10 - gap_seconds) == [append(to=2, commit=1)]
    second_write = append(to=2, commit=1, entries=1)
    assert notices.filter([second_write], may_hold=False, now=10) == [append(to=2, commit=1, entries=1)]
    return notices


def test_a_new_commit_index_is_sent_immediately_if_writes_are_infrequent():
    """A notice is held only if the last write followed the previous commit within the delay, which is 1 s."""
    notices = after_two_writes(gap_seconds=1.5)
    assert notices.filter([append(to=2, commit=2)], may_hold=True, now=10) == [append(to=2, commit=2)]
    assert notices.deadline == math.inf


def test_an_append_with_entries_replaces_a_delayed_commit_notice():
    notices = after_two_writes()
    assert notices.filter([append(to=2, commit=2)], may_hold=True, now=10) == []
    third_write = append(to=2, commit=2, entries=1)
    assert notices.filter([third_write], may_hold=False, now=10.5) == [append(to=2, commit=2, entries=1)]
    assert (notices.deadline, notices.release()) == (math.inf, [])


def test_a_later_commit_notice_replaces_a_delayed_one_without_extending_the_delay():
    notices = after_two_writes()
    assert notices.filter([append(to=2, commit=2)], may_hold=True, now=10) == []
    assert notices.filter([append(to=2, commit=3)], may_hold=True, now=10.9) == []
    assert (notices.deadline, notices.release()) == (11, [append(to=2, commit=3)])
    # The expected append did not come, so the next notice is not held.
    assert notices.filter([append(to=2, commit=4)], may_hold=True, now=11) == [append(to=2, commit=4)]


@pytest.mark.parametrize("kind", [MessageType.READ_INDEX_RESPONSE, MessageType.HEARTBEAT, MessageType.TIMEOUT_NOW])
def test_a_delayed_commit_notice_is_sent_before_any_other_message_to_its_follower(kind):
    notices = after_two_writes()
    notices.filter([append(to=2, commit=2), append(to=3, commit=2)], may_hold=True, now=10)
    sent = notices.filter([Message(kind, to=2)], may_hold=False, now=10)
    assert sent == [append(to=2, commit=2), Message(kind, to=2)]
    assert notices.release() == [append(to=3, commit=2)]


def test_commit_notices_are_not_delayed_while_a_follower_waits_for_its_forwarded_write():
    """Follower 3 is not waiting for anything, so all its notices are held."""
    notices = after_two_writes()
    notices.note_forwarded(member_id=2, index=3)
    sent = []
    for commit in (2, 3, 4):
        to_both = [append(to=2, commit=commit), append(to=3, commit=commit)]
        sent.append(notices.filter(to_both, may_hold=True, now=10))
    assert sent == [[append(to=2, commit=2)], [append(to=2, commit=3)], []]


def test_an_empty_append_without_a_new_commit_index_is_sent_immediately():
    assert after_two_writes().filter([append(to=2, commit=1)], may_hold=False, now=10) == [append(to=2, commit=1)]


@asynccontextmanager
async def without_heartbeats(directory: Path, delay_seconds: float) -> AsyncIterator[tuple[Group, MemberServer]]:
    """Yield a cluster and its leader after a few writes. No heartbeat delivers the commit index."""
    async with trio.open_nursery() as nursery:
        group = Group(
            directory,
            nursery,
            heartbeat_seconds=1000,
            election_seconds=10_000,
            commit_notice_delay_seconds=delay_seconds,
        )
        members = [await group.start(name) for name in NAMES]
        await until(lambda: all(len(member.replica.conf_state.voters) == 3 for member in members))
        members[0].replica.node.campaign()
        members[0].replica.hurry(0)
        leader = await group.leader()
        for _ in range(3):
            await submit(leader, PUT)
        yield group, leader
        for name in NAMES:
            await group.stop(name)
        nursery.cancel_scope.cancel()


async def test_clients_of_a_follower_never_wait_for_a_delayed_commit_notice(tmp_path):
    """The notice for the last write is delayed by 1000 s."""
    async with without_heartbeats(tmp_path, delay_seconds=1000) as (group, leader):
        reader, writer = (member for member in group.members.values() if member is not leader)
        # No notice is held for a write that both followers have synced before the leader.
        with trio.fail_after(20):
            while reader.replica.node.core.log.commit == leader.replica.node.core.log.commit:
                await submit(leader, PUT)
        revision = leader.store.revision
        assert reader.store.revision < revision
        read = AwaitableReply()
        reader.replica.pending.when_readable(lambda: read.reply(b"%d" % reader.store.revision), read)
        assert await outcome(read) == b"%d" % revision
        assert pb.PutResponse.FromString(await submit(writer, PUT)).header.revision == revision + 1


async def test_followers_apply_the_last_write_after_the_commit_notice_delay_without_heartbeats(tmp_path):
    """The helper has made three writes."""
    async with without_heartbeats(tmp_path, delay_seconds=0.1) as (group, _):
        await group.assert_converged()


async def test_the_commit_notice_of_a_lease_grant_is_not_delayed(tmp_path):
    """Delaying the notice by 1000 s would prevent convergence."""
    async with without_heartbeats(tmp_path, delay_seconds=1000) as (group, leader):
        await submit(leader, pb.LeaseGrantRequest(ID=7, TTL=60))
        await group.assert_converged()
