"""A fake of `Upstreams` and its connection, which lets a test play the member."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import trio

from dualmode.client.status import CallError
from dualmode.errors import Code
from dualmode.http.interface import Fields
from dualmode.rpc.grpc.framing import Unframer, frame
from dualmode.runtime.waking import Signal
from dualmode.urls import Url

HEAD = ((b"content-type", b"application/grpc"),)


@dataclass
class ReceivedCall:
    """A call that the member has received."""

    head: Fields
    sink: Any
    body: bytes
    is_ended: bool = False
    reset_code: int | None = None
    granted_bytes: int = 0

    @property
    def messages(self) -> list[bytes]:
        unframer = Unframer(None, 1 << 30)
        unframer.feed(self.body)
        return list(iter(unframer.take, None))

    def send(self, message: bytes) -> None:
        """Send a response message, preceded by the response head if it is the first."""
        if self.sink.http_status == 0:
            self.sink.on_head(200, HEAD)
        data = frame(message)
        self.sink.on_data(data, len(data))

    def end(self, status: int = 0, text: bytes = b"") -> None:
        self.sink.on_end(((b"grpc-status", b"%d" % status), (b"grpc-message", text)))

    def respond(self, message: bytes) -> None:
        self.send(message)
        self.end()

    def fail(self, status: int, text: bytes) -> None:
        """Send a trailers-only error response."""
        self.sink.on_head(200, (*HEAD, (b"grpc-status", b"%d" % status), (b"grpc-message", text)))
        self.sink.on_end(())

    def lose(self, may_have_left: bool) -> None:
        """Simulate the loss of the connection."""
        self.sink.on_reset(8, may_have_left, "connection reset")


class FakeCutOffDetector:
    """A detector whose `set` reports that a search has found no healthy endpoint."""

    def __init__(self) -> None:
        failed_searches = Signal()
        self.set, self.wait = failed_searches.set, failed_searches.wait
        self.is_more_than_pause = True


class FakeUpstreams:
    """Acts as both `Upstreams` and its connection. `received` holds the received calls, oldest first."""

    scheme = b"http"
    cluster_generation = 0
    has_leader = True
    degradation = ""
    healthy_at = -math.inf
    received_at = 0.0
    reason = "connection reset"
    target = Url("http", "127.0.0.1", 2379)

    def __init__(self) -> None:
        self.pool = self
        self.is_available = True
        self.can_open_stream = True
        self.is_retired = self.is_retired_by_server = False
        self.reserved_for: object = None
        self.acknowledged_bytes = 0
        self.leaving = trio.Event()
        self.cut_off_detector = FakeCutOffDetector()
        self.elections = Signal()
        self.received: list[ReceivedCall] = []
        #: The attempt number of each call that was sent.
        self.attempts: list[int] = []
        #: The paths of the calls for which the policy selected an endpoint.
        self.chosen_for: list[bytes] = []
        self.waiting: list[Callable[[Any], None]] = []
        self.waiting_for_capacity: list[Callable[[], None]] = []

    @property
    def has_free_stream(self) -> bool:
        return self.can_open_stream

    @property
    def is_open(self) -> bool:
        return not self.leaving.is_set()

    @property
    def ready(self) -> FakeUpstreams | None:
        return self if self.is_available else None

    def for_call(self, path: bytes) -> FakeUpstreams | None:
        self.chosen_for.append(path)
        return self.ready

    async def finds_leader(self) -> bool:
        return self.has_leader

    def count(self, attempt: int) -> None:
        self.attempts.append(attempt)

    def when_ready(self, call: Callable[[Any], None], hold: object = None) -> None:
        self.waiting.append(call)

    def no_endpoint(self, hold: object = None) -> CallError:
        return CallError(Code.UNAVAILABLE, "no endpoint is available: nobody is there", may_have_left=False)

    def stop_waiting(self, call: Callable[[Any], None]) -> None:
        self.waiting = [one for one in self.waiting if one != call]

    def finish_round(self) -> None:
        """End a connection round and notify the waiting calls."""
        waiting, self.waiting = self.waiting, []
        for call in waiting:
            call(self.ready)

    def when_capacity(self, full: Any, call: Callable[[], None]) -> None:
        self.waiting_for_capacity.append(call)

    def with_capacity(self, full: Any) -> None:
        """Return None; there is no other connection."""

    def for_client(self, first: Any, client: object, *, is_bulk: bool) -> FakeUpstreams | None:
        return self if self.can_open_stream else None

    def open_stream(self, head: Fields, sink: Any, body: bytes = b"", end: bool = False) -> int:
        assert self.can_open_stream
        self.received.append(ReceivedCall(head, sink, body, end))
        return len(self.received)

    def send_data(self, stream_id: int, data: bytes, end: bool = False) -> None:
        self.received[stream_id - 1].body += data

    def end_stream(self, stream_id: int) -> None:
        self.received[stream_id - 1].is_ended = True

    def reset_stream(self, stream_id: int, error_code: int = 8) -> None:
        self.received[stream_id - 1].reset_code = error_code

    withheld_responses = 0

    def narrow(self) -> None:
        """Do nothing: tests decide how much of a response arrives."""

    def acknowledge(self, stream_id: int, flow_bytes: int) -> None:
        self.acknowledged_bytes += flow_bytes

    def grant(self, stream_id: int, size_bytes: int) -> None:
        self.received[stream_id - 1].granted_bytes += size_bytes

    def reserve(self, client: object) -> bool:
        self.reserved_for = client
        return True

    def release(self) -> None:
        self.reserved_for = None

    def unsent_bytes(self, stream_id: int) -> int:
        return 0
