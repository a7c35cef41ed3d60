"""Unary gRPC calls through their route, over a link in memory."""

from __future__ import annotations

import gzip
import struct
from collections.abc import Callable

import pytest
import trio

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code, RpcError, StorageError
from dualmode.http.routing import PeerIdentity
from dualmode.rpc.calls import Kind, Method, UnaryCall, UnaryHandler
from dualmode.rpc.grpc.framing import frame
from dualmode.rpc.grpc.routes import grpc_routes
from dualmode.rpc.grpc.unary import GrpcUnaryRoute
from dualmode.rpc.large_response import LARGE_MESSAGE_BYTES
from dualmode.rpc.method_table import MethodTable, Shared
from tests.rpc.fake_link import FakeLink, grpc_head, present

PATH = b"/etcdserverpb.KV/Put"
GZIP = (b"grpc-encoding", b"gzip")


def table_of(handler: UnaryHandler, shared: Shared | None = None) -> MethodTable:
    return MethodTable([Method("etcdserverpb.KV", "Put", Kind.UNARY, pb.PutRequest, pb.PutResponse, handler)], shared)


def route_of(handler: UnaryHandler, shared: Shared | None = None) -> GrpcUnaryRoute:
    route = grpc_routes(table_of(handler, shared))[PATH]
    assert isinstance(route, GrpcUnaryRoute)
    return route


def echo(call: UnaryCall, message: bytes) -> None:
    call.reply(message)


class ParkingHandler:
    """A handler that records its calls without responding."""

    def __init__(self, at_start: Callable[[UnaryCall], None] = lambda call: None) -> None:
        self.calls: list[UnaryCall] = []
        self._at_start = at_start

    def __call__(self, call: UnaryCall, message: bytes) -> None:
        self._at_start(call)
        self.calls.append(call)


def test_a_handler_may_respond_inline() -> None:
    link = FakeLink()
    route = route_of(echo)
    assert route.serve(link, 1, grpc_head(PATH), frame(b"hello")) is None
    response = link.response()
    assert response.messages == [b"hello"]
    assert response.grpc_status == (0, "")
    assert response.field(b":status") == b"200"
    assert response.field(b"content-type") == b"application/grpc"
    counters = route.entry.counters
    assert (counters.started, counters.ok, counters.messages_received, counters.messages_sent) == (1, 1, 1, 1)
    assert (counters.received_bytes, counters.sent_bytes) == (5, 5)


def test_a_handler_may_respond_after_it_has_returned() -> None:
    """`ParkingHandler` stores each call in `calls` without responding."""
    link = FakeLink()
    handler = ParkingHandler()
    route = route_of(handler)
    assert route.serve(link, 1, grpc_head(PATH), frame(b"")) is None
    assert link.responses == {}
    handler.calls[0].reply(b"done")
    assert link.response().messages == [b"done"]


def test_replies_and_failures_after_the_first_reply_are_ignored() -> None:
    link = FakeLink()
    handler = ParkingHandler()
    route = route_of(handler)
    route.serve(link, 1, grpc_head(PATH), frame(b""))
    call = handler.calls[0]
    call.reply(b"first")
    call.reply(b"second")
    call.fail(errors.STOPPED())
    assert link.response().messages == [b"first"]
    assert route.entry.counters.failed == {}


def test_a_handler_sees_metadata_and_peer() -> None:
    link = FakeLink(peer=PeerIdentity("198.51.100.7:9", True, "alice"))
    handler = ParkingHandler()
    route_of(handler).serve(link, 1, grpc_head(PATH, (b"token", b"t")), frame(b""))
    assert handler.calls[0].metadata.token == "t"
    assert handler.calls[0].peer.common_name == "alice"


def raising(error: Exception) -> UnaryHandler:
    def handler(call: UnaryCall, message: bytes) -> None:
        raise error

    return handler


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (errors.EMPTY_KEY(), (3, "etcdserver: key is not provided")),
        (StorageError("wal is full"), (2, "wal is full")),
        (ZeroDivisionError("secret"), (13, "internal error")),
    ],
)
def test_a_handler_exception_becomes_the_status(error: Exception, status: tuple[int, str]) -> None:
    link = FakeLink()
    route = route_of(raising(error))
    route.serve(link, 1, grpc_head(PATH), frame(b""))
    assert link.response().grpc_status == status
    assert link.response().trailers is None, "the error is one header block that ends the stream"
    assert link.response().body == b""
    assert route.entry.counters.handled(Code(status[0])) == 1


