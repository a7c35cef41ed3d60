"""A peer on its own loopback port: a transport, its routes and a recording receiver."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import trio

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.edge.address import listen_sockets
from dualmode.edge.flusher import Flusher
from dualmode.edge.listener import bind_all
from dualmode.edge.options import ServerOptions
from dualmode.edge.polling import Polling
from dualmode.edge.server import Server
from dualmode.edge.tls import ClientTls, ServerTls
from dualmode.errors import DualmodeError
from dualmode.peer.interface import KvHash, MemberIdentity
from dualmode.peer.member import Member
from dualmode.peer.member_state import ClientWatches, MemberState
from dualmode.peer.outbound_stream import APPEND, MESSAGE
from dualmode.peer.renewal_batches import NOT_FOUND, RETRY
from dualmode.peer.routes import peer_mux
from dualmode.peer.snapshot_route import delete_received
from dualmode.peer.transport import PeerTransport
from dualmode.raft import ConfState, Message, MessageType, Snapshot, SnapshotMetadata
from tests.harness.waiting import until

CLUSTER = 0xC1
#: The IDs of two members.
A, B = 0xA, 0xB


def _content_of(path: Path) -> bytes:
    return b"".join([file.read_bytes() for file in (sorted(path.iterdir()) if path.is_dir() else [path])])


@dataclass
class RecordingReceiver:
    """A RaftReceiver that records all calls."""

    messages: list[Message] = field(default_factory=list)
    unreachable: list[int] = field(default_factory=list)
    down: list[int] = field(default_factory=list)
    returned: list[Message] = field(default_factory=list)
    snapshots: list[tuple[int, bool]] = field(default_factory=list)
    received: list[tuple[Message, bytes]] = field(default_factory=list)
    removed: set[int] = field(default_factory=set)
    is_self_removed: bool = False
    other_data_dirs: int = 0
    #: What `receive_snapshot` raises.
    error: DualmodeError | None = None

    def receive(self, message: Message) -> None:
        self.messages.append(message)

    def report_unreachable(self, member_id: int) -> None:
        self.unreachable.append(member_id)

    def report_down(self, member_id: int) -> None:
        self.down.append(member_id)

    def return_proposal(self, message: Message) -> None:
        self.returned.append(message)

    def report_snapshot(self, member_id: int, ok: bool) -> None:
        self.snapshots.append((member_id, ok))

    def term(self) -> int:
        return 2

    def is_removed(self, member_id: int) -> bool:
        return member_id in self.removed

    def on_removed(self) -> None:
        self.is_self_removed = True

    def on_other_data_dir(self) -> None:
        self.other_data_dirs += 1

    async def receive_snapshot(self, message: Message, file: Path) -> None:
        content = _content_of(file)
        delete_received(file)
        if self.error is not None:
            raise self.error
        self.received.append((message, content))


class FakePeerService:
    """A PeerService with one lease (ID 5) and one hash. If `refusal` is set, it is raised instead."""

    refusal: errors.RpcError | None = None

    def _check(self) -> None:
        if self.refusal is not None:
            raise self.refusal

    def members(self) -> list[Member]:
        return [Member(2**64 - 1, ("http://a:1",), "a", ("http://a:2",)), Member(7, ("http://b:1",), is_learner=True)]

    def versions(self) -> dict[str, str]:
        return {"etcdserver": "3.6.0", "etcdcluster": "3.6.0", "storage": "3.6.0"}

    def is_downgrade_enabled(self) -> bool:
        return True

    async def promote(self, member_id: int) -> list[Member]:
        self._check()
        return [Member(member_id, ("http://b:1",))]

    def renew_immediately(self, lease_ids: list[int]) -> list[int] | None:
        return [60] * len(lease_ids) if self.refusal is None and set(lease_ids) == {5} else None

    async def keep_alive(self, lease_ids: list[int]) -> list[int]:
        self._check()
        return [{5: 60, 6: RETRY}.get(lease_id, NOT_FOUND) for lease_id in lease_ids]

    async def time_to_live(self, lease_id: int, with_keys: bool) -> bytes:
        self._check()
        keys = [b"k"] if with_keys else []
        return bytes(pb.LeaseTimeToLiveResponse(ID=lease_id, TTL=9, grantedTTL=60, keys=keys).SerializeToString())

    async def hash_kv(self, revision: int) -> KvHash:
        self._check()
        return KvHash(9, 0xFFFFFFFF, -1, revision)

    async def digest(self, revision: int) -> int | None:
        self._check()
        return (1 << 55) + revision

    def state(self) -> MemberState:
        return MemberState("3.6.0", 2**63 - 1, 3, 2, 0)

    def watches(self) -> list[ClientWatches]:
        return [ClientWatches("192.0.2.1:5", "alice", b"\xff", b"\0", 2, True)]


@dataclass
class PeerNode:
    """One member's transport and listener, with their fakes."""

    url: str
    receiver: RecordingReceiver
    transport: PeerTransport
    service: FakePeerService
    server: Server
    snapshot_dir: Path


