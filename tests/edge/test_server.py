"""The server and its connections, over real sockets with third-party clients."""

import contextlib
import errno
import os
import socket
import ssl
import struct
from dataclasses import replace
from pathlib import Path
from typing import Any

import h2.events
import pytest
import trio
import trio.testing
from structlog.testing import capture_logs

from dualmode import limits
from dualmode.edge.address import listen_sockets
from dualmode.edge.admission import Admission
from dualmode.edge.listener import bind_all
from dualmode.edge.options import RESERVED_DESCRIPTORS, ServerOptions, connection_limit
from dualmode.edge.server import Server, serve
from dualmode.edge.tls import ServerTls, TlsOptions
from dualmode.errors import StartError
from dualmode.http.engines import ENGINES
from dualmode.http.h1.connection import HTTP1_UNREAD_BYTES
from dualmode.http.interface import Classifier, ErrorCode, RequestHead
from dualmode.http.native import ServerConnection
from dualmode.http.routing import Link, Sink
from tests.edge import peers
from tests.edge.certificates import Certificates, context_trusting
from tests.edge.fakes import OK, BufferedRoute, RecordingSink, StreamedRoute, describe_request, mux_with
from tests.edge.peers import H2Peer, dial, dial_tls, get, read_all, serving
from tests.harness.waiting import until


