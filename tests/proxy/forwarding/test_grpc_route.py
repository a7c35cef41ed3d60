"""gRPC forwarding in one process, between a real client and servers that misbehave on request."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest
import trio

from dualmode.client.status import CallError
from dualmode.client.upstream.calls import CLIENT_UNSENT_BYTES
from dualmode.edge.mux import MuxBuilder
from dualmode.edge.options import ServerOptions
from dualmode.edge.server import Server
from dualmode.errors import Code
from dualmode.http.interface import ErrorCode, RequestHead
from dualmode.http.native import ClientConnection, Http2Options, ServerConnection
from dualmode.http.options import HTTP2_STREAM_WINDOW_BYTES
from dualmode.http.routing import Link, Sink
from dualmode.proxy.endpoints import pool
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.forwarding import headers
from dualmode.proxy.forwarding.retry_rule import ATTEMPTS
from dualmode.proxy.limits import STREAM_WINDOW_BYTES, UNSENT_BYTES
from dualmode.rpc.grpc.framing import frame
from dualmode.urls import parse_address
from tests.budgets import small_budget
from tests.client.channel import Channel, open_channel
from tests.edge.fakes import RecordingSink, StreamedRoute
from tests.edge.peers import H2Peer, dial, serving
from tests.harness.waiting import until
from tests.proxy.grpc_member import OK_TRAILERS, PROXY_OPTIONS, PUT, RANGE, RESPONSE_HEAD, Member
from tests.proxy.mock_members import forwarding_to, upstreams_to


@asynccontextmanager
async def proxied(count: int = 1, **limits: float) -> AsyncIterator[tuple[Channel, list[Member], Upstreams, Server]]:
    """Yield a channel to a proxy in front of members."""
    members = [Member(b"m%d" % number) for number in range(count)]
    async with AsyncExitStack() as stack:
        for member in members:
            member.server, address = await stack.enter_async_context(serving(member.mux()))
            member.url = f"http://{address}"
        targets = [parse_address(member.url) for member in members]
        upstreams = upstreams_to(targets, lambda: ClientConnection(PROXY_OPTIONS), 1.0, **limits)
        channel, proxy = await stack.enter_async_context(forwarding_to(upstreams))
        yield channel, members, upstreams, proxy


async def test_unary_calls_pass_with_metadata_and_trailers() -> None:
    """The member echoes the request, adds its name (m0) as a second message, and sets `x-member` and `x-end`."""
    async with proxied() as (channel, (member,), _, _):
        stream = await channel.stream("/any/Thing", [("token", "t"), ("blob-bin", "AAE=")], timeout=7)
        await stream.send(b"hello")
        await stream.close_send()
        assert [message async for message in stream] == [b"hello", b"m0"]
        assert stream.fields == ((b"content-type", b"application/grpc"), (b"x-member", b"yes"))
        assert stream.trailers == ((b"grpc-status", b"0"), (b"x-end", b"bye"))
        (head,) = member.requests
        assert head.path == b"/any/Thing"
        assert dict(head.fields) == {
            b"te": b"trailers",
            b"content-type": b"application/grpc",
            b"user-agent": b"dualmode",
            b"grpc-timeout": b"7000000u",
            b"token": b"t",
            b"blob-bin": b"AAE=",
        }


async def test_a_trailers_only_error_is_forwarded_as_trailers_only() -> None:
    async with proxied() as (channel, (member,), _, _):
        member.behaviour = member.fail
        stream = await channel.stream("/any/Thing")
        await stream.close_send()
        with pytest.raises(CallError) as raised:
            await stream.receive()
        assert (raised.value.code, raised.value.message) == (Code.FAILED_PRECONDITION, "no way")
        assert stream.trailers == ()  # a trailers-only response


@pytest.mark.slow
async def test_streams_pass_both_ways_with_large_messages() -> None:
    async with proxied() as (channel, _, _, _):
        with await channel.stream("/any/Stream") as stream:
            for number in range(50):
                await stream.send(b"%d" % number)
                assert await stream.receive() == b"%d" % number
            large = bytes(range(256)) * 20_000
            await stream.send(large)
            assert await stream.receive() == large
            await stream.close_send()
            assert await stream.receive() is None


@pytest.mark.slow
async def test_the_concurrent_streams_of_a_client_share_one_upstream_connection() -> None:
    """The 300 streams use one connection, which is reserved for this client, besides the proxy's initial one."""
    async with proxied() as (channel, (member,), _, _):
        responses: list[bytes] = []

        async def call(number: int) -> None:
            with await channel.stream("/any/Stream") as stream:
                await stream.send(b"%d" % number)
                responses.append(await stream.receive() or b"")

        async with trio.open_nursery() as nursery:
            for number in range(300):
                nursery.start_soon(call, number)
        assert sorted(responses) == sorted(b"%d" % number for number in range(300))
        assert member.server.accepted == 2  # the first connection takes no unfinished requests