@asynccontextmanager
async def running_peer(
    member_id: int,
    directory: Path,
    *,
    address: str = "127.0.0.1:0",
    cluster_id: int = CLUSTER,
    version: str = "3.6.0",
    server_tls: ServerTls | None = None,
    client_tls: Callable[[], ClientTls] | None = None,
    **limits: Any,
) -> AsyncIterator[PeerNode]:
    """Run a transport and its listener for the duration of the block."""
    scheme = "https" if server_tls else "http"
    [listener] = bind_all(listen_sockets([f"{scheme}://{address}"]))
    url = f"{scheme}://{listener.address}"
    receiver, service = RecordingReceiver(), FakePeerService()
    snapshot_dir = directory / f"{member_id:x}"
    snapshot_dir.mkdir(exist_ok=True)
    transport = PeerTransport(
        MemberIdentity(member_id, cluster_id, (url,), version),
        Polling(Flusher()),
        snapshot_dir=snapshot_dir,
        stream_tls=client_tls() if client_tls else None,
        call_tls=client_tls() if client_tls else None,
        **limits,
    )
    server = Server([listener], peer_mux(transport, service), ServerOptions(tls=server_tls))
    async with trio.open_nursery() as nursery:
        await nursery.start(server.run)
        await nursery.start(transport.run, receiver)
        try:
            yield PeerNode(url, receiver, transport, service, server, snapshot_dir)
        finally:
            nursery.cancel_scope.cancel()


def add_as_peers(*nodes: PeerNode) -> None:
    """Add each member as a peer of all the others."""
    for node in nodes:
        for other in nodes:
            node.transport.add_peer(other.transport.identity.member_id, (other.url,))


def open_streams(node: PeerNode, other: int) -> set[str]:
    """Return the kinds of streams that `other` reads from `node`."""
    peer = node.transport.peers.get(other)
    return set() if peer is None else set(peer._attached)


async def wait_until_connected(a: PeerNode, b: PeerNode) -> None:
    """Wait until both kinds of streams are open in both directions."""
    both = {MESSAGE, APPEND}
    ids = [node.transport.identity.member_id for node in (a, b)]
    await until(lambda: open_streams(a, ids[1]) == open_streams(b, ids[0]) == both)


def snapshot_message(sender: int, to: int, index: int = 9) -> Message:
    state = Snapshot(b"{}", SnapshotMetadata(ConfState((A, B)), index, 2))
    return Message(MessageType.SNAPSHOT, to=to, sender=sender, term=2, snapshot=state)


class FakeSnapshotSource:
    """A SnapshotSource that yields the given chunks, and raises any exception among them."""

    def __init__(self, *chunks: bytes | Exception) -> None:
        self._chunks = chunks
        self.is_store_files = self.is_delivered = self.is_refused = self.is_closed = False
        self.store_bytes = 0

    async def chunks(self) -> AsyncIterator[bytes]:
        for chunk in self._chunks:
            await trio.lowlevel.checkpoint()
            if isinstance(chunk, Exception):
                raise chunk
            yield chunk

    def note_delivery(self) -> None:
        self.is_delivered = True

    def note_refusal(self) -> None:
        self.is_refused = True

    def close(self) -> None:
        self.is_closed = True
