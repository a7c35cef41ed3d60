"""Transports over loopback, with peers that connect, exit, are unknown, belong to another cluster or are removed."""

from __future__ import annotations

import datetime
import gc
import os
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
import trio
from structlog.testing import capture_logs

from dualmode.edge.tls import ClientTls, ClientTlsOptions, ServerTls, TlsOptions
from dualmode.edge.tls.self_signed import self_signed_pair
from dualmode.errors import DualmodeError, NoSpaceError, StorageError
from dualmode.peer.data_dir_identity import HEADER, MISMATCH, DataDir
from dualmode.peer.member_state import MemberState
from dualmode.peer.pipeline import PEER_POSTS, PEER_WAITING_POSTS
from dualmode.peer.responses import has_data_dir_conflict
from dualmode.peer.transport import PEER_REMOTES
from dualmode.raft import Entry, EntryType, Message, MessageType
from dualmode.storage import file_archive
from tests.edge.certificates import Certificates, make
from tests.harness.waiting import until
from tests.peer.fakes import (
    A,
    B,
    FakeSnapshotSource,
    PeerNode,
    add_as_peers,
    open_streams,
    running_peer,
    snapshot_message,
    wait_until_connected,
)


def heartbeat(sender: int, to: int, commit: int = 0) -> Message:
    return Message(MessageType.HEARTBEAT, to=to, sender=sender, term=1, commit=commit, entries=[])


def append(sender: int, to: int, index: int) -> Message:
    entries = [Entry(EntryType.NORMAL, 1, index + 1, b"x" * 100)]
    return Message(
        MessageType.APPEND, to=to, sender=sender, term=1, log_term=1, index=index, entries=entries, commit=index
    )


async def assert_messages_are_exchanged(a: PeerNode, b: PeerNode) -> None:
    """Check that messages arrive in both directions, in order and on the right stream."""
    for sender, receiver in ((a, b), (b, a)):
        sender_id, to = sender.transport.identity.member_id, receiver.transport.identity.member_id
        receiver.receiver.messages.clear()
        appends = [append(sender_id, to, index) for index in range(5)]
        sender.transport.send([heartbeat(sender_id, to), *appends])
        await until(lambda receiver=receiver: len(receiver.receiver.messages) == 6)
        assert [message for message in receiver.receiver.messages if message.type is MessageType.APPEND] == appends
        assert [message.type for message in receiver.receiver.messages].count(MessageType.HEARTBEAT) == 1
        assert not sender.receiver.unreachable