async def test_a_cancelled_call_is_cancelled_at_the_member() -> None:
    async with proxied() as (channel, (member,), _, _):
        member.behaviour = member.park
        while not member.parked:  # a slow machine may miss the deadline before the call is there
            with pytest.raises(CallError):
                await channel.unary(PUT, b"", timeout=0.1)
        await until(lambda: member.parked[0].events == [("reset", ErrorCode.CANCEL)])


async def test_a_stream_reset_by_the_member_is_forwarded_to_the_client() -> None:
    async with proxied() as (channel, (member,), _, _):
        with await channel.stream("/any/Stream") as stream:
            await stream.send(b"a")
            assert await stream.receive() == b"a"
            member.streams[0].link.reset_stream(member.streams[0].stream_id, ErrorCode.ENHANCE_YOUR_CALM)
            with pytest.raises(CallError) as raised:
                await stream.receive()
            assert raised.value.code is Code.RESOURCE_EXHAUSTED


@pytest.mark.slow
async def test_a_slow_client_applies_backpressure_without_blocking_other_calls() -> None:
    async with proxied() as (channel, (member,), _, _):
        with await channel.stream("/any/Stream") as slow:
            await slow.send(b"a")
            assert await slow.receive() == b"a"
            sink = member.streams[0]
            for _ in range(200):
                sink.link.send_data(sink.stream_id, frame(b"y" * 100_000))
            await trio.sleep(0.2)
            held = sink.link.unsent_bytes(sink.stream_id)
            # The data that was sent is in the client's window, the proxy's buffer and the upstream window.
            passed = 200 * 100_005 - held
            assert passed <= (HTTP2_STREAM_WINDOW_BYTES + UNSENT_BYTES + STREAM_WINDOW_BYTES + 20_000)
            assert await responder_name(channel) == b"m0"
            for _ in range(200):
                assert await slow.receive() == b"y" * 100_000


