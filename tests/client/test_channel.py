"""The raw trio channel, against a test server that can be made to misbehave."""

import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from dualmode.client.request_heads import RequestHeads, timeout_text
from dualmode.client.status import CallError
from dualmode.client.upstream.calls import CLIENT_UNSENT_BYTES, UnaryClientCall
from dualmode.edge.mux import MuxBuilder
from dualmode.edge.options import ServerOptions
from dualmode.edge.server import Server
from dualmode.edge.tls import ClientTlsOptions, ServerTls, TlsOptions
from dualmode.errors import Code, StartError
from dualmode.http.interface import ErrorCode, Fields, RequestHead
from dualmode.http.native import Http2Options, ServerConnection
from dualmode.http.options import HTTP2_STREAM_WINDOW_BYTES
from dualmode.http.routing import Link, Sink
from dualmode.rpc.grpc.framing import frame
from tests.client.channel import Channel, open_channel
from tests.edge import certificates
from tests.edge.fakes import BufferedRoute, EchoSink, RecordingSink, StreamedRoute
from tests.edge.peers import serving
from tests.harness.waiting import until

HEAD = Fields((b":status", b"200"), (b"content-type", b"application/grpc"))
OK_TRAILERS = Fields((b"grpc-status", b"0"))


def echo(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
    link.respond(stream_id, HEAD, body, OK_TRAILERS)


def echo_stream(link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink:
    class GrpcEcho(EchoSink):
        def on_end(self, trailers: Any) -> None:
            link.end_stream(stream_id, OK_TRAILERS)

    link.start_response(stream_id, HEAD)
    return GrpcEcho(link, stream_id)


Routes = Callable[[Link, int, RequestHead, bytes], Any]


@asynccontextmanager
async def channel_to(options: ServerOptions | None = None, **routes: Routes) -> AsyncIterator[tuple[Channel, Server]]:
    builder = MuxBuilder().grpc(b"/s/echo", BufferedRoute(echo, 1 << 30)).grpc(b"/s/stream", StreamedRoute(echo_stream))
    for name, function in routes.items():
        builder.grpc(b"/s/" + name.encode(), BufferedRoute(function))
    async with (
        serving(builder.build(), options=options) as (server, address),
        open_channel(f"http://{address}") as channel,
    ):
        yield channel, server


async def test_unary_calls_from_many_tasks_share_one_connection() -> None:
    async with channel_to() as (channel, server):
        responses: dict[int, bytes] = {}

        async def call(number: int) -> None:
            responses[number] = await channel.unary("/s/echo", b"%d" % number)

        async with trio.open_nursery() as nursery:
            for number in range(200):
                nursery.start_soon(call, number)
        assert responses == {number: b"%d" % number for number in range(200)}
        assert server.accepted == 1


@pytest.mark.slow
async def test_a_message_larger_than_the_flow_control_windows_is_echoed() -> None:
    async with channel_to() as (channel, _):
        message = bytes(range(256)) * 100_000
        assert await channel.unary("/s/echo", message) == message


async def test_metadata_and_timeout_reach_the_server() -> None:
    heads: list[RequestHead] = []

    def record_head(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        heads.append(head)
        echo(link, stream_id, head, body)

    async with channel_to(look=record_head) as (channel, _):
        for _ in range(2):
            await channel.unary("/s/look", b"", [("Token", "t")], timeout=5)
        await channel.unary("/s/look", b"")
    assert dict(heads[0].fields) == {
        b"te": b"trailers",
        b"content-type": b"application/grpc",
        b"user-agent": b"dualmode",
        b"grpc-timeout": b"5000000u",
        b"token": b"t",
    }
    assert heads[0].authority.startswith(b"127.0.0.1:")
    assert heads[2].get(b"grpc-timeout") is None


async def test_each_kind_of_failed_response_raises_its_error() -> None:
    """Each route misbehaves in one way. `may_have_left` is False only if the server cannot have run the request."""

    def fail(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        fields = (b"grpc-status", b"9"), (b"grpc-message", b"etcdserver: not%20now")
        link.respond(stream_id, HEAD.plus(*fields), b"")

    def silent(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        link.respond(stream_id, HEAD, b"", OK_TRAILERS)

    def truncated(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        link.respond(stream_id, HEAD, frame(b"abc")[:-1], OK_TRAILERS)

    def text(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        link.respond(stream_id, Fields((b":status", b"503")), b"try later")

    def compressed(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        link.respond(stream_id, HEAD, b"\1\0\0\0\0", OK_TRAILERS)

    def reset(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        link.reset_stream(stream_id, ErrorCode.REFUSED_STREAM)

    routes: dict[str, Routes] = {
        "fail": fail, "silent": silent, "short": truncated, "text": text, "compressed": compressed, "reset": reset
    }  # fmt: skip
    expected = [
        ("fail", Code.FAILED_PRECONDITION, "etcdserver: not now", True),
        ("silent", Code.INTERNAL, "a unary call received 0 messages", True),
        ("short", Code.INTERNAL, "the server ended the stream within a message", True),
        ("text", Code.UNAVAILABLE, "unexpected HTTP status code received from server: 503", True),
        ("compressed", Code.INTERNAL, "grpc: compressed flag set with identity or empty encoding", True),
        ("reset", Code.UNAVAILABLE, "stream terminated by RST_STREAM with error code: REFUSED_STREAM", False),
        ("none", Code.UNIMPLEMENTED, "unexpected HTTP status code received from server: 404", True),
    ]
    async with channel_to(**routes) as (channel, _):
        for name, code, message, may_have_left in expected:
            with pytest.raises(CallError) as raised:
                await channel.unary(f"/s/{name}", b"")
            assert (raised.value.code, raised.value.message) == (code, message)
            assert raised.value.may_have_left is may_have_left
        assert await channel.unary("/s/echo", b"still here") == b"still here"


async def test_a_timeout_fails_the_call_and_notifies_the_server() -> None:
    """The `park` route never responds. Both a timeout and a cancellation reach it as RST_STREAM with CANCEL.

    `may_have_left` means that the request may have reached the server.
    """
    sinks: list[RecordingSink] = []

    def park(link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink:
        sinks.append(RecordingSink(link, stream_id))
        return sinks[-1]

    async with channel_to(park=park) as (channel, _):
        may_have_left = False
        while not sinks:  # a slow machine may miss the deadline before the call has left
            with pytest.raises(CallError) as raised:
                await channel.unary("/s/park", b"", timeout=0.05)
            assert raised.value.code is Code.DEADLINE_EXCEEDED
            may_have_left |= raised.value.may_have_left
            await trio.testing.wait_all_tasks_blocked()
        assert may_have_left
        timed_out = len(sinks)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(channel.unary, "/s/park", b"")
            await until(lambda: len(sinks) > timed_out)
            nursery.cancel_scope.cancel()
        await until(lambda: all(sink.events == [("reset", ErrorCode.CANCEL)] for sink in sinks))


@pytest.mark.slow
async def test_streams_carry_messages_both_ways() -> None:
    async with channel_to() as (channel, _):
        with await channel.stream("/s/stream") as stream:
            for number in range(100):
                await stream.send(b"%d" % number)
                assert await stream.receive() == b"%d" % number
            large = b"x" * 6_000_000  # more than a stream's window
            await stream.send(large)
            assert await stream.receive() == large
            await stream.close_send()
            await stream.close_send()
            assert await stream.receive() is None
            assert await stream.receive() is None
            assert stream.trailers == ((b"grpc-status", b"0"),)
            with pytest.raises(CallError, match="ended"):
                await stream.send(b"")
        with await channel.stream("/s/stream") as stream:
            await stream.send(b"a")
            await stream.send(b"b")
            await stream.close_send()
            assert [message async for message in stream] == [b"a", b"b"]


async def test_a_stream_waits_while_the_server_does_not_read() -> None:
    """The server grants no flow-control credit, so `send` blocks after one window plus the client's buffer."""
    sinks: list[RecordingSink] = []

    class StalledSink(RecordingSink):
        def on_data(self, data: bytes, flow_bytes: int) -> None:
            self.events.append(flow_bytes)

    def stall(link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink:
        sinks.append(StalledSink(link, stream_id))
        return sinks[-1]

    mux = MuxBuilder().grpc(b"/s/lazy", StreamedRoute(stall)).build()
    async with serving(mux) as (_, address), open_channel(f"http://{address}") as channel:
        with await channel.stream("/s/lazy") as stream:
            sent = 0

            async def send_forever() -> None:
                nonlocal sent
                while True:
                    await stream.send(b"x" * 100_000)
                    sent += 100_000

            async with trio.open_nursery() as nursery:
                nursery.start_soon(send_forever)
                await until(lambda: bool(sinks) and sum(sinks[0].events) >= HTTP2_STREAM_WINDOW_BYTES)
                await trio.testing.wait_all_tasks_blocked(0.1)
                nursery.cancel_scope.cancel()
            received_bytes = sum(sinks[0].events)
            assert received_bytes == HTTP2_STREAM_WINDOW_BYTES
            assert sent <= received_bytes + CLIENT_UNSENT_BYTES + 100_005
            sinks[0].link.acknowledge(sinks[0].stream_id, received_bytes)
            await stream.send(b"more")


async def test_an_unread_stream_applies_backpressure_to_the_server() -> None:
    """The server queues 100 messages of 100,005 framed bytes, and can send only one window until the client reads."""
    links: list[tuple[Link, int]] = []

    def flood(link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink:
        link.start_response(stream_id, HEAD)
        for _ in range(100):
            link.send_data(stream_id, frame(b"y" * 100_000))
        links.append((link, stream_id))
        return RecordingSink(link, stream_id)

    mux = MuxBuilder().grpc(b"/s/flood", StreamedRoute(flood)).build()
    async with serving(mux) as (_, address), open_channel(f"http://{address}") as channel:
        with await channel.stream("/s/flood") as stream:
            await until(lambda: bool(links))
            await trio.sleep(0.1)
            held = links[0][0].unsent_bytes(links[0][1])
            assert held >= 10_000_500 - HTTP2_STREAM_WINDOW_BYTES
            for _ in range(100):
                assert await stream.receive() == b"y" * 100_000


async def test_a_cancelled_stream_fails_both_receive_and_send() -> None:
    async with channel_to() as (channel, _):
        stream = await channel.stream("/s/stream")
        await stream.send(b"a")
        assert await stream.receive() == b"a"
        stream.cancel()
        stream.cancel()
        with pytest.raises(CallError) as raised:
            await stream.receive()
        assert raised.value.code is Code.CANCELLED
        with pytest.raises(CallError):
            await stream.send(b"b")


async def test_a_lost_connection_is_reopened() -> None:
    def crash(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        for connection in list(servers[0].connections):
            connection.abort()

    servers: list[Server] = []
    async with channel_to(crash=crash) as (channel, server):
        servers.append(server)
        for _ in range(2):
            assert await channel.unary("/s/echo", b"a") == b"a"
            with pytest.raises(CallError) as raised:
                await channel.unary("/s/crash", b"")
            assert (raised.value.code, raised.value.may_have_left) == (Code.UNAVAILABLE, True)
        assert await channel.unary("/s/echo", b"b") == b"b"
        assert server.accepted == 3  # the first connection, and a new one after each crash


@pytest.mark.slow
async def test_an_exception_in_one_calls_reset_handler_does_not_leave_other_calls_hanging() -> None:
    def park(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        pass

    class FailingCall(UnaryClientCall):
        def on_reset(self, error_code: int, may_have_left: bool, reason: str) -> None:
            raise ZeroDivisionError

    async with channel_to(park=park) as (channel, _), trio.open_nursery() as nursery:
        errors: list[CallError] = []

        async def call() -> None:
            with pytest.raises(CallError) as raised:
                await channel.unary("/s/park", b"")
            errors.append(raised.value)

        connection = await channel.connection()
        head = RequestHeads(channel.target).head("/s/park", (), None)
        connection.open_stream(head, FailingCall(connection), end=True)
        nursery.start_soon(call)
        await until(lambda: connection.open_streams == 2)
        connection.abort()
        await until(lambda: bool(errors))
        assert errors[0].code is Code.UNAVAILABLE
        assert await channel.unary("/s/echo", b"next") == b"next"


async def test_a_call_still_buffered_when_the_connection_aborts_is_reported_as_unsent() -> None:
    async with channel_to() as (channel, server):
        await channel.unary("/s/echo", b"a")
        connection = await channel.connection()
        errors: list[CallError] = []

        async def call() -> None:
            with pytest.raises(CallError) as raised:
                await channel.unary("/s/echo", b"b")
            errors.append(raised.value)

        async with trio.open_nursery() as nursery:
            connection._flusher.__enter__()  # so that the request is not sent
            nursery.start_soon(call)
            await until(lambda: connection.open_streams == 1)
            connection.abort()
            connection._flusher.flush()
        assert (errors[0].code, errors[0].may_have_left) == (Code.UNAVAILABLE, False)
        assert server.accepted == 1


async def test_after_goaway_open_calls_finish_and_new_ones_reconnect() -> None:
    parked: list[tuple[Link, int]] = []

    def park(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        parked.append((link, stream_id))

    async with channel_to(park=park) as (channel, server), trio.open_nursery() as nursery:
        responses: list[bytes] = []

        async def call() -> None:
            responses.append(await channel.unary("/s/park", b""))

        nursery.start_soon(call)
        await until(lambda: bool(parked))
        first = await channel.connection()
        for connection in list(server.connections):
            connection.close()
            server.flusher.flush()
        await until(lambda: not first.is_open)
        assert await channel.unary("/s/echo", b"new") == b"new"
        assert server.accepted == 2
        parked[0][0].respond(parked[0][1], HEAD, frame(b"old"), OK_TRAILERS)
        await first.ended.wait()
        await until(lambda: responses == [b"old"])


async def test_calls_wait_for_the_servers_limit_on_streams() -> None:
    def limited_connection(classify: Any) -> ServerConnection:
        return ServerConnection(classify, Http2Options(concurrent_streams=2))

    parked: list[tuple[Link, int]] = []

    def park(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        parked.append((link, stream_id))

    async with (
        channel_to(ServerOptions(http2=limited_connection), park=park) as (channel, _),
        trio.open_nursery() as nursery,
    ):
        for _ in range(5):
            nursery.start_soon(channel.unary, "/s/park", b"")
        for _ in range(5):
            await until(lambda: bool(parked))
            assert len(parked) <= 2
            link, stream_id = parked.pop()
            link.respond(stream_id, HEAD, frame(b""), OK_TRAILERS)


async def test_a_failed_connection_is_unavailable_and_the_call_unsent(tmp_path: Path) -> None:
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        for url in (f"http://127.0.0.1:{not_listening.getsockname()[1]}", f"unix://{tmp_path}/none"):
            async with open_channel(url) as channel:
                with pytest.raises(CallError, match="connection error") as raised:
                    await channel.unary("/s/echo", b"")
                assert (raised.value.code, raised.value.may_have_left) == (Code.UNAVAILABLE, False)


async def test_a_silent_server_times_out() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with open_channel(f"http://127.0.0.1:{silent.getsockname()[1]}", connect_seconds=0.1) as channel:
            with pytest.raises(CallError, match=r"no response within 0\.1 s"):
                await channel.unary("/s/echo", b"")
            with pytest.raises(CallError) as raised:
                await channel.unary("/s/echo", b"", timeout=0.02)
            assert (raised.value.code, raised.value.may_have_left) == (Code.DEADLINE_EXCEEDED, False)


async def test_a_timed_out_connection_attempt_closes_its_socket(mock_clock: trio.testing.MockClock) -> None:
    with trio.socket.socket() as listener:
        await listener.bind(("127.0.0.1", 0))
        listener.listen()
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        async with open_channel(url, connect_seconds=1) as channel, trio.open_nursery() as nursery:

            async def call() -> None:
                with pytest.raises(CallError, match="no response within 1 s"):
                    await channel.unary("/s/echo", b"")

            nursery.start_soon(call)
            accepted, _ = await listener.accept()
            with accepted:
                assert await accepted.recv(4096)  # the client's preface
                mock_clock.jump(1)
                mock_clock.rate = 1
                with trio.fail_after(5):
                    while await accepted.recv(4096):
                        pass


@pytest.mark.slow
async def test_mutual_tls_works_over_tcp_and_unix_sockets(tmp_path: Path) -> None:
    certs = certificates.make(tmp_path / "certs")
    options = ServerOptions(
        tls=ServerTls(TlsOptions(certs.cert, certs.key, trusted_ca_file=certs.ca, client_cert_auth=True), print)
    )
    mux = MuxBuilder().grpc(b"/s/echo", BufferedRoute(echo)).build()
    client_tls = ClientTlsOptions(certs.ca, certs.client_cert, certs.client_key)
    async with serving(mux, "https://127.0.0.1:0", f"unixs://{tmp_path}/s", options=options) as (_, address):
        for url in (f"https://{address}", f"unixs://{tmp_path}/s"):
            async with open_channel(url, client_tls) as channel:
                assert await channel.unary("/s/echo", b"x") == b"x"
            async with open_channel(url, ClientTlsOptions(certs.ca)) as channel:  # no certificate of its own
                with pytest.raises(CallError) as raised:
                    await channel.unary("/s/echo", b"x")
                assert raised.value.code is Code.UNAVAILABLE
        async with open_channel(f"https://{address}", ClientTlsOptions()) as channel:
            with pytest.raises(CallError, match="certificate verify failed") as raised:
                await channel.unary("/s/echo", b"x")
            assert not raised.value.may_have_left
        async with open_channel(f"http://{address}") as channel:
            with pytest.raises(CallError) as raised:
                await channel.unary("/s/echo", b"x")
            assert raised.value.code is Code.UNAVAILABLE
    with pytest.raises(StartError):
        async with open_channel("https://127.0.0.1:1", ClientTlsOptions(str(tmp_path / "none"))):
            pass


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0, b"0u"),
        (-1, b"0u"),
        (0.0000001, b"1u"),
        (5, b"5000000u"),
        (99.9, b"99900000u"),
        (100, b"100000m"),
        (99_999, b"99999000m"),
        (100_000, b"100000S"),
        (1e12, b"99999999S"),
    ],
)
def test_timeouts_are_formatted_as_grpc_specifies(seconds: float, text: bytes) -> None:
    assert timeout_text(seconds) == text
