"""Transports over loopback, with peers that connect, exit, are unknown, belong to another cluster or are removed."""

from __future__ import annotations

import datetime
import gc
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
import trio

from dualmode.edge.tls import ClientTls, ClientTlsOptions, ServerTls, TlsOptions
from dualmode.edge.tls.self_signed import self_signed_pair
from dualmode.errors import DualmodeError, StorageError
from dualmode.peer.outbound_stream import APPEND, MESSAGE
from dualmode.peer.pipeline import PEER_POSTS, PEER_WAITING_POSTS
from dualmode.peer.transport import PEER_REMOTES
from dualmode.raft import ConfState, Entry, EntryType, Message, MessageType, Snapshot, SnapshotMetadata
from tests.edge.certificates import Certificates, make
from tests.peer.fakes import End, introduce, speaking

A, B = 0xA, 0xB


async def until(condition: Callable[[], object]) -> None:
    """Wait until `condition` holds."""
    with trio.fail_after(15):
        while not condition():  # noqa: ASYNC110  # the code under test sets no event
            await trio.sleep(0.005)


def heartbeat(sender: int, to: int, commit: int = 0) -> Message:
    return Message(MessageType.HEARTBEAT, to=to, sender=sender, term=1, commit=commit, entries=[])


def append(sender: int, to: int, index: int) -> Message:
    entries = [Entry(EntryType.NORMAL, 1, index + 1, b"x" * 100)]
    return Message(
        MessageType.APPEND, to=to, sender=sender, term=1, log_term=1, index=index, entries=entries, commit=index
    )


def streams(end: End, other: int) -> set[str]:
    """Return the kinds of streams that `other` reads from this end."""
    peer = end.transport.peers.get(other)
    return set() if peer is None else set(peer._attached)


async def connected(a: End, b: End) -> None:
    both = {MESSAGE, APPEND}
    ids = [end.transport.identity.member_id for end in (a, b)]
    await until(lambda: streams(a, ids[1]) == streams(b, ids[0]) == both)


async def check_talk(a: End, b: End) -> None:
    """Check that messages arrive in both directions, in order and on the right stream."""
    for sender, receiver in ((a, b), (b, a)):
        own, to = sender.transport.identity.member_id, receiver.transport.identity.member_id
        receiver.heard.messages.clear()
        appends = [append(own, to, index) for index in range(5)]
        sender.transport.send([heartbeat(own, to), *appends])
        await until(lambda receiver=receiver: len(receiver.heard.messages) == 6)
        assert [one for one in receiver.heard.messages if one.type is MessageType.APPEND] == appends
        assert [one.type for one in receiver.heard.messages].count(MessageType.HEARTBEAT) == 1
        assert not sender.heard.unreachable


