"""The buffering, flow control and deadline of one forwarded call, without sockets."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
import trio

from dualmode.client.status import CallError
from dualmode.errors import TIMEOUT, Code
from dualmode.http.interface import ErrorCode, Fields, RequestHead
from dualmode.proxy.forwarding.grpc_route import GrpcForwardRoute
from dualmode.rpc.timeouts import Deadlines
from tests.rpc.fake_link import FakeLink

HEAD = RequestHead(b"POST", b"http", b"here", b"/any/Thing", ((b"content-type", b"application/grpc"),))
RESPONSE_FIELDS = ((b"content-type", b"application/grpc"),)
OK_TRAILERS = ((b"grpc-status", b"0"),)
TIMEOUT_STATUS = (14, TIMEOUT.message)

#: Compiled code rejects `FakeMember` as a connection.
pytestmark = pytest.mark.plain


class FakeMember:
    """A stand-in for both `Upstreams` and its single connection."""

    scheme = b"http"
    reserved_for = None

    def __init__(self) -> None:
        self.ready: FakeMember | None = self
        self.pool = self
        self.has_capacity = True
        self.sink: Any = None
        #: (body, end) of each stream that was opened, then what followed.
        self.opened: list[tuple[bytes, bool]] = []
        self.sent_later: list[bytes] = []
        self.resets: list[int] = []
        self.attempts: list[int] = []
        self.acknowledged_bytes = 0
        self._calls: list[Callable[..., None]] = []

    @property
    def is_open(self) -> bool:
        return self.ready is not None

    @property
    def can_open_stream(self) -> bool:
        return self.is_open and self.has_capacity

    def for_call(self, path: bytes) -> FakeMember | None:
        return self.ready

    def count(self, attempt: int) -> None:
        self.attempts.append(attempt)

    def at_flush(self, call: Callable[[], None]) -> None:
        self._calls.append(call)

    after_read = at_flush

    def for_client(self, first: FakeMember, client: object, *, is_bulk: bool) -> FakeMember | None:
        return self if self.can_open_stream else None

    def reserve(self, client: object) -> bool:
        return False

    def when_capacity(self, full: FakeMember, call: Callable[[], None]) -> None:
        self._calls.append(call)

    def when_ready(self, call: Callable[[Any], None], hold: object) -> None:
        self._calls.append(lambda: call(self.ready))

    def no_endpoint(self, hold: object = None) -> CallError:
        return CallError(Code.UNAVAILABLE, "no endpoint is available: nobody is there", may_have_left=False)

    def stop_waiting(self, call: Callable[[Any], None]) -> None:
        """Do nothing: a round may have taken the call already."""

    def run_callbacks(self) -> None:
        """Run the pending callbacks, as after a read, a flush or any other awaited event."""
        calls, self._calls = self._calls, []
        for call in calls:
            call()

    def open_stream(self, head: Fields, sink: Any, body: bytes, end: bool) -> int:
        self.sink = sink
        self.opened.append((body, end))
        return 2 * len(self.opened) - 1

    def send_data(self, stream_id: int, data: bytes) -> None:
        self.sent_later.append(data)

    def end_stream(self, stream_id: int) -> None:
        self.sent_later.append(b"end")

    def reset_stream(self, stream_id: int, error_code: int) -> None:
        self.resets.append(error_code)

    def acknowledge(self, stream_id: int, flow_bytes: int) -> None:
        self.acknowledged_bytes += flow_bytes

    def unsent_bytes(self, stream_id: int) -> int:
        return 0


class Case:
    """A call that has started."""

    def __init__(self, head: RequestHead = HEAD, body: bytes = b"") -> None:
        self.member = FakeMember()
        self.link = FakeLink()
        self.deadlines = Deadlines()
        self.deadlines.tick(1000.0)
        route = GrpcForwardRoute(self.member, self.deadlines)  # type: ignore[arg-type]
        self.client: Any = route.serve(self.link, 1, head, body)

    def send_request(self) -> None:
        """Send the complete request."""
        self.client.on_data(b"question", 8)
        self.client.on_end(())
        self.member.run_callbacks()


def test_a_request_received_in_one_read_is_forwarded_in_one_step() -> None:
    """The headers, body and end of the request go to the member together, and nothing is sent later.

    `send_request` delivers the 8-byte body b"question". `opened` lists (body, is complete) for each upstream stream.
    """
    case = Case()
    assert case.member.opened == []
    case.send_request()
    assert (case.member.opened, case.member.sent_later) == ([(b"question", True)], [])
    assert case.link.acknowledged_bytes == 8


def test_a_slow_request_is_forwarded_as_it_arrives() -> None:
    """`run_callbacks` ends the read that brought the headers, so the upstream stream opens without a body.

    `opened` lists (body, is complete) for each upstream stream, and `sent_later` what followed.
    """
    case = Case()
    case.member.run_callbacks()
    case.client.on_data(b"late", 4)
    case.client.on_end(())
    assert (case.member.opened, case.member.sent_later) == ([(b"", False)], [b"late", b"end"])
    assert case.link.acknowledged_bytes == 4


def test_a_call_cancelled_before_forwarding_is_never_sent() -> None:
    """`Case()` has received the request's headers, which `run_callbacks` would forward at the end of the read."""
    case = Case()
    case.client.on_reset(ErrorCode.CANCEL)
    case.member.run_callbacks()
    assert (case.member.opened, case.member.resets) == ([], [])