async def test_two_members_exchange_messages(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        await wait_until_connected(a, b)
        await assert_messages_are_exchanged(a, b)
        assert a.transport.active_since(B) is not None
        assert a.transport.peers[B].counters.sent_bytes > 500
        assert b.transport.peers[A].counters.received_bytes > 500


@pytest.mark.slow
async def test_a_peer_that_cannot_be_dialled_is_present_while_it_posts_messages(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        a.transport.add_peer(B, [f"unix://{tmp_path}/former-address"])
        b.transport.add_peer(A, a.transport.identity.peer_urls)
        assert a.transport.active_since(B) is None
        b.transport.send([heartbeat(B, A)])
        await until(lambda: a.transport.active_since(B) is not None)
        await until(lambda: a.transport.active_since(B) is None)


async def test_a_peer_that_exits_is_reported_down_once(tmp_path: Path) -> None:
    """Leaving the inner block stops B. Although A fails to redial it many times, Raft gets a single report."""
    async with running_peer(A, tmp_path) as a:
        async with running_peer(B, tmp_path) as b:
            add_as_peers(a, b)
            await wait_until_connected(a, b)
            await assert_messages_are_exchanged(a, b)
        await until(lambda: a.transport.peers[B]._failed_dials > 6 and a.receiver.down)
        assert a.receiver.down == [B]


async def test_a_peer_that_only_closes_its_streams_is_not_reported_down(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        await wait_until_connected(a, b)
        for connection in list(b.server.connections):
            connection.abort()
        await wait_until_connected(a, b)
        await assert_messages_are_exchanged(a, b)
        assert a.receiver.down == []


async def test_messages_arrive_in_order_within_each_stream(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        await wait_until_connected(a, b)
        heartbeats = [heartbeat(A, B, commit) for commit in range(50)]
        appends = [append(A, B, index) for index in range(50)]
        for pair in zip(heartbeats, appends, strict=True):
            a.transport.send(pair)
        await until(lambda: len(b.receiver.messages) == 100)
        assert [message for message in b.receiver.messages if message.type is MessageType.HEARTBEAT] == heartbeats
        assert [message for message in b.receiver.messages if message.type is MessageType.APPEND] == appends


async def test_a_message_without_a_known_recipient_is_dropped(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        await wait_until_connected(a, b)
        a.transport.send([heartbeat(A, 0), heartbeat(A, 0x99), heartbeat(A, B)])
        await until(lambda: b.receiver.messages)
        assert b.receiver.messages == [heartbeat(A, B)]
        assert not a.receiver.unreachable


async def test_sending_to_unknown_members_creates_no_peers(tmp_path: Path) -> None:
    """Neither sending to an unknown ID nor adding the member's own ID creates a peer."""
    async with running_peer(A, tmp_path) as a:
        a.transport.send([heartbeat(A, B)])
        a.transport.send([heartbeat(A, B), heartbeat(A, 0xC)])
        a.transport.add_peer(A, ("http://127.0.0.1:1",))
        assert not a.transport.peers


async def test_messages_are_sent_by_http_post_while_no_stream_is_connected(tmp_path: Path) -> None:
    """A sender that is not a known member becomes a "remote": a peer that is reached only by POST, without streams."""
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        a.transport.add_peer(B, (b.url,))  # b does not know a, so it opens no streams to a
        a.transport.send([heartbeat(A, B)])
        await until(lambda: b.receiver.messages)
        assert b.receiver.messages == [Message(MessageType.HEARTBEAT, to=B, sender=A, term=1, entries=[])]
        await until(lambda: A in b.transport.peers)
        assert b.transport.peers[A].is_remote
        b.transport.send([heartbeat(B, A)])  # b can still reply
        await until(lambda: a.receiver.messages)
        assert open_streams(b, A) == set(), "b does not know a as a member, so it opens no streams"
        b.transport.add_peer(A, (a.url,))
        assert not b.transport.peers[A].is_remote
        await wait_until_connected(a, b)


async def test_posts_fail_over_to_the_next_url(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        a.transport.add_peer(B, ("http://127.0.0.1:1", b.url))
        a.transport.send([heartbeat(A, B)])
        await until(lambda: b.receiver.messages)


async def test_an_undeliverable_proposal_is_handed_back_to_the_sender(tmp_path: Path) -> None:
    """Nothing listens on port 1. Both messages are reported unreachable, but only the proposal is `returned`."""
    proposal = Message(MessageType.PROPOSAL, to=B, sender=A, entries=[Entry(data=b"x")])
    async with running_peer(A, tmp_path) as a:
        a.transport.add_peer(B, ("http://127.0.0.1:1",))
        a.transport.send([heartbeat(A, B), proposal])
        await until(lambda: len(a.receiver.unreachable) == 2)
        assert a.receiver.returned == [proposal]


async def test_a_possibly_delivered_message_is_not_posted_to_another_url(tmp_path: Path) -> None:
    # A forwarded proposal that is delivered twice would be applied twice.
    async def read_and_disconnect(stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            await stream.receive_some()

    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b, trio.open_nursery() as nursery:
        [listener] = await nursery.start(partial(trio.serve_tcp, read_and_disconnect, 0, host="127.0.0.1"))
        a.transport.add_remote(B, [f"http://127.0.0.1:{listener.socket.getsockname()[1]}", b.url])
        a.transport.send([Message(MessageType.PROPOSAL, to=B, sender=A, entries=[Entry(data=b"x")])])
        await until(lambda: a.receiver.unreachable or b.receiver.messages)
        assert b.receiver.messages == a.receiver.returned == []
        nursery.cancel_scope.cancel()


async def test_an_unreachable_peer_is_reported(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a:
        a.transport.add_peer(B, ("http://127.0.0.1:1",))
        a.transport.send([heartbeat(A, B)])
        await until(lambda: a.receiver.unreachable == [B])
        assert a.transport.peers[B].counters.send_failures == 1
        a.transport.add_peer(B, ())
        a.transport.send([heartbeat(A, B)])
        await until(lambda: a.receiver.unreachable == [B, B])


async def test_messages_beyond_the_limits_of_running_and_queued_posts_are_reported_unreachable(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a:
        a.transport.add_peer(B, ("http://127.0.0.1:1",))
        a.transport.send([heartbeat(A, B)] * (PEER_POSTS + PEER_WAITING_POSTS + 5))
        assert len(a.receiver.unreachable) == 5


@pytest.mark.slow
async def test_posts_use_a_bounded_number_of_connections(tmp_path: Path) -> None:
    """A peer added by `add_remote` has no streams, so every message is a POST. `PEER_POSTS` of them run at a time."""
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        a.transport.add_remote(B, (b.url,))
        for number in range(3):
            messages = [heartbeat(A, B, commit) for commit in range(PEER_WAITING_POSTS)]
            a.transport.send(messages)
            await until(lambda number=number: len(b.receiver.messages) == PEER_WAITING_POSTS * (number + 1))
        assert b.server.accepted <= PEER_POSTS
        assert not a.receiver.unreachable


async def test_a_proposal_is_handed_back_instead_of_queued_when_all_post_connections_are_busy(tmp_path: Path) -> None:
    """A peer added by `add_remote` has no streams, so every message is a POST. `PEER_POSTS` of them run at a time."""
    proposals = [Message(MessageType.PROPOSAL, to=B, sender=A, entries=[Entry(data=b"%d" % n)]) for n in range(9)]
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        a.transport.add_remote(B, (b.url,))
        a.transport.send(proposals)
        assert a.receiver.returned == proposals[PEER_POSTS:]
        await until(lambda: len(b.receiver.messages) == PEER_POSTS)


async def test_a_message_for_a_peer_that_is_down_fails_immediately(tmp_path: Path) -> None:
    """Once the peer's streams have failed to connect, `send` reports it unreachable without a dial of its own.

    The loop repeats until the report arrives synchronously, and times out if it never does.
    """
    async with running_peer(A, tmp_path) as a:
        a.transport.add_peer(B, ("http://127.0.0.1:1",))
        unreachable: list[int] = a.receiver.unreachable
        with trio.fail_after(10):
            while True:
                unreachable.clear()
                a.transport.send([heartbeat(A, B)])
                if unreachable:
                    break
                await until(lambda: unreachable)


async def test_a_peer_that_stops_reading_is_reported_unreachable(tmp_path: Path) -> None:
    """With a limit of -1 unsent bytes, every stream counts as backed up."""
    async with running_peer(A, tmp_path, unsent_bytes=-1) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        await wait_until_connected(a, b)
        a.transport.send([heartbeat(A, B)])
        assert a.receiver.unreachable == [B]
        assert a.transport.peers[B].counters.send_failures == 1


async def test_a_peer_reconnects_after_restarting_at_the_same_address(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a:
        async with running_peer(B, tmp_path) as b:
            add_as_peers(a, b)
            await wait_until_connected(a, b)
            address = b.url.removeprefix("http://")
        await until(lambda: a.transport.active_since(B) is None)
        await until(lambda: not open_streams(a, B))
        assert a.transport.peers[B].counters.disconnects == 1
        a.transport.send([heartbeat(A, B)])
        await until(lambda: a.receiver.unreachable)
        a.receiver.unreachable.clear()
        async with running_peer(B, tmp_path, address=address) as b:
            b.transport.add_peer(A, (a.url,))
            await wait_until_connected(a, b)
            await assert_messages_are_exchanged(a, b)


async def test_a_peer_reconnects_after_changing_its_address(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a:
        async with running_peer(B, tmp_path) as b:
            add_as_peers(a, b)
            await wait_until_connected(a, b)
        async with running_peer(B, tmp_path) as b:
            add_as_peers(a, b)
            await wait_until_connected(a, b)


async def test_members_of_different_clusters_exchange_no_messages(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path, cluster_id=0xC2) as b:
        add_as_peers(a, b)
        a.transport.send([heartbeat(A, B)])
        await until(lambda: a.receiver.unreachable == [B])
        assert not b.receiver.messages
        assert not open_streams(a, B)
        assert a.transport.active_since(B) is None
        assert not a.receiver.is_self_removed


@pytest.mark.parametrize("version", ["2.3.0", "nonsense"])
async def test_a_peer_with_an_old_or_invalid_version_is_rejected(tmp_path: Path, version: str) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path, version=version) as b:
        add_as_peers(a, b)
        b.transport.send([heartbeat(B, A)])
        await until(lambda: b.receiver.unreachable == [A])
        assert not a.receiver.messages
        assert not open_streams(a, B)


async def test_a_removed_member_is_notified_on_its_stream(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        await wait_until_connected(a, b)
        a.receiver.removed.add(B)
        a.transport.remove_peer(B)
        await until(lambda: b.receiver.is_self_removed)
        assert B not in a.transport.peers


async def test_a_late_response_to_a_removed_peer_does_not_lock_out_its_replacement(tmp_path: Path) -> None:
    """A POST to the removed member is refused by the new one, which has the same address."""
    async with running_peer(A, tmp_path) as a:
        data_dirs, new_header = a.transport.identity.data_dirs, b"new run - -"
        data_dirs.own = DataDir("a")
        a.transport.add_peer(B, ("http://127.0.0.1:1",))
        removed = a.transport.peers[B]
        a.transport.remove_peer(B)
        removed.refused(412, MISMATCH, new_header)
        assert data_dirs.conflict(B + 1, new_header) is None


@pytest.mark.parametrize("is_stream", [False, True])
async def test_only_a_request_that_names_this_member_shows_that_it_was_restored(tmp_path: Path, is_stream) -> None:
    """A POST names no member, and may have been meant for the one that this member has replaced at its address."""
    async with running_peer(A, tmp_path) as a:
        a.transport.identity.data_dirs.own = DataDir("new")
        a.transport.add_peer(B, ("http://127.0.0.1:1",))
        head = {HEADER: b"b run - old", b"x-raft-to": b"%x" % A if is_stream else None}
        with capture_logs() as lines:
            assert has_data_dir_conflict(a.transport, head, B)
        assert any("restored from a backup" in line["error"] for line in lines) is is_stream


async def test_a_removed_member_is_notified_when_it_dials(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        a.receiver.removed.add(B)
        b.transport.add_peer(A, (a.url,))
        await until(lambda: b.receiver.is_self_removed)


async def test_a_removed_member_is_notified_when_it_posts(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        a.receiver.removed.add(B)
        b.transport.add_remote(A, (a.url,))
        b.transport.send([heartbeat(B, A)])
        await until(lambda: b.receiver.is_self_removed)
        assert not a.receiver.messages
        assert B not in a.transport.peers


async def test_the_set_of_peers_follows_the_membership(tmp_path: Path) -> None:
    """`set_peers` replaces the members (B by 0xC), skips the member itself and keeps non-member "remotes" (0xD)."""
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        await wait_until_connected(a, b)
        a.transport.add_remote(0xD, ("http://127.0.0.1:1",))
        a.transport.set_peers([(A, (a.url,)), (0xC, ("http://127.0.0.1:1",))])
        assert set(a.transport.peers) == {0xC, 0xD}
        await until(lambda: b.transport.active_since(A) is None)
        a.transport.add_peer(B, ("http://127.0.0.1:1",))
        a.transport.add_peer(B, (b.url,))
        assert a.transport.peers[B].peer_urls == (b.url,)
        a.transport.add_peer(A, (a.url,))
        assert A not in a.transport.peers


async def test_removing_one_peer_keeps_the_other_connected(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b, running_peer(0xC, tmp_path) as c:
        add_as_peers(a, b, c)
        for one, other in ((a, b), (a, c), (b, c)):
            await wait_until_connected(one, other)
        a.transport.set_peers([(B, [b.url])])
        assert set(a.transport.peers) == {B}
        await until(lambda: c.transport.active_since(A) is None)
        await assert_messages_are_exchanged(a, b)


async def test_the_number_of_peers_that_are_not_yet_members_is_bounded(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a:
        for member_id in range(100, 100 + 2 * PEER_REMOTES):
            a.transport.add_remote(member_id, ("http://127.0.0.1:1",))
        assert len(a.transport.peers) == PEER_REMOTES
        assert a.transport.identity.peer_urls == (a.url,)


# --- Snapshots ------------------------------------------------------------------------------------------------


TWENTY_CHUNKS = tuple(bytes([number]) * 100_000 for number in range(20))


@pytest.mark.parametrize("chunks", [(), (b"x",), (b"a" * 70_000, b"b" * 300_000, b"c"), TWENTY_CHUNKS], ids=len)
async def test_a_snapshot_arrives_intact_and_is_counted_by_both_members(
    tmp_path: Path, chunks: tuple[bytes, ...]
) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        source = FakeSnapshotSource(*chunks)
        a.transport.send_snapshot(snapshot_message(A, B), source)
        await until(lambda: a.receiver.snapshots)
        assert a.receiver.snapshots == [(B, True)]
        [(message, content)] = b.receiver.received
        assert message.snapshot == snapshot_message(A, B).snapshot
        assert content == b"".join(chunks)
        assert list(b.snapshot_dir.iterdir()) == []
        assert source.is_closed
        assert a.transport.peers[B].counters.sent_snapshots.done == 1
        assert b.transport.peers[A].counters.received_snapshots.done == 1
        assert a.transport.peers[B].counters.sent_snapshots.seconds.count == 1
        assert b.transport.peers[A].counters.received_snapshots.seconds.count == 1


def store_files(directory: Path, content: bytes) -> FakeSnapshotSource:
    (directory / "1.sst").write_bytes(content)
    source = FakeSnapshotSource(*file_archive.pack(directory, ["1.sst"]))
    source.is_store_files = True
    return source


@pytest.mark.parametrize(
    ("error", "is_refused"), [(None, False), (StorageError("damaged"), True), (NoSpaceError("full"), False)]
)
async def test_a_stores_files_arrive_and_are_refused_only_if_a_database_could_do_better(
    tmp_path: Path, error: StorageError | None, is_refused: bool
) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        content, b.receiver.error = bytes(range(256)) * 5000, error
        a.transport.send_snapshot(snapshot_message(A, B), source := store_files(tmp_path, content))
        await until(lambda: a.receiver.snapshots)
        assert (a.receiver.snapshots, source.is_refused) == ([(B, error is None)], is_refused)
        assert source.is_delivered == (error is None)
        assert [data for _, data in b.receiver.received] == ([] if error else [content])
        assert list(b.snapshot_dir.iterdir()) == []


async def test_files_that_were_damaged_on_their_way_leave_nothing_behind(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        source = store_files(tmp_path, b"rows")
        source._chunks = tuple(chunk.replace(b"rows", b"sows") for chunk in source._chunks)
        a.transport.send_snapshot(snapshot_message(A, B), source)
        await until(lambda: a.receiver.snapshots)
        assert (a.receiver.snapshots, b.receiver.received, list(b.snapshot_dir.iterdir())) == ([(B, False)], [], [])


async def test_a_peer_reports_the_format_of_its_files_and_its_space(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        b.service.state = lambda: MemberState("3.6.0", 1, 1, 1, 0, file_format="theirs", snapshot_space_bytes=0)
        assert (await a.transport.state_of(B), await a.transport.state_of(0xC)) == (b.service.state(), None)


@pytest.mark.parametrize("has_files", [False, True])
@pytest.mark.parametrize(
    ("free_bytes", "store_bytes", "fits"),
    [(12_000, 0, True), (10_500, 0, False), (3000, 5000, True), (1500, 5000, False)],
)
async def test_a_snapshot_uses_the_receivers_reserve_only_to_replace_a_larger_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_files: bool, free_bytes: int, store_bytes: int, fits: bool
) -> None:
    """The snapshot has 1,000 bytes, and the reserve 10,000."""

    def disk_status(path: Path) -> os.statvfs_result:
        free = free_bytes - sum(one.stat().st_size for one in path.rglob("*") if one.is_file())
        return os.statvfs_result((1, 1, 100_000, free, free, 0, 0, 0, 0, 255))

    monkeypatch.setattr("dualmode.runtime.platform.disk_status", disk_status)
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        b.service.state = lambda: MemberState("3.6.0", 1, store_bytes, 1, 0)
        source = store_files(tmp_path, bytes(1000)) if has_files else FakeSnapshotSource(bytes(1000))
        a.transport.send_snapshot(snapshot_message(A, B), source)
        await until(lambda: a.receiver.snapshots)
        assert (a.receiver.snapshots, list(b.snapshot_dir.iterdir())) == ([(B, fits)], [])


async def test_a_transfer_ends_when_the_receiver_learns_of_a_later_term(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        b.receiver.term = iter((2, 3)).__next__
        a.transport.send_snapshot(snapshot_message(A, B), source := store_files(tmp_path, bytes(8_000_000)))
        await until(lambda: a.receiver.snapshots)
        assert (a.receiver.snapshots, source.is_refused) == ([(B, False)], False)
        assert (b.receiver.received, list(b.snapshot_dir.iterdir())) == ([], [])


async def test_files_that_cannot_fit_are_refused_as_soon_as_their_size_arrives(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        source = FakeSnapshotSource((1 << 62).to_bytes(8))
        source.is_store_files = True
        with capture_logs() as logs:
            a.transport.send_snapshot(snapshot_message(A, B), source)
            await until(lambda: a.receiver.snapshots)
        assert f"needs at least {1 << 62} bytes" in str(logs)


@pytest.mark.full
async def test_a_snapshot_times_out_only_once_its_bytes_stop_arriving(tmp_path: Path) -> None:
    """For three timeouts, the peer reads so slowly that the sender's buffer never has room for more."""
    has_stopped = trio.Event()

    async def read_slowly(stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            if b"/raft/snapshot" in await stream.receive_some():
                for _ in range(60):
                    await trio.sleep(0.05)
                    await stream.receive_some(8192)
                has_stopped.set()
        await trio.sleep_forever()

    async with running_peer(A, tmp_path, write_seconds=1) as a, trio.open_nursery() as nursery:
        [listener] = await nursery.start(partial(trio.serve_tcp, read_slowly, 0, host="127.0.0.1"))
        listener.socket.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_RCVBUF, 8192)
        a.transport.add_peer(B, (f"http://127.0.0.1:{listener.socket.getsockname()[1]}",))
        a.transport.send_snapshot(snapshot_message(A, B), FakeSnapshotSource(*[bytes(1 << 20)] * 64))
        await until(lambda: a.receiver.snapshots, 30)
        assert has_stopped.is_set()
        assert a.receiver.snapshots == [(B, False)]
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_a_slow_disk_of_the_sender_is_no_stall_of_the_peer(tmp_path: Path) -> None:
    class SlowSource(FakeSnapshotSource):
        async def chunks(self):
            yield b"first"
            await trio.sleep(2)
            yield b"last"

    async with running_peer(A, tmp_path, write_seconds=1) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        a.transport.send_snapshot(snapshot_message(A, B), SlowSource())
        await until(lambda: a.receiver.snapshots, 30)
        assert a.receiver.snapshots == [(B, True)]


@pytest.mark.parametrize(("store_bytes", "is_accepted"), [(0, False), (1 << 45, True)])
async def test_a_larger_store_has_more_time_to_be_loaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, store_bytes: int, is_accepted: bool
) -> None:
    monkeypatch.setattr("dualmode.peer.transport.PEER_SNAPSHOT_RESPONSE_SECONDS", 0.01)
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)

        async def load(message: Message, file: Path) -> None:
            await trio.sleep(0.1 if is_accepted else 1000)

        b.receiver.receive_snapshot = load
        source = FakeSnapshotSource(b"x")
        source.store_bytes = store_bytes
        a.transport.send_snapshot(snapshot_message(A, B), source)
        await until(lambda: a.receiver.snapshots)
        assert a.receiver.snapshots == [(B, is_accepted)]


async def test_a_snapshot_fails_over_to_a_working_address(tmp_path: Path) -> None:
    """Failover is immediate if the first address is dead, and on the next attempt if another server responds there.

    `receiver.snapshots` lists the (peer, succeeded) result of each attempt.
    """

    async def refuse(stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            await stream.receive_some()
            await stream.send_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")

    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b, trio.open_nursery() as nursery:
        [listener] = await nursery.start(partial(trio.serve_tcp, refuse, 0, host="127.0.0.1"))
        a.transport.add_peer(B, ("http://127.0.0.1:1", b.url))
        a.transport.send_snapshot(snapshot_message(A, B), FakeSnapshotSource(b"x"))
        await until(lambda: a.receiver.snapshots)
        a.transport.remove_peer(B)
        a.transport.add_peer(B, (f"http://127.0.0.1:{listener.socket.getsockname()[1]}", b.url))
        for tries in (2, 3):
            a.transport.send_snapshot(snapshot_message(A, B), FakeSnapshotSource(b"x"))
            await until(lambda tries=tries: len(a.receiver.snapshots) == tries)
        assert a.receiver.snapshots == [(B, True), (B, False), (B, True)]
        assert len(b.receiver.received) == 2
        nursery.cancel_scope.cancel()


async def test_removing_a_peer_ends_its_snapshot_transfer(tmp_path: Path) -> None:
    """The receiver is frozen. The leader retains its log until the transfer is reported, or times out."""
    has_arrived = trio.Event()

    async def freeze(stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            if b"/raft/snapshot" in await stream.receive_some():
                has_arrived.set()
        await trio.sleep_forever()

    async with running_peer(A, tmp_path) as a, trio.open_nursery() as nursery:
        [listener] = await nursery.start(partial(trio.serve_tcp, freeze, 0, host="127.0.0.1"))
        a.transport.add_peer(B, (f"http://127.0.0.1:{listener.socket.getsockname()[1]}",))
        source = FakeSnapshotSource(b"x")
        a.transport.send_snapshot(snapshot_message(A, B), source)
        await until(has_arrived.is_set)
        a.transport.remove_peer(B)
        await until(lambda: a.receiver.snapshots)
        assert (a.receiver.snapshots, source.is_closed) == ([(B, False)], True)
        nursery.cancel_scope.cancel()


async def test_an_interrupted_snapshot_leaves_nothing_behind(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        source = FakeSnapshotSource(b"a" * 500_000, OSError("the disk is gone"))
        a.transport.send_snapshot(snapshot_message(A, B), source)
        await until(lambda: a.receiver.snapshots)
        assert a.receiver.snapshots == [(B, False)]
        assert a.receiver.unreachable == [B]
        assert source.is_closed
        await until(lambda: list(b.snapshot_dir.iterdir()) == [])
        assert not b.receiver.received
        a.transport.send_snapshot(snapshot_message(A, B), FakeSnapshotSource(b"whole"))  # the next snapshot succeeds
        await until(lambda: b.receiver.received)


@pytest.mark.slow
async def test_a_snapshot_fails_if_the_receiver_dies(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a:
        async with running_peer(B, tmp_path) as b:
            add_as_peers(a, b)
            gate = trio.Event()

            class Waiting(FakeSnapshotSource):
                async def chunks(self) -> AsyncIterator[bytes]:
                    yield b"a" * 100_000
                    await gate.wait()
                    for _ in range(200):
                        yield b"b" * 100_000

            source = Waiting()
            a.transport.send_snapshot(snapshot_message(A, B), source)
            await until(lambda: list(b.snapshot_dir.iterdir()))
        gate.set()
        await until(lambda: a.receiver.snapshots)
        assert a.receiver.snapshots == [(B, False)]
        assert source.is_closed
        assert list(b.snapshot_dir.iterdir()) == []
    gc.collect()  # a leaked resource would cause a warning here


@pytest.mark.parametrize("error", [StorageError("damaged"), DualmodeError("of no use")])
async def test_a_snapshot_that_the_receiver_cannot_install_is_reported_as_failed(
    tmp_path: Path, error: DualmodeError
) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        add_as_peers(a, b)
        b.receiver.error = error
        a.transport.send_snapshot(snapshot_message(A, B), FakeSnapshotSource(b"x"))
        await until(lambda: a.receiver.snapshots)
        assert a.receiver.snapshots == [(B, False)]


@pytest.mark.parametrize("urls", [(), ("http://127.0.0.1:1",)])
async def test_a_snapshot_to_an_unknown_or_unreachable_peer_fails_and_closes_its_file(
    tmp_path: Path, urls: tuple[str, ...]
) -> None:
    async with running_peer(A, tmp_path) as a:
        if urls:
            a.transport.add_peer(B, urls)
        source = FakeSnapshotSource(b"x")
        a.transport.send_snapshot(snapshot_message(A, B), source)
        await until(lambda: a.receiver.snapshots)
        assert a.receiver.snapshots == [(B, False)]
        assert source.is_closed


async def test_a_snapshot_from_a_removed_member_is_refused(tmp_path: Path) -> None:
    async with running_peer(A, tmp_path) as a, running_peer(B, tmp_path) as b:
        b.receiver.removed.add(A)
        a.transport.add_peer(B, (b.url,))
        a.transport.send_snapshot(snapshot_message(A, B), FakeSnapshotSource(b"x"))
        await until(lambda: a.receiver.snapshots)
        assert a.receiver.snapshots == [(B, False)]
        assert a.receiver.is_self_removed
        assert not b.receiver.received


# --- TLS ------------------------------------------------------------------------------------------------------


def server_tls(certificates: Certificates, **more: object) -> ServerTls:
    settings = TlsOptions(
        certificates.cert,
        certificates.key,
        trusted_ca_file=certificates.ca,
        client_cert_auth=True,
        **more,  # type: ignore[arg-type]
    )
    return ServerTls(settings, lambda text: None)


def client_tls(certificates: Certificates, with_certificate: bool = True) -> ClientTls:
    pair = (certificates.client_cert, certificates.client_key) if with_certificate else ("", "")
    return ClientTls(ClientTlsOptions(certificates.ca, *pair, protocols=("http/1.1",)))


async def test_members_communicate_over_mutual_tls(tmp_path: Path) -> None:
    certificates = make(tmp_path / "tls")
    server, client = server_tls(certificates), lambda: client_tls(certificates)
    async with (
        running_peer(A, tmp_path, server_tls=server, client_tls=client) as a,
        running_peer(B, tmp_path, server_tls=server, client_tls=client) as b,
    ):
        add_as_peers(a, b)
        await wait_until_connected(a, b)
        await assert_messages_are_exchanged(a, b)
        a.transport.send_snapshot(snapshot_message(A, B), FakeSnapshotSource(b"x" * 200_000))
        await until(lambda: a.receiver.snapshots)
        assert a.receiver.snapshots == [(B, True)]


async def test_a_peer_without_a_client_certificate_is_rejected(tmp_path: Path) -> None:
    certificates = make(tmp_path / "tls")
    server = server_tls(certificates)
    async with (
        running_peer(A, tmp_path, server_tls=server, client_tls=lambda: client_tls(certificates)) as a,
        running_peer(B, tmp_path, server_tls=server, client_tls=lambda: client_tls(certificates, False)) as b,
    ):
        add_as_peers(a, b)
        b.transport.send([heartbeat(B, A)])
        await until(lambda: b.receiver.unreachable == [A])
        assert not a.receiver.messages
        assert not open_streams(a, B)


@pytest.mark.parametrize(("name", "is_accepted"), [("alice", True), ("bob", False)])
async def test_only_allowed_common_names_are_accepted(tmp_path: Path, name: str, is_accepted: bool) -> None:
    """The client certificate's common name is "alice"."""
    certificates = make(tmp_path / "tls")
    server, client = server_tls(certificates, allowed_common_names=(name,)), lambda: client_tls(certificates)
    async with (
        running_peer(A, tmp_path, server_tls=server, client_tls=client) as a,
        running_peer(B, tmp_path, server_tls=server, client_tls=client) as b,
    ):
        a.transport.add_peer(B, (b.url,))
        a.transport.send([heartbeat(A, B)])
        if is_accepted:
            await until(lambda: b.receiver.messages)
        else:
            await until(lambda: a.receiver.unreachable == [B])
            assert not b.receiver.messages


async def test_members_with_self_signed_certificates_communicate(tmp_path: Path) -> None:
    now = datetime.datetime.now(datetime.UTC)
    pair = self_signed_pair(tmp_path / "fixtures", ["127.0.0.1"], now, 1)
    server = ServerTls(TlsOptions(*pair), lambda text: None)

    def client() -> ClientTls:
        return ClientTls(ClientTlsOptions(insecure_skip_verify=True, protocols=("http/1.1",)))

    async with (
        running_peer(A, tmp_path, server_tls=server, client_tls=client) as a,
        running_peer(B, tmp_path, server_tls=server, client_tls=client) as b,
    ):
        add_as_peers(a, b)
        await wait_until_connected(a, b)
        await assert_messages_are_exchanged(a, b)


# --- Invalid responses ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "response",
    [
        b"",
        b"\xff\xfe\x00" * 50,
        b"HTTP/1.1 200 OK\r\n",
        b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\nzz\r\n",
        b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n9\r\n\xff\xff\xff\xff\xff\xff\xff\xff\xff\r\n",
        b"HTTP/1.1 100 Continue\r\n\r\n",
        b"HTTP/1.1 500 Oops\r\ncontent-length: 3\r\n\r\nno\n",
        b"HTTP/1.1 204 No Content\r\n\r\n",
        b"x" * 200_000,
    ],
)
async def test_a_peer_is_redialed_after_any_invalid_response(tmp_path: Path, response: bytes) -> None:
    """No response from a peer's address may stop the transport."""
    dialled = 0

    async def respond(stream: trio.SocketStream) -> None:
        nonlocal dialled
        dialled += 1
        async with stream:
            try:
                await stream.receive_some(4096)
                await stream.send_all(response)
            except trio.BrokenResourceError:
                pass

    async with running_peer(A, tmp_path) as a, trio.open_nursery() as nursery:
        [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, respond, [listener])
        a.transport.add_peer(B, (f"http://127.0.0.1:{listener.socket.getsockname()[1]}",))
        a.transport.send([heartbeat(A, B)])
        await until(lambda: dialled > 4)
        nursery.cancel_scope.cancel()