@pytest.fixture(params=ENGINES, autouse=True)
def engine(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Run every test on each HTTP/2 engine."""
    monkeypatch.setattr(peers, "engine", request.param)
    return str(request.param)


class EngineWrapper:
    """A wrapper around the native engine, whose subclasses override single methods."""

    def __init__(self, classify: Classifier) -> None:
        self._engine = ServerConnection(classify)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._engine, name)


# --- What may arrive on a port -------------------------------------------------------------------------------


async def test_http1_and_http2_are_served_on_one_plain_port() -> None:
    """/reply returns "path|body|client's common name", and /echo streams the request body back."""
    async with serving(mux_with()) as (_, address):
        response = await get(await dial(address), "/reply", b"hello")
        assert response.startswith(b"HTTP/1.1 200")
        assert response.endswith(b"/reply|hello|")
        peer = H2Peer(await dial(address))
        assert await peer.request(b"/reply", b"hello") == (200, b"/reply|hello|")
        assert await peer.request(b"/none") == (404, b"404 page not found\n")
        assert await peer.request(b"/echo", b"a" * 16_000) == (200, b"a" * 16_000)


async def test_the_first_bytes_may_arrive_one_at_a_time() -> None:
    async with serving(mux_with()) as (_, address):
        for opening in (b"POST /reply HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n",):
            stream = await dial(address)
            for at in range(len(opening)):
                await stream.send_all(opening[at : at + 1])
                await trio.lowlevel.checkpoint()
            assert (await read_all(stream)).startswith(b"HTTP/1.1 200")
        peer = H2Peer(await dial(address))
        stream_id = peer.open(b"/reply")
        for byte in peer.h2.data_to_send():
            await peer.stream.send_all(bytes([byte]))
        assert await peer.wait_for_response(stream_id) == (200, b"/reply||")


@pytest.fixture
def tls_options(certs: Certificates) -> ServerOptions:
    return ServerOptions(tls=ServerTls(TlsOptions(certs.cert, certs.key), print))


async def test_http1_and_http2_with_and_without_tls_share_one_port(
    certs: Certificates, tls_options: ServerOptions
) -> None:
    free = bind_all(listen_sockets(["http://127.0.0.1:0"]))[0]
    free.close()
    urls = [f"http://{free.address}", f"https://{free.address}"]
    async with serving(mux_with(), *urls, options=tls_options) as (_, address):
        assert b"/reply|1|" in await get(await dial(address), "/reply", b"1")
        assert await H2Peer(await dial(address)).request(b"/reply", b"2") == (200, b"/reply|2|")
        for alpn in (["h2"], ["h2", "http/1.1"]):
            stream = await dial_tls(address, context_trusting(certs), alpn)
            assert stream.selected_alpn_protocol() == "h2"
            assert await H2Peer(stream).request(b"/reply", b"3") == (200, b"/reply|3|")
        for alpn in (["http/1.1"], []):
            assert b"/reply|4|" in await get(await dial_tls(address, context_trusting(certs), alpn), "/reply", b"4")
        # Old gRPC clients speak HTTP/2 without offering ALPN.
        assert await H2Peer(await dial_tls(address, context_trusting(certs))).request(b"/reply") == (200, b"/reply||")


async def test_http1_requests_have_the_scheme_of_their_connection(
    certs: Certificates, tls_options: ServerOptions
) -> None:
    def respond_with_scheme(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        link.respond(stream_id, OK, b"<" + head.scheme + b">")

    async with serving(
        mux_with(scheme=BufferedRoute(respond_with_scheme)), "https://127.0.0.1:0", options=tls_options
    ) as (
        _,
        address,
    ):
        assert b"<https>" in await get(await dial_tls(address, context_trusting(certs), ["http/1.1"]), "/scheme")
    async with serving(mux_with(scheme=BufferedRoute(respond_with_scheme))) as (_, address):
        assert b"<http>" in await get(await dial(address), "/scheme")


async def test_a_tls_port_returns_an_error_to_a_plain_client(tls_options: ServerOptions) -> None:
    async with serving(mux_with(), "https://127.0.0.1:0", options=tls_options) as (_, address):
        assert b"HTTP request to an HTTPS server" in await get(await dial(address), "/reply")
        # A status of -2 means that the connection closed.
        assert await H2Peer(await dial(address)).request(b"/reply") == (-2, b"")


async def test_a_plain_port_never_starts_tls(certs: Certificates) -> None:
    async with serving(mux_with()) as (_, address):
        with pytest.raises(trio.BrokenResourceError) as raised:
            await dial_tls(address, context_trusting(certs))
        assert "ALERT_HANDSHAKE_FAILURE" in str(raised.value.__cause__).upper().replace(" ", "_")


async def test_an_unknown_protocol_is_disconnected(tls_options: ServerOptions) -> None:
    for url in ("http://127.0.0.1:0", "https://127.0.0.1:0"):
        async with serving(mux_with(), url, options=tls_options) as (_, address):
            stream = await dial(address)
            await stream.send_all(b"\x00\x01\x02 what is this")
            assert await read_all(stream) == b""


async def test_routes_see_the_verified_common_name(certs: Certificates) -> None:
    """/reply returns "path|body|client's common name", and the client certificate is issued to alice."""
    settings = TlsOptions(certs.cert, certs.key, trusted_ca_file=certs.ca, client_cert_auth=True)
    options = ServerOptions(tls=ServerTls(settings, print))
    async with serving(mux_with(), "https://127.0.0.1:0", options=options) as (_, address):
        context = context_trusting(certs)
        context.load_cert_chain(certs.client_cert, certs.client_key)
        assert await H2Peer(await dial_tls(address, context, ["h2"])).request(b"/reply") == (200, b"/reply||alice")


async def test_a_client_whose_common_name_is_not_allowed_gets_no_response(certs: Certificates) -> None:
    settings = TlsOptions(certs.cert, certs.key, trusted_ca_file=certs.ca, allowed_common_names=("bob",))
    options = ServerOptions(tls=ServerTls(settings, print))
    async with serving(mux_with(), "https://127.0.0.1:0", options=options) as (_, address):
        context = context_trusting(certs)
        context.load_cert_chain(certs.client_cert, certs.client_key)
        stream = await dial_tls(address, context, ["http/1.1"])
        await stream.send_all(b"GET /reply HTTP/1.1\r\nhost: a\r\n\r\n")
        assert await read_all(stream) == b""


async def test_rejected_clients_are_logged_with_the_reason(certs: Certificates) -> None:
    settings = TlsOptions(certs.cert, certs.key, trusted_ca_file=certs.ca, client_cert_auth=True)
    options = ServerOptions(tls=ServerTls(settings, print))
    with capture_logs() as lines:
        async with serving(mux_with(), "https://127.0.0.1:0", options=options) as (_, address):
            stream = await dial_tls(
                address, context_trusting(certs), ["http/1.1"]
            )  # in TLS 1.3 the client finishes first
            with contextlib.suppress(trio.BrokenResourceError):
                await read_all(stream)
            assert b"HTTP request to an HTTPS server" in await get(await dial(address), "/reply")
    rejections = [line for line in lines if line["event"] == "rejected connection"]
    assert [line["error"] for line in rejections] == [
        "TLS handshake: peer did not return a certificate",
        "plain HTTP on a TLS port; the client must use https",
    ]
    assert all(line["peer"].startswith("127.0.0.1") and line["log_level"] == "warning" for line in rejections)


async def test_a_disconnect_during_the_handshake_is_not_logged_as_a_rejection(certs: Certificates) -> None:
    """Members disconnect like this while they wait for a peer to start."""
    options = ServerOptions(tls=ServerTls(TlsOptions(certs.cert, certs.key), print))
    sent = ssl.MemoryBIO()
    client = context_trusting(certs).wrap_bio(ssl.MemoryBIO(), sent, server_hostname="localhost")
    with pytest.raises(ssl.SSLWantReadError):
        client.do_handshake()
    with capture_logs() as lines:
        async with serving(mux_with(), "https://127.0.0.1:0", options=options) as (_, address):
            stream = await dial(address)
            await stream.send_all(sent.read())
            await stream.send_eof()
            await read_all(stream)
    assert [(line["event"], line["log_level"]) for line in lines] == [
        ("a client disconnected during the TLS handshake", "info")
    ]


async def test_a_half_closed_probe_gets_its_response() -> None:
    """A client that shuts down its sending side after the request, as `nc` does, still gets a delayed response."""
    may_respond = trio.Event()

    def later(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        async def respond() -> None:
            await may_respond.wait()
            link.respond(stream_id, OK, b"healthy")

        link.spawn(respond)

    async with serving(mux_with(later=BufferedRoute(later))) as (server, address):
        stream = await dial(address)
        await stream.send_all(b"GET /later HTTP/1.1\r\nhost: a\r\n\r\n")
        await stream.send_eof()
        await until(lambda: any(connection._pause_reason() is not None for connection in server.connections))
        may_respond.set()
        assert (await read_all(stream)).endswith(b"healthy")
        await until(lambda: not server.connections)


async def test_requests_are_served_on_a_unix_socket(tmp_path: Path) -> None:
    path = str(tmp_path / "s")
    async with serving(mux_with(), f"unix://{path}") as (_, address):
        assert address == path
        assert await H2Peer(await dial(address)).request(b"/reply", b"x") == (200, b"/reply|x|")
    assert not os.path.exists(path)  # noqa: ASYNC240


async def test_https_needs_a_certificate() -> None:
    (listener,) = bind_all(listen_sockets(["https://127.0.0.1:0"]))
    with pytest.raises(StartError, match=r"https://127.0.0.1:\d+: https requires a certificate and a key"):
        Server([listener], mux_with(), ServerOptions())
    listener.close()


# --- Calls ---------------------------------------------------------------------------------------------------


async def test_responses_to_the_calls_of_one_read_are_sent_in_one_write() -> None:
    """The 50 responses leave in one write. Writes of up to 100 bytes are control frames, and are not counted."""
    writes: list[int] = []

    class Counting(EngineWrapper):
        def take_output(self) -> bytes:
            output = self._engine.take_output()
            writes.append(len(output))
            return output

    async with serving(mux_with(), options=ServerOptions(http2=Counting)) as (_, address):
        peer = H2Peer(await dial(address))
        assert await peer.request(b"/reply") == (200, b"/reply||")
        writes.clear()
        streams = [peer.open(b"/reply") for _ in range(50)]
        await peer.flush()
        for stream_id in streams:
            assert await peer.wait_for_response(stream_id) == (200, b"/reply||")
        assert len([size for size in writes if size > 100]) == 1


async def test_a_response_can_be_sent_after_the_route_has_returned() -> None:
    parked: list[tuple[Link, int]] = []

    def park(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        parked.append((link, stream_id))

    async with serving(mux_with(park=BufferedRoute(park))) as (server, address):
        peers = [H2Peer(await dial(address)) for _ in range(3)]
        for peer in peers:
            peer.open(b"/park")
            await peer.flush()
        await until(lambda: len(parked) == 3)
        with server.flusher:  # as in an apply batch
            for link, stream_id in parked:
                link.respond(stream_id, OK, b"applied")
        for peer in peers:
            assert await peer.wait_for_response(1) == (200, b"applied")
        for peer in peers:
            peer.open(b"/park")
            await peer.flush()
        await until(lambda: len(parked) == 6)
        for link, stream_id in parked[3:]:  # as a task that does not use the flusher
            link.respond(stream_id, OK, b"later")
        for peer in peers:
            assert await peer.wait_for_response(3) == (200, b"later")


@pytest.mark.slow
async def test_an_exception_in_a_route_resets_only_that_stream() -> None:
    """The exception comes from the handler, its task or its data callback. A status of -1 means RST_STREAM."""

    def crash(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        raise ZeroDivisionError

    async def task() -> None:
        raise ZeroDivisionError

    def crash_later(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        link.spawn(task)

    class Crashing(RecordingSink):
        def on_data(self, data: bytes, flow_bytes: int) -> None:
            raise ZeroDivisionError

    sinks: list[RecordingSink] = []

    def crash_at_data(link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink:
        sinks.append(Crashing(link, stream_id))
        return sinks[-1]

    routes = {"crash": BufferedRoute(crash), "later": BufferedRoute(crash_later), "data": StreamedRoute(crash_at_data)}
    async with serving(mux_with(**routes)) as (_, address):
        peer = H2Peer(await dial(address))
        for path in (b"/crash", b"/later", b"/data"):
            assert await peer.request(path, b"x") == (-1, str(int(ErrorCode.INTERNAL_ERROR)).encode())
        assert sinks[0].events == [("reset", ErrorCode.INTERNAL_ERROR)]
        assert await peer.request(b"/reply") == (200, b"/reply||")


@pytest.mark.slow
async def test_exceptions_in_drain_reset_and_tick_callbacks_do_not_stop_the_server() -> None:
    """Callbacks raise when a send buffer empties, when a stream is reset and on the server's periodic timer.

    The other streams are still notified, and a new connection is still served.
    """

    class Crashing(RecordingSink):
        def on_drained(self) -> None:
            super().on_drained()
            raise ZeroDivisionError

        def on_reset(self, error_code: int) -> None:
            super().on_reset(error_code)
            raise ZeroDivisionError

    sinks: list[RecordingSink] = []

    def push(link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink:
        link.start_response(stream_id, OK)
        sinks.append(Crashing(link, stream_id))
        return sinks[-1]

    crashes = []

    def crash_in_tick(now: float) -> None:
        crashes.append(now)
        if len(crashes) < 3:  # logging each traceback takes longer than a tick
            raise ZeroDivisionError

    options = ServerOptions(on_tick=(crash_in_tick,), tick_seconds=0.01)
    async with serving(mux_with(push=StreamedRoute(push)), options=options) as (server, address):
        peer = H2Peer(await dial(address), window_bytes=2**30)
        peer.h2.increment_flow_control_window(2**30)
        peer.open(b"/push", end=False)
        stream_id = peer.open(b"/push", end=False)
        await peer.flush()
        await until(lambda: len(sinks) == 2)
        while sinks[1].link.unsent_bytes(stream_id) == 0:
            sinks[1].link.send_data(stream_id, b"y" * 100_000)
            server.flusher.flush()
        while not sinks[0].events or not sinks[1].events:
            await peer.pump()
        assert [sink.events[0] for sink in sinks] == ["drained"] * 2
        peer.open(b"/push", end=False)
        peer.open(b"/push", end=False)
        await peer.flush()
        await until(lambda: len(sinks) == 4)
        await peer.stream.aclose()
        await until(lambda: not server.connections)
        assert [len(sink.events) for sink in sinks[2:]] == [1, 1]
        await until(lambda: len(crashes) > 1)
        assert await H2Peer(await dial(address)).request(b"/reply") == (200, b"/reply||")


@pytest.mark.slow
async def test_an_exception_in_an_engine_timer_closes_only_that_connection() -> None:
    class Faulty(EngineWrapper):
        def tick(self, now: float) -> list[Any]:
            if broken:
                raise ZeroDivisionError
            return self._engine.tick(now)

    broken = [True]
    async with serving(mux_with(), options=ServerOptions(http2=Faulty, tick_seconds=0.01)) as (server, address):
        peer = H2Peer(await dial(address))
        peer.open(b"/reply", end=False)
        await peer.flush()
        while not peer.is_ended:
            await peer.pump()
        broken.clear()
        assert await H2Peer(await dial(address)).request(b"/reply") == (200, b"/reply||")
        assert server.accepted == 2


async def test_a_body_over_the_limit_is_refused() -> None:
    async with serving(mux_with(small=BufferedRoute(describe_request, limit=10))) as (_, address):
        peer = H2Peer(await dial(address))
        assert await peer.request(b"/small", b"x" * 10) == (200, b"/small|xxxxxxxxxx|")
        assert await peer.request(b"/small", b"x" * 11) == (413, b"too large")


async def test_a_stream_receiver_is_notified_of_a_reset_and_of_a_lost_connection() -> None:
    """A handler returns a sink, which receives its stream's events. Closing the socket resets all open streams."""
    sinks: list[RecordingSink] = []

    def listen(link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink:
        sinks.append(RecordingSink(link, stream_id))
        return sinks[-1]

    async with serving(mux_with(listen=StreamedRoute(listen), whole=BufferedRoute(listen))) as (server, address):
        peer = H2Peer(await dial(address))
        first, second, third = (peer.open(path, end=path == b"/whole") for path in (b"/listen", b"/listen", b"/whole"))
        peer.h2.send_data(first, b"abc")
        peer.h2.reset_stream(first, ErrorCode.CANCEL)
        await peer.flush()
        await until(lambda: len(sinks) == 3)
        assert sinks[0].events == [b"abc", ("reset", ErrorCode.CANCEL)]
        assert sinks[1].events == []
        assert sinks[2].events == []
        # Close with a TCP reset instead of a graceful shutdown.
        raw = peer.stream.socket  # type: ignore[attr-defined]
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        raw.close()
        await until(lambda: not server.connections)
        assert [kind for kind, _ in sinks[1].events] == ["reset"]
        assert [kind for kind, _ in sinks[2].events] == ["reset"]
        sinks[1].link.send_data(second, b"too late")
        sinks[2].link.respond(third, OK, b"too late")
        await trio.testing.wait_all_tasks_blocked()


async def test_a_task_is_cancelled_when_its_connection_closes() -> None:
    ended: list[str] = []

    async def task(name: str) -> None:
        try:
            await trio.sleep_forever()
        finally:
            ended.append(name)

    def start(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        link.spawn(task, body.decode())

    async with serving(mux_with(start=BufferedRoute(start))) as (server, address):
        peers = [H2Peer(await dial(address)) for _ in range(2)]
        for name, peer in zip("ab", peers, strict=True):
            stream_id = peer.open(b"/start", end=False)
            peer.h2.send_data(stream_id, name.encode(), end_stream=True)
            await peer.flush()
            assert await peer.request(b"/reply") == (200, b"/reply||")
        await peers[0].stream.aclose()
        await until(lambda: len(server.connections) == 1)
        await trio.testing.wait_all_tasks_blocked()
        assert ended == ["a"]
    assert ended == ["a", "b"]


async def test_a_large_response_reaches_a_half_closed_client() -> None:
    big = b"x" * 3_000_000

    def respond(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        link.respond(stream_id, OK.plus((b"content-length", b"%d" % len(big))), big)

    async with serving(mux_with(big=BufferedRoute(respond))) as (_, address):
        stream = await dial(address)
        await stream.send_all(b"GET /big HTTP/1.1\r\nhost: a\r\n\r\n")
        await stream.send_eof()
        assert (await read_all(stream)).endswith(big)


# --- Back-pressure -------------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_a_slow_reader_is_not_read_from_and_loses_nothing() -> None:
    """The server stops reading requests while too much output is unsent, and serves all 60 once the client reads."""
    chunk = b"x" * 500_000

    def big(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        served.append(stream_id)
        link.respond(stream_id, OK, chunk)

    served: list[int] = []
    async with serving(mux_with(big=BufferedRoute(big))) as (server, address):
        peer = H2Peer(await dial(address), window_bytes=2**30)
        peer.h2.increment_flow_control_window(2**30)
        assert await peer.request(b"/reply") == (200, b"/reply||")
        (connection,) = server.connections
        # Each request arrives in a read of its own; the client reads nothing.
        for _ in range(60):
            peer.open(b"/big")
            await peer.flush()
            await trio.testing.wait_all_tasks_blocked()
        assert connection._socket_stream.unsent_bytes <= limits.CONNECTION_UNSENT_BYTES + len(chunk) + 1000
        assert len(served) < 40
        for stream_id in range(3, 3 + 2 * 60, 2):
            assert await peer.wait_for_response(stream_id) == (200, chunk)
        assert len(served) == 60
        assert connection._socket_stream.unsent_bytes == 0


@pytest.mark.slow
async def test_a_slow_half_closed_reader_receives_everything() -> None:
    large_body = b"x" * 8_000_000  # more than the kernel buffers

    def big(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        link.respond(stream_id, OK.plus((b"content-length", b"%d" % len(large_body))), large_body)

    options = ServerOptions(unsent_bytes=2**30)  # so that the EOF is read immediately
    async with serving(mux_with(big=BufferedRoute(big)), options=options) as (server, address):
        stream = await dial(address)
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
        await stream.send_all(b"GET /big HTTP/1.1\r\nhost: a\r\n\r\n")
        await stream.send_eof()
        await until(lambda: any(connection.is_ending for connection in server.connections))
        (connection,) = server.connections
        assert connection._socket_stream.unsent_bytes > 0
        assert (await read_all(stream)).endswith(large_body)
        await until(lambda: not server.connections)


async def test_an_http1_upload_is_not_read_faster_than_it_is_consumed() -> None:
    """HTTP/1.1 has no other flow control."""

    class Slow(RecordingSink):
        def on_data(self, data: bytes, flow_bytes: int) -> None:
            self.events.append(data)

    sinks: list[Slow] = []

    def take(link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink:
        sinks.append(Slow(link, stream_id))
        return sinks[-1]

    size_bytes = 8_000_000
    async with serving(mux_with(take=StreamedRoute(take))) as (_, address), trio.open_nursery() as nursery:
        stream = await dial(address)
        await stream.send_all(b"POST /take HTTP/1.1\r\nhost: a\r\ncontent-length: %d\r\n\r\n" % size_bytes)
        nursery.start_soon(stream.send_all, b"x" * size_bytes)
        await until(lambda: bool(sinks))
        await trio.testing.wait_all_tasks_blocked(0.01)
        (sink,) = sinks
        waiting_bytes = sum(map(len, sink.events))
        assert HTTP1_UNREAD_BYTES <= waiting_bytes <= HTTP1_UNREAD_BYTES + limits.RECEIVE_BYTES
        acknowledged = 0
        while "end" not in sink.events:
            taken = sum(len(chunk) for chunk in sink.events if chunk != "end")
            if taken > acknowledged:
                sink.link.acknowledge(sink.stream_id, taken - acknowledged)
                acknowledged = taken
            await trio.testing.wait_all_tasks_blocked()
        assert sum(len(chunk) for chunk in sink.events if chunk != "end") == size_bytes


async def test_a_sender_is_notified_of_backpressure_and_of_the_drain() -> None:
    """`unsent_bytes` turns positive when the socket is full, and the handler gets "drained" once the client reads."""
    sinks: list[RecordingSink] = []

    def push(link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink:
        link.start_response(stream_id, OK)
        sinks.append(RecordingSink(link, stream_id))
        return sinks[-1]

    async with serving(mux_with(push=StreamedRoute(push))) as (server, address):
        peer = H2Peer(await dial(address), window_bytes=2**30)
        peer.h2.increment_flow_control_window(2**30)
        stream_id = peer.open(b"/push", end=False)
        await peer.flush()
        await until(lambda: bool(sinks))
        link, sent = sinks[0].link, 0
        while link.unsent_bytes(stream_id) == 0:
            link.send_data(stream_id, b"y" * 100_000)
            sent += 100_000
            server.flusher.flush()
        assert sinks[0].events == []
        while "drained" not in sinks[0].events:
            await peer.pump()
        link.end_stream(stream_id)
        assert await peer.wait_for_response(stream_id) == (200, b"y" * sent)


async def test_data_beyond_the_clients_window_counts_as_unsent_until_the_window_grows() -> None:
    sinks: list[RecordingSink] = []

    def push(link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink:
        link.start_response(stream_id, OK)
        link.send_data(stream_id, b"z" * 300_000)
        sinks.append(RecordingSink(link, stream_id))
        return sinks[-1]

    async with serving(mux_with(push=StreamedRoute(push))) as (_, address):
        peer = H2Peer(await dial(address), auto_credit=False)
        stream_id = peer.open(b"/push", end=False)
        await peer.flush()
        while len(peer.body(stream_id)) < 65535:
            await peer.pump()
        assert sinks[0].link.unsent_bytes(stream_id) == 300_000 - 65535
        peer.h2.increment_flow_control_window(300_000)
        peer.h2.increment_flow_control_window(300_000, stream_id)
        await peer.flush()
        while len(peer.body(stream_id)) < 300_000:
            await peer.pump()
        assert sinks[0].events == ["drained"]


async def test_bandwidth_pings_are_allowed_while_data_flows() -> None:
    """grpc-go pings with each window update to estimate bandwidth. Sending data resets the ping strikes."""
    body = b"z" * 1_000_000

    def big(link: Link, stream_id: int, head: RequestHead, body_: bytes) -> None:
        link.respond(stream_id, OK, body)

    async with serving(mux_with(big=BufferedRoute(big))) as (_, address):
        peer = H2Peer(await dial(address), auto_credit=False)
        stream_id = peer.open(b"/big", end=True)
        await peer.flush()
        while len(peer.body(stream_id)) < 65535:
            await peer.pump()
        for received in range(65535, len(body), 65535):
            peer.h2.ping(b"bandwidt")
            peer.h2.increment_flow_control_window(65535)
            peer.h2.increment_flow_control_window(65535, stream_id)
            await peer.flush()
            while len(peer.body(stream_id)) < min(received + 65535, len(body)) and not peer.is_ended:
                await peer.pump()
        assert not any(isinstance(event, h2.events.ConnectionTerminated) for event in peer.events)
        assert await peer.wait_for_response(stream_id) == (200, body)


# --- Time ----------------------------------------------------------------------------------------------------


async def test_a_silent_client_is_disconnected(tls_options: ServerOptions) -> None:
    """The client stalls before its first byte, within a protocol's first bytes, or within a TLS ClientHello."""
    options = replace(tls_options, handshake_timeout_seconds=0.1, tick_seconds=0.05)
    async with serving(mux_with(), "https://127.0.0.1:0", options=options) as (server, address):
        for opening in (b"", b"P", b"\x16\x03\x01\x02\x00\x01"):
            stream = await dial(address)
            with contextlib.suppress(trio.BrokenResourceError):  # a reset, if the send races with the close
                await stream.send_all(opening)
                assert await read_all(stream) == b""
            await stream.aclose()
        await until(lambda: not server.connections)


async def test_a_tick_callback_can_respond_to_a_pending_call() -> None:
    """`on_tick` callbacks run on the server's periodic timer. Their responses are sent without further input."""
    parked: list[tuple[Link, int]] = []

    def expire(now: float) -> None:
        while parked:
            link, stream_id = parked.pop()
            link.respond(stream_id, OK, b"too late")

    def park(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        parked.append((link, stream_id))

    async with serving(
        mux_with(park=BufferedRoute(park)), options=ServerOptions(on_tick=(expire,), tick_seconds=0.01)
    ) as (
        _,
        address,
    ):
        assert await H2Peer(await dial(address)).request(b"/park") == (200, b"too late")


async def test_a_peer_that_does_not_read_its_last_response_is_disconnected() -> None:
    def big(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        link.respond(stream_id, OK.plus((b"content-length", b"20000000")), b"x" * 20_000_000)

    options = ServerOptions(linger_seconds=0.1, tick_seconds=0.02)
    async with serving(mux_with(big=BufferedRoute(big)), options=options) as (server, address):
        stream = await dial(address)
        await stream.send_all(b"GET /big HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
        await until(lambda: bool(server.connections))
        await until(lambda: not server.connections)
        received = 0
        with contextlib.suppress(trio.BrokenResourceError):
            while data := await stream.receive_some():
                received += len(data)
        assert received < 20_000_000


# --- Shutdown ------------------------------------------------------------------------------------------------


async def test_calls_in_flight_finish_before_shutdown() -> None:
    parked: list[tuple[Link, int]] = []

    def park(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        parked.append((link, stream_id))

    async with serving(mux_with(park=BufferedRoute(park)), close=False) as (server, address):
        peer = H2Peer(await dial(address))
        idle = H2Peer(await dial(address))
        assert await idle.request(b"/reply") == (200, b"/reply||")
        old = await dial(address)
        await old.send_all(b"GET /reply HTTP/1.1\r\nhost: a\r\n\r\n")  # keeps its connection
        stream_id = peer.open(b"/park")
        await peer.flush()
        await until(lambda: bool(parked) and len(server.connections) == 3)
        closed = trio.Event()

        async def close() -> None:
            await server.close(drain_seconds=5)
            closed.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(close)
            while not any(isinstance(event, h2.events.ConnectionTerminated) for event in idle.events):
                await idle.pump()
            while not idle.is_ended:
                await idle.pump()
            assert (await read_all(old)).startswith(b"HTTP/1.1 200")
            with pytest.raises(OSError, match="all attempts to connect"):
                await dial(address)
            assert not closed.is_set()
            parked[0][0].respond(parked[0][1], OK, b"done")
            assert await peer.wait_for_response(stream_id) == (200, b"done")
            while not peer.is_ended:
                await peer.pump()
        assert closed.is_set()


async def test_an_unresponsive_idle_client_does_not_delay_shutdown() -> None:
    async with serving(mux_with(), options=ServerOptions(tick_seconds=3600), close=False) as (server, address):
        unresponsive = H2Peer(await dial(address))
        assert await unresponsive.request(b"/reply") == (200, b"/reply||")
        http1_client = await dial(address)
        await http1_client.send_all(b"GET /reply HTTP/1.1\r\nhost: a\r\n\r\n")
        assert (await http1_client.receive_some(65536)).startswith(b"HTTP/1.1 200")
        await server.close(drain_seconds=3600)
        while not unresponsive.is_ended:
            await unresponsive.pump()
        goaways = [event for event in unresponsive.events if isinstance(event, h2.events.ConnectionTerminated)]
        assert goaways[-1].last_stream_id == 1  # so later requests are safe to retry
        await read_all(http1_client)


async def test_calls_that_outlast_the_drain_are_aborted() -> None:
    def park(link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        pass

    async with serving(mux_with(park=BufferedRoute(park)), close=False) as (server, address):
        peer = H2Peer(await dial(address))
        stream_id = peer.open(b"/park")
        await peer.flush()
        await until(lambda: bool(server.connections))
        await server.close(drain_seconds=0.05)
        # Either the connection closed (-2), or the stream was reset (-1) with CANCEL (8).
        assert await peer.wait_for_response(stream_id) in ((-2, b""), (-1, b"8"))


async def test_serve_returns_the_server_and_stops_with_its_nursery() -> None:
    listeners = bind_all(listen_sockets(["http://127.0.0.1:0"]))
    async with trio.open_nursery() as nursery:
        server = await nursery.start(serve, listeners, mux_with(), ServerOptions(accept_pause_seconds=0.01))
        assert await H2Peer(await dial(listeners[0].address)).request(b"/reply") == (200, b"/reply||")
        assert server.accepted == 1
        nursery.cancel_scope.cancel()
    assert listeners[0].sock.fileno() == -1


async def test_a_server_that_is_cancelled_as_it_starts_ends_without_an_error() -> None:
    """The cancellation has already ended the other users of its poller, as when a starting member is removed."""
    listeners = bind_all(listen_sockets(["http://127.0.0.1:0"]))
    server = Server(listeners, mux_with(), ServerOptions())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(server.polling.run)
        nursery.cancel_scope.cancel()
    with trio.CancelScope() as scope:
        scope.cancel()
        await server.run()
    assert listeners[0].sock.fileno() == -1


async def test_connections_close_when_their_server_stops() -> None:
    """Sinks and their tasks are notified however the server stops."""
    sinks: list[RecordingSink] = []

    async def task() -> None:
        try:
            await trio.sleep_forever()
        finally:
            sinks[0].events.append("task ended")

    def listen(link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink:
        sinks.append(RecordingSink(link, stream_id))
        link.spawn(task)
        return sinks[-1]

    listeners = bind_all(listen_sockets(["http://127.0.0.1:0"]))
    async with trio.open_nursery() as nursery:
        server = await nursery.start(serve, listeners, mux_with(listen=StreamedRoute(listen)), ServerOptions())
        peer = H2Peer(await dial(listeners[0].address))
        peer.open(b"/listen", end=False)
        await peer.flush()
        await until(lambda: bool(sinks))
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert sorted(sinks[0].events, key=str) == [("reset", ErrorCode.CANCEL), "task ended"]
    assert not server.connections


# --- Limits of the machine -----------------------------------------------------------------------------------


async def test_connections_above_the_limit_wait_to_be_accepted() -> None:
    async with serving(mux_with(), options=ServerOptions(connections=2)) as (server, address):
        first, second, third = [H2Peer(await dial(address)) for _ in range(3)]
        assert await first.request(b"/reply") == (200, b"/reply||")
        assert await second.request(b"/reply") == (200, b"/reply||")
        stream_id = third.open(b"/reply")
        await third.flush()
        with trio.move_on_after(0.1) as scope:
            await third.wait_for_response(stream_id)
        assert scope.cancelled_caught
        assert len(server.connections) == 2
        await first.stream.aclose()
        assert await third.wait_for_response(stream_id) == (200, b"/reply||")


async def is_refused(address: str) -> bool:
    """Return whether the server closes a new connection without sending anything."""
    return await read_all(await dial(address)) == b""


async def test_all_listeners_accept_again_after_reaching_the_connection_limit() -> None:
    """Both listeners wait for a free slot, and one closed connection must wake both."""
    urls = ("http://127.0.0.1:0", "http://127.0.0.1:0")
    async with serving(mux_with(), *urls, options=ServerOptions(connections=2)) as (server, _):
        addresses = [listener.address for listener in server._listeners]
        clients = [await dial(addresses[0]) for _ in range(2)]
        await until(lambda: len(server.connections) == 2)
        clients += [await dial(address) for address in (*addresses, *addresses)]
        await trio.testing.wait_all_tasks_blocked()
        for client in clients:
            await client.aclose()
        for address in addresses:
            assert (await get(await dial(address), "/reply", b"")).startswith(b"HTTP/1.1 200")


async def test_connections_refused_by_admission_are_closed_immediately() -> None:
    admission = Admission(2)  # at most 2 connections
    async with serving(mux_with(), options=ServerOptions(admission=admission)) as (server, address):
        first, second = [H2Peer(await dial(address)) for _ in range(2)]
        assert await first.request(b"/reply") == (200, b"/reply||")
        assert await second.request(b"/reply") == (200, b"/reply||")
        for _ in range(3):
            assert await is_refused(address)
        assert (admission.open, admission.refused, server.accepted) == (2, 3, 2)
        assert await first.request(b"/reply") == (200, b"/reply||")
        await first.stream.aclose()
        await until(lambda: admission.open == 1)
        assert await H2Peer(await dial(address)).request(b"/reply") == (200, b"/reply||")
    assert admission.open == 0


async def test_a_slot_is_released_however_a_connection_closes() -> None:
    admission = Admission(1)  # at most 1 connection
    async with serving(mux_with(), options=ServerOptions(admission=admission)) as (_, address):
        stream = await dial(address)
        await stream.send_all(b"nonsense\r\n\r\n")
        assert await read_all(stream) == b""
        await stream.aclose()
        await until(lambda: not admission.open)
        stream = await dial(address)
        await until(lambda: admission.open == 1)
        stream.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # close with RST
        await stream.aclose()
        await until(lambda: not admission.open)
        assert (await get(await dial(address), "/reply")).startswith(b"HTTP/1.1 200")
    assert admission.refused == 0


async def test_one_address_cannot_take_all_slots(tmp_path: Path) -> None:
    """The limits are 4 connections in total and 1 per IP address. Unix sockets have no per-address limit."""
    admission, unix = Admission(4, 1), f"unix://{tmp_path / 's'}"
    urls = ("http://127.0.0.1:0", unix)
    async with serving(mux_with(), *urls, options=ServerOptions(admission=admission)) as (_, address):
        first = H2Peer(await dial(address))
        assert await first.request(b"/reply") == (200, b"/reply||")
        assert await is_refused(address)
        host, _, port = address.rpartition(":")
        with socket.socket() as sock:
            sock.bind(("127.0.0.2", 0))
            sock.connect((host, int(port)))
            sock.setblocking(False)
            await until(lambda: admission.open == 2)
            unix_peers = [H2Peer(await dial(str(tmp_path / "s"))) for _ in range(2)]
            for peer in unix_peers:
                assert await peer.request(b"/reply") == (200, b"/reply||")
            assert await is_refused(str(tmp_path / "s"))  # Unix sockets count toward the total


async def test_running_out_of_descriptors_only_pauses_accepting() -> None:
    listeners = bind_all(listen_sockets(["http://127.0.0.1:0"]))
    real = listeners[0].sock
    failures = [OSError(errno.EMFILE, "too many open files"), OSError(errno.ECONNABORTED, "aborted")]

    class Failing:
        def accept(self) -> Any:
            if failures:
                raise failures.pop(0)
            return real.accept()

        def __getattr__(self, name: str) -> Any:
            return getattr(real, name)

    listeners[0].sock = Failing()  # type: ignore[assignment]
    async with trio.open_nursery() as nursery:
        server = await nursery.start(serve, listeners, mux_with(), ServerOptions())
        assert await H2Peer(await dial(listeners[0].address)).request(b"/reply") == (200, b"/reply||")
        assert failures == []
        await server.close(0)


def test_the_connection_limit_reserves_file_descriptors_for_other_uses() -> None:
    assert connection_limit(lambda: 1024) == 1024 - RESERVED_DESCRIPTORS
    assert connection_limit(lambda: 2048) == 2048 - RESERVED_DESCRIPTORS - 256  # more for the store
    with pytest.raises(StartError, match="open files"):
        connection_limit(lambda: RESERVED_DESCRIPTORS)