def test_a_call_waits_for_a_free_stream_and_for_a_member() -> None:
    """`ready` is the connected member, if any. Each `run_callbacks` wakes the waiting call, which is sent only once."""
    case = Case()
    case.member.has_capacity = False
    case.send_request()
    case.member.ready = None
    case.member.run_callbacks()  # capacity is reported, but the member is gone before the call is sent
    case.member.ready, case.member.has_capacity = case.member, True
    for _ in range(2):
        case.member.run_callbacks()
    assert case.member.opened == [(b"question", True)]


def test_a_call_is_unavailable_if_no_member_is_left_before_it_is_sent() -> None:
    case = Case()
    case.member.ready = None
    case.send_request()
    case.member.run_callbacks()
    assert case.link.response().grpc_status == (14, "no endpoint is available: nobody is there")


def test_a_response_received_in_one_read_is_forwarded_in_one_step() -> None:
    """The headers and chunks that arrive within one read are held back and sent to the client with the trailers."""
    case = Case()
    case.send_request()
    case.member.sink.on_head(200, RESPONSE_FIELDS)
    for chunk in (b"ans", b"wer"):
        case.member.sink.on_data(chunk, 3)
    assert case.link.response().head is None
    case.member.sink.on_end(OK_TRAILERS)
    case.member.run_callbacks()
    response = case.link.response()
    assert (response.body, response.grpc_status, response.is_ended) == (b"answer", (0, ""), True)


def test_an_incomplete_response_is_forwarded_as_it_arrives() -> None:
    """`run_callbacks` ends the read that brought the response's headers. Nothing is held back after that."""
    case = Case()
    case.send_request()
    case.member.sink.on_head(200, RESPONSE_FIELDS)
    case.member.run_callbacks()
    assert case.link.response().head is not None
    case.member.sink.on_data(b"one", 3)
    assert case.link.response().body == b"one"
    case.member.sink.on_end(OK_TRAILERS)
    assert case.link.response().grpc_status == (0, "")
    assert case.member.acknowledged_bytes == 3


def test_data_received_before_the_member_was_lost_is_forwarded() -> None:
    """A reset with a reason is a lost connection, which becomes UNAVAILABLE. A member's own reset is passed on."""
    for is_lost, reason in ((True, "it died"), (False, "")):
        case = Case()
        case.send_request()
        case.member.sink.on_head(200, RESPONSE_FIELDS)
        case.member.sink.on_data(b"one", 3)
        case.member.sink.on_reset(ErrorCode.INTERNAL_ERROR, True, reason)
        case.member.run_callbacks()
        response = case.link.response()
        assert response.body == b"one"
        if is_lost:
            assert response.grpc_status == (14, "the endpoint was lost: it died")
        else:
            assert response.reset_code == ErrorCode.INTERNAL_ERROR


