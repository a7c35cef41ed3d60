"""Streaming gRPC calls through their route, over a link in memory."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import trio
import trio.testing

from dualmode import errors, limits
from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code, RpcError
from dualmode.http.interface import STREAMED, ErrorCode
from dualmode.rpc.calls import Kind, Method, ServerStream
from dualmode.rpc.grpc.framing import frame
from dualmode.rpc.grpc.routes import grpc_routes
from dualmode.rpc.grpc.streaming import GrpcStreamRoute
from dualmode.rpc.inbox import MESSAGES_PER_TURN
from dualmode.rpc.method_table import MethodTable, Shared
from dualmode.rpc.retry_hints import UnstartedStreamError
from tests.rpc.fake_link import FakeLink, grpc_head, present

PATH = b"/etcdserverpb.Watch/Watch"
settle = trio.testing.wait_all_tasks_blocked


def route_of(
    handler: Callable[[ServerStream], Awaitable[None]], shared: Shared | None = None, kind: Kind = Kind.BIDI
) -> GrpcStreamRoute:
    method = Method("etcdserverpb.Watch", "Watch", kind, pb.WatchRequest, pb.WatchResponse, handler)
    route = grpc_routes(MethodTable([method], shared))[PATH]
    assert isinstance(route, GrpcStreamRoute)
    return route


async def echo(stream: ServerStream) -> None:
    while (message := await stream.receive()) is not None:
        stream.send_now(message)


async def test_messages_go_both_ways_until_the_client_ends(nursery: trio.Nursery) -> None:
    link = FakeLink(nursery)
    route = route_of(echo)
    assert route.body_limit == STREAMED
    sink = present(route.serve(link, 1, grpc_head(PATH), b""))
    wire = frame(b"one") + frame(b"") + frame(b"three")
    for byte in wire:
        sink.on_data(bytes([byte]), 1)
        await settle()
    assert link.response().messages == [b"one", b"", b"three"]
    assert not link.response().is_ended
    sink.on_end(())
    await settle()
    assert link.response().is_ended
    assert link.response().grpc_status == (0, "")
    assert link.acknowledged_bytes == len(wire)
    counters = route.entry.counters
    assert (counters.started, counters.ok) == (1, 1)
    assert (counters.messages_received, counters.messages_sent) == (3, 3)
    assert (counters.received_bytes, counters.sent_bytes) == (8, 8)


async def test_messages_that_the_inline_callback_handles_do_not_reach_the_handler_task(nursery: trio.Nursery) -> None:
    """The callback handles messages up to the first b"no". The task receives that one and all later ones, in order."""
    received: list[bytes] = []
    offered: list[list[bytes]] = []

    async def handler(stream: ServerStream) -> None:
        def respond_inline(messages: list[bytes]) -> int:
            offered.append(messages)
            count = [*messages, b"no"].index(b"no")
            if count:
                stream.send_frames(b"".join(map(frame, messages[:count])), count)
            return count

        stream.respond_immediately(respond_inline)
        while (message := await stream.receive()) is not None:
            received.append(message)
            stream.send_now(message)

    link = FakeLink(nursery)
    route = route_of(handler)
    sink = present(route.serve(link, 1, grpc_head(PATH), b""))
    await settle()
    sink.on_data(frame(b"one") + frame(b""), 20)
    assert link.response().messages == [b"one", b""]
    assert link.acknowledged_bytes == 20
    sink.on_data(frame(b"two") + frame(b"no") + frame(b"three"), 30)
    sink.on_data(frame(b"four"), 10)  # queued after the messages that the task has not read
    sink.on_end(())
    await settle()
    assert link.response().messages == [b"one", b"", b"two", b"no", b"three", b"four"]
    assert received == [b"no", b"three", b"four"]
    assert offered == [[b"one", b""], [b"two", b"no", b"three"]]
    assert link.acknowledged_bytes == 60
    counters = route.entry.counters
    assert (counters.messages_received, counters.messages_sent, counters.received_bytes) == (6, 6, 17)


@pytest.mark.parametrize("split", range(1, 16))
async def test_split_messages_are_received_in_order(nursery: trio.Nursery, split: int) -> None:
    """A message that spans two reads bypasses the inline callback, and later messages do not overtake it."""

    async def handler(stream: ServerStream) -> None:
        stream.respond_immediately(lambda messages: (stream.send_now(b"at once"), len(messages))[1])
        await echo(stream)

    link = FakeLink(nursery)
    sink = present(route_of(handler).serve(link, 1, grpc_head(PATH), b""))
    await settle()
    wire = frame(b"one") + frame(b"two")
    for part in (wire[:split], wire[split:]):
        sink.on_data(part, len(part))
        await settle()
    sink.on_data(frame(b"last"), 9)
    # The first frame is 8 bytes long, so only that split leaves both messages intact.
    assert link.response().messages == ([b"at once"] * 3 if split == 8 else [b"one", b"two", b"at once"])
    assert link.acknowledged_bytes == len(wire) + 9


async def test_a_stream_without_messages_ends_with_a_trailers_only_response(nursery: trio.Nursery) -> None:
    link = FakeLink(nursery)
    sink = present(route_of(echo).serve(link, 1, grpc_head(PATH), b""))
    sink.on_end(())
    await settle()
    assert link.response().trailers is None
    assert link.response().grpc_status == (0, "")


async def test_flow_control_credit_is_returned_when_messages_are_consumed(nursery: trio.Nursery) -> None:
    """The second argument of `on_data` is the flow-control size. `acknowledged_bytes` is the credit returned so far."""
    take = trio.Event()

    async def slow(stream: ServerStream) -> None:
        await take.wait()
        await echo(stream)

    link = FakeLink(nursery)
    sink = present(route_of(slow).serve(link, 1, grpc_head(PATH), b""))
    sink.on_data(frame(b"x" * 95), 110)  # ten bytes of it are padding
    sink.on_data(frame(b"y" * 95), 100)
    await settle()
    assert link.acknowledged_bytes == 0
    take.set()
    await settle()
    assert link.acknowledged_bytes == 210
    sink.on_data(frame(b"z" * 95)[:50], 50)
    await settle()
    assert link.acknowledged_bytes == 260, "a partial message is credited while the handler waits for its rest"


@pytest.mark.parametrize(
    ("data", "code"),
    [(b"\0\0\0\0\x0b", Code.RESOURCE_EXHAUSTED), (b"\7\0\0\0\0", Code.INTERNAL), (b"\1\0\0\0\1a", Code.INTERNAL)],
)
async def test_bad_frames_end_the_stream(nursery: trio.Nursery, data: bytes, code: Code) -> None:
    """The cases are a length above the limit, an unknown flag, and a compressed message without grpc-encoding."""
    link = FakeLink(nursery)
    sink = present(route_of(echo, Shared(receive_limit_bytes=10)).serve(link, 1, grpc_head(PATH), b""))
    sink.on_data(frame(b"good") + data, 0)
    await settle()
    assert link.response().messages == [b"good"]
    assert link.response().grpc_status[0] == code


async def test_eof_within_a_message_is_an_error(nursery: trio.Nursery) -> None:
    link = FakeLink(nursery)
    sink = present(route_of(echo).serve(link, 1, grpc_head(PATH), b""))
    sink.on_data(b"\0\0", 2)
    sink.on_end(())
    await settle()
    assert link.response().grpc_status[0] == Code.INTERNAL


async def test_a_server_streaming_request_is_buffered_before_the_handler_runs(nursery: trio.Nursery) -> None:
    """The body limit is the message limit plus the 5-byte prefix. `refuse_body` handles a body above it."""

    async def count(stream: ServerStream) -> None:
        assert await stream.receive() == b"\3"
        assert await stream.receive() is None
        for number in range(3):
            await stream.send(b"%d" % number)

    link = FakeLink(nursery)
    route = route_of(count, Shared(receive_limit_bytes=100), Kind.SERVER_STREAM)
    assert route.body_limit == 105
    present(route.serve(link, 1, grpc_head(PATH), frame(b"\3")))
    await settle()
    assert link.response().messages == [b"0", b"1", b"2"]
    route.refuse_body(link, 3, grpc_head(PATH), b"\0\0\0\0\x65")
    assert link.response(3).grpc_status == (8, "grpc: received message larger than max (101 vs. 100)")


async def test_a_handler_exception_becomes_the_status(nursery: trio.Nursery) -> None:
    async def in_nursery(stream: ServerStream) -> None:
        async with trio.open_nursery() as inner:
            inner.start_soon(trio.sleep_forever)
            inner.start_soon(raises, errors.COMPACTED())

    async def raises(error: Exception) -> None:
        await trio.lowlevel.checkpoint()
        raise error

    async def after_a_message(stream: ServerStream) -> None:
        stream.send_now(b"m")
        await raises(ZeroDivisionError())

    link = FakeLink(nursery)
    for stream_id, handler in ((1, in_nursery), (3, after_a_message)):
        route_of(handler).serve(link, stream_id, grpc_head(PATH), b"")
    await settle()
    assert link.response(1).grpc_status == (11, errors.COMPACTED.message)
    assert link.response(3).grpc_status == (13, "internal error")
    assert link.response(3).messages == [b"m"]


async def test_the_handler_is_cancelled_when_its_client_disconnects(nursery: trio.Nursery) -> None:
    events: list[Any] = []

    async def handler(stream: ServerStream) -> None:
        stream.on_disconnect(lambda: events.append("gone"))
        try:
            await stream.receive()
        finally:
            events.append(stream.is_open)
            stream.send_now(b"into the void")
            with pytest.raises(RpcError) as caught:
                await stream.receive()
            events.append(caught.value.code)

    link = FakeLink(nursery)
    route = route_of(handler)
    sink = present(route.serve(link, 1, grpc_head(PATH), b""))
    await settle()
    sink.on_reset(8)  # RST_STREAM with CANCEL
    sink.on_reset(8)
    await settle()
    assert events == ["gone", False, Code.CANCELLED]
    assert link.responses == {}
    assert route.entry.counters.handled(Code.CANCELLED) == 1


async def test_a_disconnect_callback_registered_late_runs_immediately(nursery: trio.Nursery) -> None:
    events: list[str] = []
    streams: list[ServerStream] = []

    async def handler(stream: ServerStream) -> None:
        streams.append(stream)
        await stream.receive()

    sink = present(route_of(handler).serve(FakeLink(nursery), 1, grpc_head(PATH), b""))
    await settle()
    sink.on_reset(8)  # RST_STREAM with CANCEL
    streams[0].on_disconnect(lambda: events.append("gone"))
    assert events == ["gone"]


async def test_a_client_may_disconnect_before_the_task_starts(nursery: trio.Nursery) -> None:
    """The stream is reset (8 is CANCEL) before its handler has run. Nothing is sent, and nothing raises."""
    link = FakeLink(nursery)
    present(route_of(echo).serve(link, 1, grpc_head(PATH), b"")).on_reset(8)
    await settle()
    assert link.responses == {}


async def test_sending_waits_above_the_high_water_mark(nursery: trio.Nursery) -> None:
    """`link.unsent` fakes the size of the send buffer, and `on_drained` signals that the client has read from it."""
    sent: list[int] = []

    async def handler(stream: ServerStream) -> None:
        for number in range(2):
            await stream.send(b"m")
            sent.append(number)

    link = FakeLink(nursery)
    link.unsent = limits.STREAM_UNSENT_BYTES + 1
    sink = present(route_of(handler).serve(link, 1, grpc_head(PATH), b""))
    await settle()
    assert sent == []
    sink.on_drained()  # still above the mark
    await settle()
    assert sent == []
    link.unsent = limits.STREAM_UNSENT_BYTES
    sink.on_drained()
    await settle()
    assert sent == [0, 1]
    assert link.response().is_ended


async def test_the_on_drained_callback_runs_each_time_the_send_buffer_drains(nursery: trio.Nursery) -> None:
    drains: list[int] = []

    async def handler(stream: ServerStream) -> None:
        stream.on_drained(lambda: drains.append(stream.unsent_bytes))
        await stream.receive()

    link = FakeLink(nursery)
    sink = present(route_of(handler).serve(link, 1, grpc_head(PATH), b""))
    await settle()
    for unsent in (5, 7):
        link.unsent = unsent
        sink.on_drained()
    assert drains == [5, 7]
    sink.on_end(())


async def test_another_task_can_end_a_stream_with_or_without_an_error(nursery: trio.Nursery) -> None:
    streams: list[ServerStream] = []

    async def handler(stream: ServerStream) -> None:
        streams.append(stream)
        await stream.receive()

    link = FakeLink(nursery)
    route = route_of(handler)
    route.serve(link, 1, grpc_head(PATH), b"")
    await settle()
    route.serve(link, 3, grpc_head(PATH), b"")
    await settle()
    streams[0].end(errors.NO_LEADER())
    streams[1].end()
    await settle()
    assert link.response(1).grpc_status == (14, "etcdserver: no leader")
    assert link.response(3).grpc_status == (0, "")


async def test_a_deadline_ends_the_stream(nursery: trio.Nursery, autojump_clock: trio.testing.MockClock) -> None:
    link = FakeLink(nursery)
    route_of(echo).serve(link, 1, grpc_head(PATH, (b"grpc-timeout", b"2S")), b"")
    await trio.sleep(1.9)
    assert link.responses == {}
    await trio.sleep(0.2)
    assert link.response().grpc_status == (4, "etcdserver: context deadline exceeded")


@pytest.mark.parametrize("fields", [(), ((b"grpc-timeout", b"?"),)])
async def test_a_stream_refused_by_the_before_call_check_or_for_bad_metadata_starts_no_handler_task(
    fields: tuple[tuple[bytes, bytes], ...],
) -> None:
    """`before_call` is a server-wide hook that runs before every handler, and refuses a call by raising."""

    def refuse(metadata: object, method: Method) -> None:
        raise errors.NOT_SUPPORTED_FOR_LEARNER

    link = FakeLink()  # no nursery: a task would fail
    assert route_of(echo, Shared(before_call=refuse)).serve(link, 1, grpc_head(PATH, *fields), b"") is None
    assert link.response().grpc_status[0] in (Code.FAILED_PRECONDITION, Code.INTERNAL)


async def test_server_shutdown_is_reported_to_the_client(nursery: trio.Nursery) -> None:
    """Cancelling the nursery that runs the handler stands in for the shutdown."""
    link = FakeLink(nursery)
    async with trio.open_nursery() as inner:
        inner_link = FakeLink(inner)
        inner_link.responses = link.responses
        route_of(echo).serve(inner_link, 1, grpc_head(PATH), b"")
        await settle()
        inner.cancel_scope.cancel()
    assert link.response().grpc_status == (14, "etcdserver: server stopped")


async def test_a_flood_of_messages_does_not_starve_other_tasks(nursery: trio.Nursery) -> None:
    """A handler yields to the event loop after MESSAGES_PER_TURN messages, even if more are buffered."""
    link = FakeLink(nursery)
    route = route_of(echo)
    sink = present(route.serve(link, 1, grpc_head(PATH), b""))
    flood = frame(b"") * (3 * MESSAGES_PER_TURN)
    sink.on_data(flood, len(flood))
    iterations = 0
    while len(link.response().body) < len(flood):
        await trio.lowlevel.checkpoint()
        iterations += 1
    assert iterations >= 3


@pytest.mark.parametrize(
    ("error_type", "has_responded", "is_refused"),
    [(UnstartedStreamError, False, True), (UnstartedStreamError, True, False), (RpcError, False, False)],
)
async def test_only_a_stream_without_any_effect_is_refused_so_that_grpc_repeats_it(
    nursery: trio.Nursery, error_type: type[RpcError], has_responded: bool, is_refused: bool
) -> None:
    async def fail(stream: ServerStream) -> None:
        if has_responded:
            stream.send_now(b"response")
            await trio.lowlevel.checkpoint()
        raise error_type(Code.UNAVAILABLE, "no endpoint")

    link, resets = FakeLink(nursery), []
    link.reset_stream = lambda *reset: resets.append(reset)
    route_of(fail).serve(link, 1, grpc_head(PATH), b"")
    await settle()
    assert resets == [(1, ErrorCode.REFUSED_STREAM)] * is_refused
    assert is_refused or link.response().grpc_status == (Code.UNAVAILABLE, "no endpoint")