async def test_a_slow_member_applies_backpressure_to_the_client() -> None:
    class StalledSink(RecordingSink):
        def on_data(self, data: bytes, flow_bytes: int) -> None:
            self.events.append(flow_bytes)

    stalled_sinks: list[StalledSink] = []

    def serve(link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink:
        stalled_sinks.append(StalledSink(link, stream_id))
        return stalled_sinks[-1]

    async with serving(MuxBuilder().grpc(b"/any/Lazy", StreamedRoute(serve)).build()) as (_, address):
        upstreams = upstreams_to([parse_address(address)], lambda: ClientConnection(PROXY_OPTIONS), 1.0)
        async with forwarding_to(upstreams) as (channel, _):
            with await channel.stream("/any/Lazy") as stream:
                sent = 0
                with trio.move_on_after(0.5):
                    while True:
                        await stream.send(b"x" * 100_000)
                        sent += 100_000
                proxy_bytes = HTTP2_STREAM_WINDOW_BYTES + UNSENT_BYTES + CLIENT_UNSENT_BYTES
                assert sent <= HTTP2_STREAM_WINDOW_BYTES + proxy_bytes + 300_000
                await until(lambda: bool(stalled_sinks))
                stalled_sinks[0].link.acknowledge(stalled_sinks[0].stream_id, sum(stalled_sinks[0].events))
                await stream.send(b"more")


async def test_calls_fail_over_to_another_endpoint_when_the_active_one_closes() -> None:
    async with proxied(2) as (channel, members, _, _):
        assert await responder_name(channel) == b"m0"
        await members[0].server.close(0)
        assert await responder_name(channel) == b"m1"
        assert await responder_name(channel) == b"m1"


async def responder_name(channel: Channel) -> bytes:
    """Return the name of the member that responds."""
    with await channel.stream(RANGE) as stream:
        await stream.close_send()
        messages = [message async for message in stream]
    return messages[-1]


async def test_a_lost_read_is_retried_at_another_member() -> None:
    """The first member drops its connections on receiving the call. `responder_name` makes a Range call."""
    async with proxied(2) as (channel, members, _, _):
        members[0].behaviour = members[0].die
        assert await responder_name(channel) == b"m1"
        assert [len(member.requests) for member in members] == [1, 1]


async def test_a_write_that_may_have_arrived_is_not_sent_again() -> None:
    async with proxied(2) as (channel, members, _, _):
        members[0].behaviour = members[0].die
        with pytest.raises(CallError, match="the endpoint was lost") as raised:
            await channel.unary(PUT, b"precious")
        assert raised.value.code is Code.UNAVAILABLE
        assert [len(member.requests) for member in members] == [1, 0]


async def test_a_write_on_a_refused_stream_is_retried() -> None:
    """HTTP/2 REFUSED_STREAM guarantees that the request was not processed, so up to `ATTEMPTS` tries are safe."""
    async with proxied(1) as (channel, (member,), _, _):
        refusals = 2

        def behave(*args: Any) -> None:
            nonlocal refusals
            refusals -= 1
            (member.refuse if refusals >= 0 else member.respond)(*args)

        member.behaviour = behave
        with await channel.stream(PUT) as stream:
            await stream.send(b"precious")
            await stream.close_send()
            assert [message async for message in stream] == [b"precious", b"m0"]
        refusals = 100
        with pytest.raises(CallError) as raised:
            await channel.unary(PUT, b"precious")
        assert raised.value.code is Code.UNAVAILABLE
        assert len(member.requests) == 3 + ATTEMPTS


async def test_a_stream_whose_member_is_lost_ends_with_a_status() -> None:
    async with proxied(2) as (channel, members, _, _):
        with await channel.stream("/any/Stream") as stream:
            await stream.send(b"a")
            assert await stream.receive() == b"a"
            for connection in list(members[0].server.connections):
                connection.abort()
            with pytest.raises(CallError, match="the endpoint was lost") as raised:
                await stream.receive()
            assert raised.value.code is Code.UNAVAILABLE


async def test_a_member_that_shuts_down_gracefully_finishes_its_calls() -> None:
    async with proxied(2) as (channel, members, upstreams, _), trio.open_nursery() as nursery:
        with await channel.stream("/any/Stream") as stream:
            await stream.send(b"a")
            assert await stream.receive() == b"a"
            nursery.start_soon(members[0].server.close, 5)
            await until(lambda: upstreams.lost == 1)
            assert await responder_name(channel) == b"m1"
            await stream.send(b"still")
            assert await stream.receive() == b"still"
            await stream.close_send()
            assert await stream.receive() is None


async def test_calls_fail_clearly_without_an_endpoint_and_succeed_once_one_is_up() -> None:
    async with proxied(round_pause_seconds=0.01) as (channel, (member,), upstreams, _):
        assert await responder_name(channel) == b"m0"
        await member.server.close(0)
        await until(lambda: upstreams.ready is None)
        with pytest.raises(CallError, match=f"no endpoint is available: {member.url}: ") as raised:
            await channel.unary("/etcdserverpb.Maintenance/Status", b"")
        assert raised.value.code is Code.UNAVAILABLE
        assert upstreams.ready is None
        restarted = Member(b"again")
        async with serving(restarted.mux(), member.url) as (restarted.server, _):
            for _ in range(100):
                try:
                    assert await responder_name(channel) == b"again"
                    break
                except CallError as error:
                    assert error.code is Code.UNAVAILABLE  # noqa: PT017 - it may take a round
                    await trio.sleep(0.02)
            else:
                raise AssertionError("the proxy did not reconnect to the restarted member")


async def test_calls_that_wait_for_an_unresponsive_endpoint_time_out_and_keep_the_client_connected() -> None:
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    address = f"127.0.0.1:{listeners[0].socket.getsockname()[1]}"
    upstreams = upstreams_to([parse_address(address)], lambda: ClientConnection(PROXY_OPTIONS), 0.3)
    async with forwarding_to(upstreams) as (channel, proxy):
        with pytest.raises(CallError) as raised:
            await channel.unary(PUT, b"", timeout=0.05)
        assert raised.value.code is Code.DEADLINE_EXCEEDED
        with pytest.raises(CallError, match=r"no \w+ within 0\.3 s"):
            await channel.unary("/etcdserverpb.Maintenance/Status", b"")
        assert len(proxy.connections) == 1
        for listener in listeners:
            await listener.aclose()


async def test_calls_beyond_the_members_stream_limit_get_another_connection() -> None:
    """The member allows two streams per connection and holds ("parks") every call, so six calls need three."""
    member = Member(b"small")
    member.behaviour = member.park
    small = ServerOptions(http2=lambda classify: ServerConnection(classify, Http2Options(concurrent_streams=2)))
    async with serving(member.mux(), options=small) as (server, address):
        upstreams = upstreams_to([parse_address(address)], lambda: ClientConnection(PROXY_OPTIONS), 1.0)
        async with forwarding_to(upstreams) as (channel, _), trio.open_nursery() as calls:
            for _ in range(6):
                calls.start_soon(channel.unary, PUT, b"x")
            await until(lambda: len(member.parked) == 6)
            assert len(server.connections) == 3
            for parked in member.parked:
                parked.link.respond(parked.stream_id, RESPONSE_HEAD, frame(b""), OK_TRAILERS)


@asynccontextmanager
async def shared_proxy(member: Member) -> AsyncIterator[tuple[Channel, str, Upstreams]]:
    """Yield a channel to a proxy, and the proxy's address for more clients."""
    async with serving(member.mux(), options=ServerOptions(budget=small_budget(400_000))) as (member.server, address):
        upstreams = upstreams_to([parse_address(address)], lambda: ClientConnection(PROXY_OPTIONS), 1.0)
        async with forwarding_to(upstreams) as (channel, proxy):
            assert await responder_name(channel) == member.name
            yield channel, proxy._listeners[0].address, upstreams


async def start_uploads(address: str, count: int, path: bytes = b"/any/Upload") -> H2Peer:
    """Connect a client that sends 16,000 bytes of each of `count` requests, and never the rest."""
    peer = H2Peer(await dial(address))
    for _ in range(count):
        stream_id = peer.open(path, (b"content-type", b"application/grpc"), end=False)
        peer.h2.send_data(stream_id, frame(bytes(100_000))[:16_000])
    await peer.flush()
    return peer


async def test_unfinished_requests_do_not_use_up_the_members_limit_for_other_clients() -> None:
    """A member limits the buffered request bytes of each connection, so slow uploads must not share one."""
    member = Member(b"m")
    async with shared_proxy(member) as (channel, address, upstreams):
        uploader = await start_uploads(address, 4)
        await until(lambda: upstreams.calls == 5)
        with await channel.stream(PUT) as call:
            await call.send(bytes(40_000))
            await call.close_send()
            assert [message async for message in call] == [bytes(40_000), b"m"]
        await uploader.stream.aclose()


async def test_an_unfinished_put_stays_at_the_proxy() -> None:
    member = Member(b"m")
    async with shared_proxy(member) as (channel, address, upstreams):
        uploader = await start_uploads(address, 4, PUT.encode())
        member.behaviour = lambda link, stream_id, head, body: member.respond(link, stream_id, head, b"")
        assert await channel.unary(PUT, bytes(300_000)) == b"m"
        assert (upstreams.calls, len(member.server.connections)) == (2, 1)
        await uploader.stream.aclose()


async def test_clients_share_reserved_connections_beyond_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each client with unfinished requests gets its own upstream connection, until 2 such connections exist."""
    monkeypatch.setattr(pool, "PROXY_RESERVED_CONNECTIONS", 2)
    member = Member(b"m")
    async with shared_proxy(member) as (_, address, upstreams):
        peers = [await start_uploads(address, 2) for _ in range(4)]
        await until(lambda: upstreams.calls == 1 + 2 * len(peers))
        assert upstreams.ready is not None
        assert (len(member.server.connections), upstreams.ready.open_streams) == (3, 0)


@pytest.mark.slow
async def test_unread_responses_do_not_use_up_the_members_limit_for_other_clients() -> None:
    """A member limits the queued response bytes of each connection, so a client that does not read gets its own.

    `reserved_for` names the client that has an upstream connection to itself.
    """
    member, large = Member(b"m"), bytes(3 * STREAM_WINDOW_BYTES)
    async with shared_proxy(member) as (channel, address, upstreams):
        member.behaviour = lambda link, stream_id, head, body: link.respond(
            stream_id, RESPONSE_HEAD, frame(large), OK_TRAILERS
        )
        first, peer = upstreams.ready, H2Peer(await dial(address))
        assert first is not None
        peer.h2.send_data(
            peer.open(RANGE.encode(), (b"content-type", b"application/grpc"), end=False), frame(b""), True
        )
        await peer.flush()
        await until(lambda: first.reserved_for is not None)
        assert await channel.unary(RANGE, b"") == large
        assert len(member.server.connections) == 2
        await peer.stream.aclose()
        await until(lambda: first.reserved_for is None)


@pytest.mark.slow
@pytest.mark.plain
async def test_a_bug_in_one_call_does_not_fail_the_others_on_its_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    """One call is held ("parked") at the member while another hits an injected error. The first must still succeed."""
    member = Member(b"m")
    async with shared_proxy(member) as (channel, address, _), trio.open_nursery() as nursery:
        member.behaviour = member.park
        nursery.start_soon(channel.unary, PUT, b"waits")
        await until(lambda: bool(member.parked))
        member.behaviour = member.respond
        with monkeypatch.context() as patch:
            patch.setattr(headers, "grpc_trailers", lambda trailers: 1 / 0)
            async with open_channel(f"http://{address}") as other:
                with pytest.raises(CallError) as raised:
                    await other.unary(PUT, b"fails")
        assert raised.value.code is Code.INTERNAL
        member.parked[0].link.respond(member.parked[0].stream_id, RESPONSE_HEAD, frame(b""), OK_TRAILERS)