def call_with_deadline(body: bytes) -> Case:
    """Return a call with a five-second timeout, whose request arrives in one read or in chunks."""
    fields = ((b"content-type", b"application/grpc"), (b"grpc-timeout", b"5S"))
    case = Case(RequestHead(b"POST", b"http", b"here", b"/any/Thing", fields), body)
    if not body:
        case.send_request()
    case.deadlines.tick(1000.0)
    return case


@pytest.mark.parametrize("body", [b"", b"question"])
def test_a_call_fails_at_its_deadline_whether_its_request_is_streamed_or_complete(body: bytes) -> None:
    """The call starts at time 1000 with a timeout of 5 s."""
    case = call_with_deadline(body)
    case.deadlines.tick(1004.9)
    assert case.link.response().head is None
    case.deadlines.tick(1006.0)
    assert case.link.response().grpc_status == TIMEOUT_STATUS
    assert case.member.resets == [ErrorCode.CANCEL]


@pytest.mark.parametrize("body", [b"", b"question"])
async def test_a_retry_gets_only_the_remaining_time(body: bytes) -> None:
    """The call starts at time 1000 with a timeout of 5 s, and loses its member at 1004."""
    case = call_with_deadline(body)
    case.deadlines.tick(1004.0)
    case.member.ready = None
    case.member.sink.on_reset(ErrorCode.CANCEL, False, "it died")
    case.deadlines.tick(1006.0)
    assert case.link.response().grpc_status == TIMEOUT_STATUS
    case.member.ready = case.member
    case.member.run_callbacks()
    assert len(case.member.opened) == 1


@pytest.mark.parametrize("body", [b"", b"question"])
@pytest.mark.parametrize(("waited_seconds", "is_sent"), [(4.99, True), (5.01, False)])
async def test_a_held_call_is_not_sent_after_its_deadline_even_between_ticks(
    body, waited_seconds, is_sent, autojump_clock
):
    """The call has a timeout of 5 s. It waits for a member, and then for a free stream."""
    member, link = FakeMember(), FakeLink()
    member.ready, member.has_capacity = None, False
    head = RequestHead(b"POST", b"http", b"here", b"/etcdserverpb.KV/Put", (*HEAD.fields, (b"grpc-timeout", b"5S")))
    client = GrpcForwardRoute(member, Deadlines()).serve(link, 1, head, body)
    if not body:
        client.on_data(b"question", 8)
        client.on_end(())
    member.ready = member
    member.run_callbacks()
    member.run_callbacks()
    await trio.sleep(waited_seconds)
    member.has_capacity = True
    member.run_callbacks()
    member.run_callbacks()
    assert bool(member.opened) == is_sent
    assert is_sent or link.response().grpc_status == TIMEOUT_STATUS


@pytest.mark.parametrize("body", [b"", b"question"])
def test_the_deadline_also_applies_to_a_chunked_response(body: bytes) -> None:
    """The call starts at time 1000 with a timeout of 5 s.

    With an empty `body`, its request arrives after the headers.
    """
    case = call_with_deadline(body)
    case.member.sink.on_head(200, RESPONSE_FIELDS)
    case.member.run_callbacks()
    case.member.sink.on_data(b"one", 3)
    case.deadlines.tick(1006.0)
    response = case.link.response()
    assert (response.body, response.grpc_status) == (b"one", TIMEOUT_STATUS)


@pytest.mark.parametrize("body", [b"", b"question"])
def test_a_finished_call_is_removed_from_the_pending_deadlines(body: bytes) -> None:
    """The call ends with a response, a lost member, a reset by the member, or a cancellation by the client."""
    endings: list[Callable[[Case], None]] = [
        lambda case: case.member.sink.on_response(200, RESPONSE_FIELDS, b"answer", OK_TRAILERS),
        lambda case: case.member.sink.on_reset(ErrorCode.CANCEL, True, "it died"),
        lambda case: case.member.sink.on_reset(ErrorCode.CANCEL, True, ""),
        lambda case: case.client.on_reset(ErrorCode.CANCEL),
    ]
    for end in endings:
        case = call_with_deadline(body)
        assert len(case.deadlines) == 1
        end(case)
        assert len(case.deadlines) == 0
