"""A Link that records its output in memory, and a client's view of that output."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import trio

from dualmode.http.interface import Fields, Pairs, RequestHead
from dualmode.http.routing import PeerIdentity, Sink
from dualmode.rpc.grpc.framing import Unframer

_NO_LIMIT = 1 << 30


class RecordedResponse:
    """The response that was sent on one stream."""

    def __init__(self) -> None:
        self.head: Fields | None = None
        self.body = b""
        self.trailers: Fields | None = None
        self.is_ended = False
        self.reset_code: int | None = None

    def field(self, name: bytes) -> bytes | None:
        """Return a field from the head, or else from the trailers."""
        found = self.head.get(name) if self.head is not None else None
        return found if found is not None or self.trailers is None else self.trailers.get(name)

    @property
    def grpc_status(self) -> tuple[int, str]:
        status = self.field(b"grpc-status")
        assert status is not None, "the call has not ended"
        return int(status), (self.field(b"grpc-message") or b"").decode()

    @property
    def messages(self) -> list[bytes]:
        """Return the gRPC messages in the body."""
        unframer = Unframer(None, _NO_LIMIT)
        unframer.feed(self.body)
        messages = []
        while (message := unframer.take()) is not None:
            messages.append(message)
        unframer.check_end()
        return messages


class FakeLink:
    """An in-memory Link. Spawned tasks run in `nursery`; without one, spawning fails the test."""

    def __init__(self, nursery: trio.Nursery | None = None, peer: PeerIdentity | None = None) -> None:
        self.peer = peer or PeerIdentity("192.0.2.1:1000", is_tls=False)
        self.responses: dict[int, RecordedResponse] = {}
        self.acknowledged_bytes = 0
        #: The value that `unsent_bytes` returns.
        self.unsent = 0
        #: The streams that have queued output.
        self.blocked: set[int] = set()
        #: Streams that the client has reset.
        self.reset_by_client: set[int] = set()
        self._nursery = nursery
        #: The attached sinks, by stream ID.
        self.sinks: dict[int, Sink] = {}

    def response(self, stream_id: int = 1) -> RecordedResponse:
        return self.responses.setdefault(stream_id, RecordedResponse())

    def respond(self, stream_id: int, head: Fields, body: bytes, trailers: Fields | None = None) -> None:
        response = self.response(stream_id)
        assert response.head is None, "a second response"
        response.head, response.body, response.trailers, response.is_ended = head, body, trailers, True

    def start_response(self, stream_id: int, head: Fields) -> None:
        assert self.response(stream_id).head is None, "a second response"
        self.response(stream_id).head = head

    def send_data(self, stream_id: int, data: bytes, end: bool = False) -> None:
        response = self.response(stream_id)
        assert response.head is not None, "data before the head"
        assert not response.is_ended, "data after the end"
        response.body += data
        response.is_ended = end

    def end_stream(self, stream_id: int, trailers: Fields | None = None) -> None:
        response = self.response(stream_id)
        assert response.head is not None, "an end before the head"
        assert not response.is_ended, "a second end"
        response.trailers, response.is_ended = trailers, True

    def reset_stream(self, stream_id: int, error_code: int) -> None:
        self.response(stream_id).reset_code = error_code

    def acknowledge(self, stream_id: int, flow_bytes: int) -> None:
        self.acknowledged_bytes += flow_bytes

    def unsent_bytes(self, stream_id: int) -> int:
        return self.unsent

    def queued_bytes(self, stream_id: int) -> int:
        return int(stream_id in self.blocked)

    def attach(self, stream_id: int, sink: Sink) -> None:
        self.sinks[stream_id] = sink

    def hold(self, stream_id: int, claim: Any) -> None:
        self.peer.account.hold(stream_id, claim)

    def is_awaited(self, stream_id: int) -> bool:
        return stream_id not in self.reset_by_client

    def spawn(self, function: Callable[..., Awaitable[Any]], *args: Any) -> None:
        assert self._nursery is not None, "a task where none should be"
        self._nursery.start_soon(function, *args)


def grpc_head(path: bytes, *fields: tuple[bytes, bytes], method: bytes = b"POST") -> RequestHead:
    pairs: Pairs = ((b"content-type", b"application/grpc"), *fields)
    return RequestHead(method, b"http", b"localhost", path, pairs)


def present(sink: Sink | None) -> Sink:
    """Return a route's sink, asserting that it has one."""
    assert sink is not None
    return sink
