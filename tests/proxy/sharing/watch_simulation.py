"""Shared watches between a fake member and fake clients, stepped by a test."""

from __future__ import annotations

from collections import deque
from typing import Any

from dualmode import limits
from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.errors import RpcError
from dualmode.proxy.sharing.dispatcher import ResponseHooks
from dualmode.proxy.sharing.multiplexer import WatchMultiplexer
from dualmode.proxy.sharing.watch_state import DownstreamWatches
from dualmode.rpc.grpc.framing import SharedMessage, unframed


class FakeMember:
    """A fake member with an event log. A historical watch catches up in one response when it is created."""

    def __init__(self) -> None:
        self.revision = 10
        self.compacted = 0
        self.log: list[tuple[int, bytes]] = [(number, b"a" if number % 2 else b"b") for number in range(2, 11)]
        self.watches: dict[int, Any] = {}
        #: Compacted watches, which also block progress responses until they are cancelled.
        self.ended: set[int] = set()
        self.created = 0
        self.control: deque[bytes] = deque()
        self.events: deque[bytes] = deque()

    def receive(self, data: bytes) -> None:
        request = pb.WatchRequest.FromString(data)
        kind = request.WhichOneof("request_union")
        if kind == "create_request":
            self._create(request.create_request)
        elif kind == "cancel_request":
            watch_id = request.cancel_request.watch_id
            is_ended = watch_id in self.ended
            self.ended.discard(watch_id)
            if self.watches.pop(watch_id, None) is not None or is_ended:
                self.control.append(self._response(watch_id, canceled=True))
        else:
            # The progress response follows all earlier events. A watch on a future revision suppresses it.
            if not self.ended and all(watch.start_revision <= self.revision for watch in self.watches.values()):
                self.events.append(self._response(-1))

    def _create(self, create: Any) -> None:
        self.created += 1
        if create.key == b"forbidden":
            reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
            self.control.append(self._response(-1, created=True, canceled=True, cancel_reason=reason))
            return
        self.control.append(self._response(create.watch_id, created=True))
        start = create.start_revision
        if start and start < self.compacted:
            self.ended.add(create.watch_id)
            self.events.append(self._response(create.watch_id, canceled=True, compact_revision=self.compacted))
            return
        self.watches[create.watch_id] = create
        if start:
            self._send(create.watch_id, create, [event for event in self.log if event[0] >= start])

    def _response(self, watch_id: int, **fields: Any) -> bytes:
        header = pb.ResponseHeader(revision=self.revision)
        return bytes(pb.WatchResponse(header=header, watch_id=watch_id, **fields).SerializeToString())

    def _send(self, watch_id: int, create: Any, events: list[tuple[int, bytes]]) -> None:
        matching = [event for event in events if create.key == event[1] or create.range_end]
        if matching:
            messages = [mvccpb.Event(kv=mvccpb.KeyValue(key=key, mod_revision=number)) for number, key in matching]
            self.events.append(self._response(watch_id, events=messages))

    def put(self, key: bytes) -> None:
        self.revision += 1
        self.log.append((self.revision, key))
        for watch_id, create in self.watches.items():
            if create.start_revision <= self.revision:
                self._send(watch_id, create, [(self.revision, key)])


class FakeClient:
    """A client's requests, and the responses that it received on each watch."""

    def __init__(self) -> None:
        self.capacity_bytes = limits.WATCH_STREAM_UNSENT_BYTES
        self.received: list[Any] = []
        self.ended: RpcError | None = None

    def send_shared(self, message: SharedMessage, middle: bytes) -> bool:
        self.send_now(message.head + middle + message.tail)
        return False

    def send_frames(self, data: bytes, count: int) -> None:
        messages = list(unframed(data))
        assert len(messages) == count
        for message in messages:
            self.send_now(message)

    def send_now(self, message: bytes) -> None:
        self.received.append(pb.WatchResponse.FromString(message))

    def end(self, error: RpcError | None = None) -> None:
        self.ended = error

    def revisions(self, watch_id: int) -> list[int]:
        found = [response for response in self.received if response.watch_id == watch_id]
        return [event.kv.mod_revision for response in found for event in response.events]

    def created_at(self, watch_id: int) -> int | None:
        for response in self.received:
            if response.created and not response.canceled and response.watch_id == watch_id:
                return int(response.header.revision)
        return None


class Simulation:
    """A member, the shared watches and their clients, stepped by the test."""

    def __init__(self, **hooks: Any) -> None:
        self.member = FakeMember()
        self.shared = WatchMultiplexer(lambda request: self.member.receive(request), ResponseHooks(**hooks))
        self.lost_events: list[tuple[int, bytes]] = []
        self.clients: list[tuple[FakeClient, DownstreamWatches]] = []

    def client(self) -> tuple[FakeClient, DownstreamWatches]:
        client = FakeClient()
        self.clients.append((client, self.shared.open(client)))
        return self.clients[-1]

    def put_elsewhere(self, count: int) -> None:
        """Advance the revision without an event for any watch."""
        self.member.revision += count

    def deliver(self, queue: deque[bytes] | None = None) -> None:
        """Deliver one response, or all of them."""
        member = self.member
        if queue is None:
            while member.control or member.events:
                self.shared.on_response((member.control or member.events).popleft())
        elif queue:
            # A member never sends events for a watch before confirming its creation.
            watch_id = pb.WatchResponse.FromString(queue[0]).watch_id
            while watch_id > 0 and queue is member.events and self._is_unconfirmed(watch_id):
                self.shared.on_response(member.control.popleft())
            self.shared.on_response(queue.popleft())

    def _is_unconfirmed(self, watch_id: int) -> bool:
        responses = map(pb.WatchResponse.FromString, self.member.control)
        return any(response.created and response.watch_id == watch_id for response in responses)

    def lose_member(self, lag: int = 0) -> None:
        """Drop the responses in flight and fail over to another member, which may lag for a while."""
        before, self.member = self.member, FakeMember()
        self.member.revision, self.member.log = before.revision, before.log
        self.member.compacted = before.compacted
        self.lost_events = [
            self.member.log.pop() for _ in range(min(lag, sum(1 for event in before.log if event[0] > 10)))
        ][::-1]
        self.member.revision = self.member.log[-1][0] if self.lost_events else before.revision
        self.shared.resend()

    def catch_up(self) -> None:
        """Bring the new member up to date."""
        for revision, key in self.lost_events:
            self.member.revision = revision - 1
            self.member.put(key)
        self.lost_events = []

    def settle(self) -> None:
        """Let all clients read, and deliver all responses."""
        while True:
            self.deliver()
            for client, stream in self.clients:
                client.capacity_bytes = limits.WATCH_STREAM_UNSENT_BYTES
                self.shared.drained(stream)
            if not (self.member.control or self.member.events):
                return


def create(key: bytes = b"a", **fields: Any) -> Any:
    return pb.WatchCreateRequest(key=key, **fields)