async def test_two_members_exchange_messages(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b:
        introduce(a, b)
        await connected(a, b)
        await check_talk(a, b)
        assert a.transport.active_since(B) is not None
        assert a.transport.peers[B].counters.sent_bytes > 500
        assert b.transport.peers[A].counters.received_bytes > 500


async def test_a_peer_that_exits_is_reported_down_once(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a:
        async with speaking(B, tmp_path) as b:
            introduce(a, b)
            await connected(a, b)
            await check_talk(a, b)
        await until(lambda: a.transport.peers[B]._failed_dials > 6 and a.heard.down)
        assert a.heard.down == [B]


async def test_a_peer_that_only_closes_its_streams_is_not_reported_down(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b:
        introduce(a, b)
        await connected(a, b)
        for connection in list(b.server.connections):
            connection.abort()
        await connected(a, b)
        await check_talk(a, b)
        assert a.heard.down == []


async def test_messages_arrive_in_order_within_each_stream(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b:
        introduce(a, b)
        await connected(a, b)
        beats = [heartbeat(A, B, commit) for commit in range(50)]
        appends = [append(A, B, index) for index in range(50)]
        for pair in zip(beats, appends, strict=True):
            a.transport.send(pair)
        await until(lambda: len(b.heard.messages) == 100)
        assert [one for one in b.heard.messages if one.type is MessageType.HEARTBEAT] == beats
        assert [one for one in b.heard.messages if one.type is MessageType.APPEND] == appends


async def test_a_message_without_a_known_recipient_is_dropped(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b:
        introduce(a, b)
        await connected(a, b)
        a.transport.send([heartbeat(A, 0), heartbeat(A, 0x99), heartbeat(A, B)])
        await until(lambda: b.heard.messages)
        assert b.heard.messages == [heartbeat(A, B)]
        assert not a.heard.unreachable


async def test_sending_to_unknown_members_creates_no_peers(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a:
        a.transport.send([heartbeat(A, B)])
        a.transport.send([heartbeat(A, B), heartbeat(A, 0xC)])
        a.transport.add_peer(A, ("http://127.0.0.1:1",))
        assert not a.transport.peers


async def test_messages_are_posted_while_no_stream_is_connected(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b:
        a.transport.add_peer(B, (b.url,))  # b does not know a, so it opens no streams to a
        a.transport.send([heartbeat(A, B)])
        await until(lambda: b.heard.messages)
        assert b.heard.messages == [Message(MessageType.HEARTBEAT, to=B, sender=A, term=1, entries=[])]
        await until(lambda: A in b.transport.peers)
        assert b.transport.peers[A].is_remote
        b.transport.send([heartbeat(B, A)])  # b can still reply
        await until(lambda: a.heard.messages)
        assert streams(b, A) == set(), "no member that b knows of: it gets no streams"
        b.transport.add_peer(A, (a.url,))
        assert not b.transport.peers[A].is_remote
        await connected(a, b)


async def test_posts_fail_over_to_the_next_url(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b:
        a.transport.add_peer(B, ("http://127.0.0.1:1", b.url))
        a.transport.send([heartbeat(A, B)])
        await until(lambda: b.heard.messages)


async def test_an_undeliverable_proposal_is_returned(tmp_path: Path) -> None:
    proposal = Message(MessageType.PROPOSAL, to=B, sender=A, entries=[Entry(data=b"x")])
    async with speaking(A, tmp_path) as a:
        a.transport.add_peer(B, ("http://127.0.0.1:1",))
        a.transport.send([heartbeat(A, B), proposal])
        await until(lambda: len(a.heard.unreachable) == 2)
        assert a.heard.returned == [proposal]


async def test_a_possibly_delivered_message_is_not_posted_to_another_url(tmp_path: Path) -> None:
    # A forwarded proposal that is delivered twice would be applied twice.
    async def take_and_hang_up(stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            await stream.receive_some()

    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b, trio.open_nursery() as nursery:
        [listener] = await nursery.start(partial(trio.serve_tcp, take_and_hang_up, 0, host="127.0.0.1"))
        a.transport.add_remote(B, [f"http://127.0.0.1:{listener.socket.getsockname()[1]}", b.url])
        a.transport.send([Message(MessageType.PROPOSAL, to=B, sender=A, entries=[Entry(data=b"x")])])
        await until(lambda: a.heard.unreachable or b.heard.messages)
        assert b.heard.messages == a.heard.returned == []
        nursery.cancel_scope.cancel()


async def test_an_unreachable_peer_is_reported(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a:
        a.transport.add_peer(B, ("http://127.0.0.1:1",))
        a.transport.send([heartbeat(A, B)])
        await until(lambda: a.heard.unreachable == [B])
        assert a.transport.peers[B].counters.send_failures == 1
        a.transport.add_peer(B, ())
        a.transport.send([heartbeat(A, B)])
        await until(lambda: a.heard.unreachable == [B, B])


async def test_in_flight_posts_are_bounded(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a:
        a.transport.add_peer(B, ("http://127.0.0.1:1",))
        a.transport.send([heartbeat(A, B)] * (PEER_POSTS + PEER_WAITING_POSTS + 5))
        assert len(a.heard.unreachable) == 5


@pytest.mark.slow
async def test_posts_use_a_bounded_number_of_connections(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b:
        a.transport.add_remote(B, (b.url,))
        for number in range(3):
            messages = [heartbeat(A, B, commit) for commit in range(PEER_WAITING_POSTS)]
            a.transport.send(messages)
            await until(lambda number=number: len(b.heard.messages) == PEER_WAITING_POSTS * (number + 1))
        assert b.server.accepted <= PEER_POSTS
        assert not a.heard.unreachable


async def test_a_proposal_that_would_be_queued_is_returned(tmp_path: Path) -> None:
    proposals = [Message(MessageType.PROPOSAL, to=B, sender=A, entries=[Entry(data=b"%d" % n)]) for n in range(9)]
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b:
        a.transport.add_remote(B, (b.url,))
        a.transport.send(proposals)
        assert a.heard.returned == proposals[PEER_POSTS:]
        await until(lambda: len(b.heard.messages) == PEER_POSTS)


async def test_a_message_for_a_peer_that_is_down_fails_immediately(tmp_path: Path) -> None:
    """The peer's streams are redialed continuously, so a message does not trigger a dial of its own."""
    async with speaking(A, tmp_path) as a:
        a.transport.add_peer(B, ("http://127.0.0.1:1",))
        told: list[int] = a.heard.unreachable
        with trio.fail_after(10):
            while True:
                told.clear()
                a.transport.send([heartbeat(A, B)])
                if told:
                    break
                await until(lambda: told)


async def test_a_peer_that_stops_reading_is_reported_unreachable(tmp_path: Path) -> None:
    async with speaking(A, tmp_path, unsent_bytes=-1) as a, speaking(B, tmp_path) as b:
        introduce(a, b)
        await connected(a, b)
        a.transport.send([heartbeat(A, B)])
        assert a.heard.unreachable == [B]
        assert a.transport.peers[B].counters.send_failures == 1


async def test_a_peer_reconnects_after_restarting_at_the_same_address(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a:
        async with speaking(B, tmp_path) as b:
            introduce(a, b)
            await connected(a, b)
            address = b.url.removeprefix("http://")
        await until(lambda: a.transport.active_since(B) is None)
        await until(lambda: not streams(a, B))
        assert a.transport.peers[B].counters.disconnects == 1
        a.transport.send([heartbeat(A, B)])
        await until(lambda: a.heard.unreachable)
        a.heard.unreachable.clear()
        async with speaking(B, tmp_path, address=address) as b:
            b.transport.add_peer(A, (a.url,))
            await connected(a, b)
            await check_talk(a, b)


async def test_a_peer_reconnects_after_changing_its_address(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a:
        async with speaking(B, tmp_path) as b:
            introduce(a, b)
            await connected(a, b)
        async with speaking(B, tmp_path) as b:
            introduce(a, b)
            await connected(a, b)


async def test_members_of_different_clusters_exchange_no_messages(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path, cluster_id=0xC2) as b:
        introduce(a, b)
        a.transport.send([heartbeat(A, B)])
        await until(lambda: a.heard.unreachable == [B])
        assert not b.heard.messages
        assert not streams(a, B)
        assert a.transport.active_since(B) is None
        assert not a.heard.is_out


@pytest.mark.parametrize("version", ["2.3.0", "nonsense"])
async def test_a_peer_with_an_old_or_invalid_version_is_rejected(tmp_path: Path, version: str) -> None:
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path, version=version) as b:
        introduce(a, b)
        b.transport.send([heartbeat(B, A)])
        await until(lambda: b.heard.unreachable == [A])
        assert not a.heard.messages
        assert not streams(a, B)


async def test_a_removed_member_is_notified_on_its_stream(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b:
        introduce(a, b)
        await connected(a, b)
        a.heard.removed.add(B)
        a.transport.remove_peer(B)
        await until(lambda: b.heard.is_out)
        assert B not in a.transport.peers


async def test_a_removed_member_is_notified_when_it_dials(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b:
        a.heard.removed.add(B)
        b.transport.add_peer(A, (a.url,))
        await until(lambda: b.heard.is_out)


async def test_a_removed_member_is_notified_when_it_posts(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b:
        a.heard.removed.add(B)
        b.transport.add_remote(A, (a.url,))
        b.transport.send([heartbeat(B, A)])
        await until(lambda: b.heard.is_out)
        assert not a.heard.messages
        assert B not in a.transport.peers


async def test_the_set_of_peers_follows_the_membership(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b:
        introduce(a, b)
        await connected(a, b)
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
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b, speaking(0xC, tmp_path) as c:
        introduce(a, b, c)
        for one, other in ((a, b), (a, c), (b, c)):
            await connected(one, other)
        a.transport.set_peers([(B, [b.url])])
        assert set(a.transport.peers) == {B}
        await until(lambda: c.transport.active_since(A) is None)
        await check_talk(a, b)


async def test_the_number_of_unknown_remotes_is_bounded(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a:
        for stranger in range(100, 100 + 2 * PEER_REMOTES):
            a.transport.add_remote(stranger, ("http://127.0.0.1:1",))
        assert len(a.transport.peers) == PEER_REMOTES
        assert a.transport.identity.peer_urls == (a.url,)


# --- Snapshots ------------------------------------------------------------------------------------------------


def snapshot(sender: int, to: int, index: int = 9) -> Message:
    state = Snapshot(b"{}", SnapshotMetadata(ConfState((A, B)), index, 2))
    return Message(MessageType.SNAPSHOT, to=to, sender=sender, term=2, snapshot=state)


class Database:
    """A SnapshotSource that yields the given chunks, and raises any exception among them."""

    def __init__(self, *pieces: bytes | Exception) -> None:
        self.pieces = pieces
        self.is_closed = False

    async def chunks(self) -> AsyncIterator[bytes]:
        for piece in self.pieces:
            await trio.lowlevel.checkpoint()
            if isinstance(piece, Exception):
                raise piece
            yield piece

    def close(self) -> None:
        self.is_closed = True


TWENTY = tuple(bytes([number]) * 100_000 for number in range(20))


@pytest.mark.parametrize("pieces", [(), (b"x",), (b"a" * 70_000, b"b" * 300_000, b"c"), TWENTY], ids=len)
async def test_a_snapshot_is_sent(tmp_path: Path, pieces: tuple[bytes, ...]) -> None:
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b:
        introduce(a, b)
        source = Database(*pieces)
        a.transport.send_snapshot(snapshot(A, B), source)
        await until(lambda: a.heard.snapshots)
        assert a.heard.snapshots == [(B, True)]
        [(message, content)] = b.heard.received
        assert message.snapshot == snapshot(A, B).snapshot
        assert content == b"".join(pieces)
        assert list(b.snapshot_dir.iterdir()) == []
        assert source.is_closed
        assert a.transport.peers[B].counters.sent_snapshots.done == 1
        assert b.transport.peers[A].counters.received_snapshots.done == 1
        assert a.transport.peers[B].counters.sent_snapshots.seconds.count == 1
        assert b.transport.peers[A].counters.received_snapshots.seconds.count == 1


async def test_a_snapshot_fails_over_to_a_working_address(tmp_path: Path) -> None:
    """Failover is immediate if the first address is dead, and on the next attempt if another server responds there."""

    async def refuse(stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            await stream.receive_some()
            await stream.send_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")

    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b, trio.open_nursery() as nursery:
        [listener] = await nursery.start(partial(trio.serve_tcp, refuse, 0, host="127.0.0.1"))
        a.transport.add_peer(B, ("http://127.0.0.1:1", b.url))
        a.transport.send_snapshot(snapshot(A, B), Database(b"x"))
        await until(lambda: a.heard.snapshots)
        a.transport.remove_peer(B)
        a.transport.add_peer(B, (f"http://127.0.0.1:{listener.socket.getsockname()[1]}", b.url))
        for tries in (2, 3):
            a.transport.send_snapshot(snapshot(A, B), Database(b"x"))
            await until(lambda tries=tries: len(a.heard.snapshots) == tries)
        assert a.heard.snapshots == [(B, True), (B, False), (B, True)]
        assert len(b.heard.received) == 2
        nursery.cancel_scope.cancel()


async def test_an_interrupted_snapshot_leaves_nothing_behind(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b:
        introduce(a, b)
        source = Database(b"a" * 500_000, OSError("the disk is gone"))
        a.transport.send_snapshot(snapshot(A, B), source)
        await until(lambda: a.heard.snapshots)
        assert a.heard.snapshots == [(B, False)]
        assert a.heard.unreachable == [B]
        assert source.is_closed
        await until(lambda: list(b.snapshot_dir.iterdir()) == [])
        assert not b.heard.received
        a.transport.send_snapshot(snapshot(A, B), Database(b"whole"))  # the next snapshot succeeds
        await until(lambda: b.heard.received)


@pytest.mark.slow
async def test_a_snapshot_fails_if_the_receiver_dies(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a:
        async with speaking(B, tmp_path) as b:
            introduce(a, b)
            gate = trio.Event()

            class Waiting(Database):
                async def chunks(self) -> AsyncIterator[bytes]:
                    yield b"a" * 100_000
                    await gate.wait()
                    for _ in range(200):
                        yield b"b" * 100_000

            source = Waiting()
            a.transport.send_snapshot(snapshot(A, B), source)
            await until(lambda: list(b.snapshot_dir.iterdir()))
        gate.set()
        await until(lambda: a.heard.snapshots)
        assert a.heard.snapshots == [(B, False)]
        assert source.is_closed
        assert list(b.snapshot_dir.iterdir()) == []
    gc.collect()  # a leaked resource would cause a warning here


@pytest.mark.parametrize("fault", [StorageError("damaged"), DualmodeError("of no use")])
async def test_a_snapshot_that_cannot_be_used_is_reported(tmp_path: Path, fault: DualmodeError) -> None:
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b:
        introduce(a, b)
        b.heard.fault = fault
        a.transport.send_snapshot(snapshot(A, B), Database(b"x"))
        await until(lambda: a.heard.snapshots)
        assert a.heard.snapshots == [(B, False)]


@pytest.mark.parametrize("urls", [(), ("http://127.0.0.1:1",)])
async def test_a_snapshot_to_an_unknown_peer_fails_and_closes_its_file(tmp_path: Path, urls: tuple[str, ...]) -> None:
    async with speaking(A, tmp_path) as a:
        if urls:
            a.transport.add_peer(B, urls)
        source = Database(b"x")
        a.transport.send_snapshot(snapshot(A, B), source)
        await until(lambda: a.heard.snapshots)
        assert a.heard.snapshots == [(B, False)]
        assert source.is_closed


async def test_a_snapshot_from_a_removed_member_is_refused(tmp_path: Path) -> None:
    async with speaking(A, tmp_path) as a, speaking(B, tmp_path) as b:
        b.heard.removed.add(A)
        a.transport.add_peer(B, (b.url,))
        a.transport.send_snapshot(snapshot(A, B), Database(b"x"))
        await until(lambda: a.heard.snapshots)
        assert a.heard.snapshots == [(B, False)]
        assert a.heard.is_out
        assert not b.heard.received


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
        speaking(A, tmp_path, server_tls=server, client_tls=client) as a,
        speaking(B, tmp_path, server_tls=server, client_tls=client) as b,
    ):
        introduce(a, b)
        await connected(a, b)
        await check_talk(a, b)
        a.transport.send_snapshot(snapshot(A, B), Database(b"x" * 200_000))
        await until(lambda: a.heard.snapshots)
        assert a.heard.snapshots == [(B, True)]


async def test_a_peer_without_a_client_certificate_is_rejected(tmp_path: Path) -> None:
    certificates = make(tmp_path / "tls")
    server = server_tls(certificates)
    async with (
        speaking(A, tmp_path, server_tls=server, client_tls=lambda: client_tls(certificates)) as a,
        speaking(B, tmp_path, server_tls=server, client_tls=lambda: client_tls(certificates, False)) as b,
    ):
        introduce(a, b)
        b.transport.send([heartbeat(B, A)])
        await until(lambda: b.heard.unreachable == [A])
        assert not a.heard.messages
        assert not streams(a, B)


@pytest.mark.parametrize(("name", "gets_in"), [("alice", True), ("bob", False)])
async def test_only_allowed_common_names_are_accepted(tmp_path: Path, name: str, gets_in: bool) -> None:
    certificates = make(tmp_path / "tls")
    server, client = server_tls(certificates, allowed_common_names=(name,)), lambda: client_tls(certificates)
    async with (
        speaking(A, tmp_path, server_tls=server, client_tls=client) as a,
        speaking(B, tmp_path, server_tls=server, client_tls=client) as b,
    ):
        a.transport.add_peer(B, (b.url,))
        a.transport.send([heartbeat(A, B)])
        if gets_in:
            await until(lambda: b.heard.messages)
        else:
            await until(lambda: a.heard.unreachable == [B])
            assert not b.heard.messages


async def test_members_with_self_signed_certificates_communicate(tmp_path: Path) -> None:
    now = datetime.datetime.now(datetime.UTC)
    pair = self_signed_pair(tmp_path / "fixtures", ["127.0.0.1"], now, 1)
    server = ServerTls(TlsOptions(*pair), lambda text: None)

    def client() -> ClientTls:
        return ClientTls(ClientTlsOptions(insecure_skip_verify=True, protocols=("http/1.1",)))

    async with (
        speaking(A, tmp_path, server_tls=server, client_tls=client) as a,
        speaking(B, tmp_path, server_tls=server, client_tls=client) as b,
    ):
        introduce(a, b)
        await connected(a, b)
        await check_talk(a, b)


# --- Invalid responses ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "answer",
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
async def test_a_peer_is_redialed_after_any_response(tmp_path: Path, answer: bytes) -> None:
    """No response from a peer's address may stop the transport."""
    dialled = 0

    async def say(stream: trio.SocketStream) -> None:
        nonlocal dialled
        dialled += 1
        async with stream:
            try:
                await stream.receive_some(4096)
                await stream.send_all(answer)
            except trio.BrokenResourceError:
                pass

    async with speaking(A, tmp_path) as a, trio.open_nursery() as nursery:
        [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, say, [listener])
        a.transport.add_peer(B, (f"http://127.0.0.1:{listener.socket.getsockname()[1]}",))
        a.transport.send([heartbeat(A, B)])
        await until(lambda: dialled > 4)
        nursery.cancel_scope.cancel()
