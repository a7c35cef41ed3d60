"""The fast path for cached HTTP/1.1 heads produces the same events and output as the general path."""

from __future__ import annotations

import itertools
from typing import Any
from unittest import mock

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from dualmode.http.h1 import Http1ServerConnection
from dualmode.http.h1.head_cache import HTTP1_CACHED_HEADS
from dualmode.http.h1.messages import HTTP1_CACHED_HEAD_BYTES
from dualmode.http.interface import Fields, RequestHead, RequestReceived, RequestStarted, StreamEnded

JSON_HEAD = Fields((b":status", b"200"), (b"content-type", b"application/json"))
CHUNKED_HEAD = Fields((b":status", b"200"), (b"content-type", b"text/plain"))
TRAILERS = Fields((b"grpc-status", b"0"))

PUT = b"POST /v3/kv/put HTTP/1.1\r\nHost: here\r\nContent-Length: 4\r\n\r\n"
REQUESTS = {
    "get": b"GET /health HTTP/1.1\r\nHost: here\r\n\r\n",
    "head": b"HEAD /health HTTP/1.1\r\nHost: here\r\n\r\n",
    "put": PUT + b"body",
    "other body": PUT + b"BODY",
    "kept alive": b"GET /a HTTP/1.1\r\nHost: here\r\nConnection: keep-alive\r\n\r\n",
    "streamed response": b"POST /stream HTTP/1.1\r\nHost: here\r\nContent-Length: 1\r\n\r\nx",
    "trailers": b"POST /trailers HTTP/1.1\r\nHost: here\r\n\r\n",
    "no content": b"GET /nothing HTTP/1.1\r\nHost: here\r\n\r\n",
    "length given": b"GET /length HTTP/1.1\r\nHost: here\r\n\r\n",
    "chunks": b"POST /c HTTP/1.1\r\nHost: here\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n\r\n",
    "too long": b"POST /long HTTP/1.1\r\nHost: here\r\nContent-Length: 2000\r\n\r\n" + bytes(2000),
    "streamed body": b"POST /up HTTP/1.1\r\nHost: here\r\nContent-Length: 3\r\n\r\nabc",
    "old": b"GET /old HTTP/1.0\r\nHost: here\r\n\r\n",
    "last": b"GET /last HTTP/1.1\r\nHost: here\r\nConnection: close\r\n\r\n",
}
#: The requests after which the connection stays open.
KEEP_ALIVE_REQUESTS = [name for name in REQUESTS if name not in ("too long", "old", "last")]


def respond(server: Http1ServerConnection, stream_id: int, head: RequestHead, body: bytes) -> None:
    match head.path:
        case b"/stream":
            server.start_response(stream_id, CHUNKED_HEAD)
            server.send_data(stream_id, b"one")
            server.send_data(stream_id, body, end=True)
        case b"/trailers":
            server.respond(stream_id, CHUNKED_HEAD, b"all", TRAILERS)
        case b"/nothing":
            server.respond(stream_id, Fields((b":status", b"204")), b"")
        case b"/length":
            server.respond(stream_id, JSON_HEAD.plus((b"content-length", b"2")), b"ok")
        case _:
            server.respond(stream_id, JSON_HEAD, head.method + b" " + head.path + b" " + body)