def test_an_exception_after_the_response_changes_nothing() -> None:
    def handler(call: UnaryCall, message: bytes) -> None:
        call.reply(b"fine")
        raise ZeroDivisionError

    link = FakeLink()
    route_of(handler).serve(link, 1, grpc_head(PATH), frame(b""))
    assert link.response().messages == [b"fine"]


@pytest.mark.parametrize(
    ("fields", "body", "code"),
    [
        ((), b"", Code.UNIMPLEMENTED),
        ((), frame(b"abc")[:-1], Code.INTERNAL),
        ((), frame(b"a") + frame(b"b"), Code.UNIMPLEMENTED),
        (((b"grpc-encoding", b"br"),), b"\1\0\0\0\1a", Code.UNIMPLEMENTED),
        (((b"grpc-timeout", b"now"),), frame(b""), Code.INTERNAL),
        (((b"client-api-version", b"\xff"),), frame(b""), Code.INVALID_ARGUMENT),
    ],
)
def test_invalid_requests_reach_no_handler(fields: tuple[tuple[bytes, bytes], ...], body: bytes, code: Code) -> None:
    """The cases are no message, a truncated one, two messages, an unknown compression, and two malformed headers."""
    link = FakeLink()
    handler = ParkingHandler()
    route_of(handler).serve(link, 1, grpc_head(PATH, *fields), body)
    assert link.response().grpc_status[0] == code
    assert handler.calls == []


def test_a_gzip_compressed_request_is_decompressed() -> None:
    link = FakeLink()
    packed = gzip.compress(b"hello")
    route_of(echo).serve(link, 1, grpc_head(PATH, GZIP), struct.pack(">BI", 1, len(packed)) + packed)
    assert link.response().messages == [b"hello"]


def test_an_uncompressed_request_is_accepted_despite_grpc_encoding_gzip() -> None:
    link = FakeLink()
    route_of(echo).serve(link, 1, grpc_head(PATH, GZIP), frame(b"hello"))
    assert link.response().messages == [b"hello"]


def test_an_oversized_request_is_refused() -> None:
    """The body limit is the message limit plus the 5-byte prefix.

    `refuse_body` gets a prefix that announces 20 bytes.
    """
    link = FakeLink()
    route = route_of(echo, Shared(receive_limit_bytes=10))
    assert route.body_limit == 15
    route.refuse_body(link, 1, grpc_head(PATH), b"\0\0\0\0\x14")
    assert link.response().grpc_status == (8, "grpc: received message larger than max (20 vs. 10)")
    assert route.entry.counters.handled(Code.RESOURCE_EXHAUSTED) == route.entry.counters.started == 1


def test_an_error_from_the_before_call_check_refuses_the_call_without_running_its_handler() -> None:
    def refuse(metadata: object, method: Method) -> None:
        raise RpcError(Code.UNAVAILABLE, f"not now, {method.name}")

    link = FakeLink()
    handler = ParkingHandler()
    route_of(handler, Shared(before_call=refuse)).serve(link, 1, grpc_head(PATH), frame(b""))
    assert link.response().grpc_status == (14, "not now, Put")
    assert handler.calls == []


def test_a_call_without_a_reply_times_out_and_a_late_reply_is_ignored() -> None:
    """Timeouts are checked by `tick(now)`, and run from the first tick after the call arrives."""
    link = FakeLink()
    handler = ParkingHandler()
    shared = Shared()
    route_of(handler, shared).serve(link, 1, grpc_head(PATH, (b"grpc-timeout", b"1S")), frame(b""))
    shared.deadlines.tick(100.0)
    shared.deadlines.tick(100.9)
    assert link.responses == {}
    shared.deadlines.tick(101.0)
    assert link.response().grpc_status == (14, "etcdserver: request timed out")  # it may still be applied
    handler.calls[0].reply(b"too late")