def serve(chunks: list[bytes]) -> tuple[list[Any], bytes]:
    """Respond to each request as soon as it is complete, and return the requests in order and all output."""
    server = Http1ServerConnection(lambda head: -1 if head.path == b"/up" else 1000)
    server.start(0.0)
    requests: list[Any] = []
    output = b""
    bodies: dict[int, tuple[RequestHead, bytes]] = {}

    def handle(events: list[Any]) -> None:
        for event in events:
            match event:
                case RequestReceived():
                    requests.append((event.stream_id, event.head.path, event.head.fields, event.body))
                    respond(server, event.stream_id, event.head, event.body)
                case RequestStarted():
                    bodies[event.stream_id] = event.head, b""
                case StreamEnded():
                    head, body = bodies[event.stream_id]
                    requests.append((event.stream_id, head.path, head.fields, body))
                    respond(server, event.stream_id, head, body)
                case _ if type(event).__name__ == "DataReceived":
                    head, body = bodies[event.stream_id]
                    bodies[event.stream_id] = head, body + event.data
                    server.acknowledge(event.stream_id, event.flow_bytes)
                case _ if type(event).__name__ == "BodyTooLarge":
                    requests.append((event.stream_id, event.head.path, event.head.fields, b"too large"))
                    server.respond(event.stream_id, JSON_HEAD, b"too large")

    for chunk in chunks:
        handle(server.receive(chunk, 0.0))
        while server.has_more and (events := server.tick(0.0)):
            handle(events)
        output += server.take_output()
    return requests, output + (b"finished" if server.is_finished else b"")


def serve_without_cache(chunks: list[bytes]) -> tuple[list[Any], bytes]:
    with mock.patch("dualmode.http.h1.messages.HTTP1_CACHED_HEAD_BYTES", 0):
        return serve(chunks)


@pytest.mark.parametrize("name", REQUESTS)
def test_a_cached_head_gives_the_same_result_as_parsing(name: str) -> None:
    """A head (request line and headers) is cached after its first use. `serve` returns the requests and the output."""
    chunks = [REQUESTS[name]] * 3
    assert serve(chunks) == serve_without_cache(chunks)


@pytest.mark.parametrize("name", ["put", "streamed response", "trailers", "head"])
def test_two_requests_give_the_same_result_at_every_split(name: str) -> None:
    encoded = REQUESTS[name] * 2
    expected = serve_without_cache([encoded])
    for offset in range(1, len(encoded)):
        assert serve([encoded[:offset], encoded[offset:]]) == expected, offset


@pytest.mark.slow
@settings(suppress_health_check=[HealthCheck.too_slow])
@given(
    st.lists(st.sampled_from(KEEP_ALIVE_REQUESTS), max_size=8),
    st.sampled_from([*REQUESTS]),
    st.lists(st.integers(0, 3000)),
)
def test_arbitrary_requests_and_splits_match_the_general_path(names: list[str], last: str, offsets: list[int]) -> None:
    """A server that caches parsed request headers delivers the same requests and output as one that does not."""
    encoded = b"".join(REQUESTS[name] for name in (*names, last))
    bounds = [0, *sorted(offset for offset in offsets if offset < len(encoded)), len(encoded)]
    chunks = [encoded[start:end] for start, end in itertools.pairwise(bounds) if start < end]
    assert serve(chunks) == serve_without_cache(chunks)


def test_the_head_cache_is_bounded() -> None:
    server = Http1ServerConnection(lambda head: 1000)
    server.start(0.0)
    for number in range(3 * HTTP1_CACHED_HEADS):
        for size in (10, HTTP1_CACHED_HEAD_BYTES):
            head = b"GET /%d HTTP/1.1\r\nHost: here\r\nX: %b\r\n\r\n" % (number, b"x" * size)
            (event,) = server.receive(head, 0.0)
            assert isinstance(event, RequestReceived)
            server.respond(event.stream_id, JSON_HEAD, b"")
    known = server._known._known
    assert 0 < len(known) <= HTTP1_CACHED_HEADS
    assert all(len(head) <= HTTP1_CACHED_HEAD_BYTES for head in known)


def test_a_cached_head_takes_the_fast_path() -> None:
    """The second request with identical headers is served without creating a parser."""
    server = Http1ServerConnection(lambda head: 1000)
    server.start(0.0)
    parsers = []
    for _ in range(2):
        (event,) = server.receive(REQUESTS["put"], 0.0)
        assert isinstance(event, RequestReceived)
        assert server._exchange is not None
        parsers.append(server._exchange.parser)
        server.respond(event.stream_id, JSON_HEAD, b"")
    assert parsers[0] is not None
    assert parsers[1] is None