def test_a_completed_call_is_removed_from_the_deadlines() -> None:
    """`deadlines` tracks the pending calls that have a timeout. `ParkingHandler` leaves its calls pending."""
    handler = ParkingHandler()
    shared = Shared()
    head = grpc_head(PATH, (b"grpc-timeout", b"1S"))
    route = route_of(handler, shared)
    route.serve(FakeLink(), 1, head, frame(b""))
    route.serve(FakeLink(), 1, head, frame(b""))
    assert len(shared.deadlines) == 2
    handler.calls[0].reply(b"")
    handler.calls[1].fail(errors.STOPPED())
    assert len(shared.deadlines) == 0


def test_a_handler_can_be_notified_of_a_disconnect() -> None:
    """The client resets the stream twice (8 is CANCEL). The callback runs once, and no response is sent."""
    events: list[str] = []
    link = FakeLink()
    route = route_of(ParkingHandler(lambda call: call.on_disconnect(lambda: events.append("gone"))))
    sink = present(route.serve(link, 1, grpc_head(PATH), frame(b"")))
    sink.on_drained()
    sink.on_reset(8)
    sink.on_reset(8)
    assert events == ["gone"]
    assert link.responses == {}
    assert route.entry.counters.handled(Code.CANCELLED) == 1


async def test_a_handler_may_start_a_task(nursery: trio.Nursery) -> None:
    async def work(call: UnaryCall, message: bytes) -> None:
        await trio.lowlevel.checkpoint()
        call.reply(message + b"!")

    link = FakeLink(nursery)
    route_of(lambda call, message: call.spawn(work, call, message)).serve(link, 1, grpc_head(PATH), frame(b"hi"))
    await trio.testing.wait_all_tasks_blocked()
    assert link.response().messages == [b"hi!"]


async def test_a_task_that_raises_or_returns_without_a_response_fails_the_call(nursery: trio.Nursery) -> None:
    async def work(error: Exception | None) -> None:
        await trio.lowlevel.checkpoint()
        if error is not None:
            raise error

    link = FakeLink(nursery)
    for stream_id, error in ((1, errors.NO_LEADER()), (3, KeyError("x")), (5, None)):
        route = route_of(lambda call, message, error=error: call.spawn(work, error))  # type: ignore[misc]
        route.serve(link, stream_id, grpc_head(PATH), frame(b""))
    await trio.testing.wait_all_tasks_blocked()
    assert link.response(1).grpc_status == (14, "etcdserver: no leader")
    assert link.response(3).grpc_status == (13, "internal error")
    assert link.response(5).grpc_status == (13, "the handler returned without a response")


async def test_a_task_is_cancelled_when_its_client_disconnects(nursery: trio.Nursery) -> None:
    ended: list[str] = []

    async def wait() -> None:
        try:
            await trio.sleep_forever()
        finally:
            ended.append("cleaned up")

    link = FakeLink(nursery)
    route = route_of(lambda call, message: call.spawn(wait))
    sink = present(route.serve(link, 1, grpc_head(PATH), frame(b"")))
    await trio.testing.wait_all_tasks_blocked()
    sink.on_reset(8)  # RST_STREAM with CANCEL
    await trio.testing.wait_all_tasks_blocked()
    assert ended == ["cleaned up"]
    assert link.responses == {}


async def test_a_task_is_cancelled_at_the_deadline(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    """The method is Put.

    A write that times out gets UNAVAILABLE (14), because clients would retry DEADLINE_EXCEEDED.
    """
    link = FakeLink(nursery)
    route = route_of(lambda call, message: call.spawn(trio.sleep_forever))
    route.serve(link, 1, grpc_head(PATH, (b"grpc-timeout", b"2S")), frame(b""))
    await trio.sleep(1.9)
    assert link.responses == {}
    await trio.sleep(0.2)
    assert link.response().grpc_status == (14, "etcdserver: request timed out")


async def test_a_task_may_respond_with_a_message_that_is_sent_in_chunks(nursery: trio.Nursery) -> None:
    async def work(call: UnaryCall) -> None:
        await trio.lowlevel.checkpoint()
        call.reply(bytes(LARGE_MESSAGE_BYTES))

    link = FakeLink(nursery)
    route_of(lambda call, message: call.spawn(work, call)).serve(link, 1, grpc_head(PATH), frame(b""))
    await trio.testing.wait_all_tasks_blocked()
    assert link.response().grpc_status == (0, "")
    assert link.response().messages == [bytes(LARGE_MESSAGE_BYTES)]
