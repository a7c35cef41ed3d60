"""A message that arrives in one read is one event, with the same content that streaming would deliver."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.http.interface import (
    STREAMED,
    WHOLE_OR_STREAMED,
    DataReceived,
    Fields,
    RequestReceived,
    RequestStarted,
    ResponseReceived,
    ResponseStarted,
    StreamEnded,
    StreamReset,
)
from dualmode.http.native import ClientConnection, ServerConnection
from dualmode.http.options import Http2Options
from tests.http.wire import ACK, HEAD, PREFACE, SETTINGS, data, frame, headers, reset, trailers
from tests.http.wire import settings as settings_frame

OPENING = PREFACE + settings_frame() + frame(SETTINGS, ACK, 0)
#: Heads first and bodies after them, as busy clients send them. One body spans two frames. One request has no body, one
#: has trailers, one is reset and one never ends.
REQUESTS = b"".join(
    [
        *(headers(number, end=False) for number in (1, 3, 5)),
        data(3, b"three", end=True),
        data(1, b"one", end=True),
        data(5, b"fi"),
        data(5, b"ve", end=True),
        headers(7),
        headers(9, end=False),
        data(9, b"nine"),
        trailers(9, (b"t", b"v")),
        headers(11, end=False),
        data(11, b"", end=True),
        headers(13, end=False),
        data(13, b"x"),
        reset(13),
        headers(15, end=False),
        data(15, b"on and"),
    ]
)


def summarize(events: list[Any], summaries: dict[int, list[Any]]) -> None:
    """Reduce events to the head, body and end of each stream, as a driver would."""
    for event in events:
        stream = summaries.setdefault(event.stream_id, ["", b"", None]) if hasattr(event, "stream_id") else []
        match event:
            case RequestStarted():
                stream[0] = "head"
            case RequestReceived():
                stream[0] = "head"
                if event.body:
                    stream[1:] = [event.body, ()]
            case ResponseStarted() | ResponseReceived():
                stream[0] = (event.status, event.fields)
                if isinstance(event, ResponseReceived):
                    stream[1:] = [event.data, event.trailers]
            case DataReceived():
                stream[1] += event.data
            case StreamEnded():
                stream[2] = event.trailers
            case StreamReset():
                stream[2] = "reset"


def summarize_requests(body_limit: int, chunks: list[bytes]) -> dict[int, list[Any]]:
    server = ServerConnection(lambda head: body_limit)
    server.start(0.0)
    summaries: dict[int, list[Any]] = {}
    summarize(server.receive(OPENING, 0.0), summaries)
    for chunk in chunks:
        summarize(server.receive(chunk, 0.0), summaries)
    return summaries


def split_at(encoded: bytes, offsets: list[int]) -> list[bytes]:
    bounds = [0, *sorted(offsets), len(encoded)]
    return [encoded[start:end] for start, end in pairwise(bounds) if start < end]


def test_a_request_that_arrives_in_one_read_is_one_event() -> None:
    """WHOLE_OR_STREAMED delivers a body with its headers if both arrive in one read (stream 3), or else streams it."""
    server = ServerConnection(lambda head: WHOLE_OR_STREAMED)
    server.start(0.0)
    server.receive(OPENING, 0.0)
    events = server.receive(headers(1, end=False) + headers(3, end=False) + data(3, b"b", end=True), 0.0)
    assert [(type(event), event.stream_id, event.body) for event in events] == [  # type: ignore[union-attr]
        (RequestReceived, 1, b""),
        (RequestReceived, 3, b"b"),
    ]
    later = server.receive(data(1, b"a", end=True), 0.0)
    assert [type(event) for event in later] == [DataReceived, StreamEnded]


def test_buffered_and_streamed_delivery_agree_for_requests_split_in_two() -> None:
    """Merging the frames of one read into one event (WHOLE_OR_STREAMED) must not change any stream's body or end."""
    expected = summarize_requests(STREAMED, [REQUESTS])
    for offset in range(len(REQUESTS) + 1):
        assert summarize_requests(WHOLE_OR_STREAMED, split_at(REQUESTS, [offset])) == expected, offset


@pytest.mark.slow
@given(st.lists(st.integers(0, len(REQUESTS)), max_size=8))
def test_buffered_and_streamed_delivery_agree_for_requests_split_at_arbitrary_points(offsets: list[int]) -> None:
    """Merging the frames of one read into one event (WHOLE_OR_STREAMED) must not change any stream's body or end."""
    assert summarize_requests(WHOLE_OR_STREAMED, split_at(REQUESTS, offsets)) == summarize_requests(
        STREAMED, [REQUESTS]
    )


def test_a_buffered_body_returns_its_flow_control_credit_automatically() -> None:
    """Requests that add up to many times the connection's window pass without an acknowledgement."""
    server = ServerConnection(lambda head: WHOLE_OR_STREAMED, Http2Options(connection_window_bytes=70_000))
    server.start(0.0)
    server.receive(OPENING, 0.0)
    for number in range(1, 101, 2):
        (event,) = server.receive(headers(number, end=False) + data(number, bytes(10_000), end=True), 0.0)
        assert isinstance(event, RequestReceived)
        server.respond(number, HEAD, b"x", HEAD)


# --- Responses -----------------------------------------------------------------------------------------------------

RESPONSE_HEAD = ((b":status", b"200"), (b"a", b"b"))
RESPONSES = b"".join(
    [
        *(headers(number, end=False, pseudo=RESPONSE_HEAD) for number in (1, 3, 5)),
        data(3, b"three"),
        trailers(3, (b"grpc-status", b"0")),
        data(1, b"o"),
        data(1, b"ne"),
        trailers(1, (b"grpc-status", b"0")),
        data(5, b"five", end=True),
        headers(7, end=True, pseudo=RESPONSE_HEAD),
        headers(9, end=False, pseudo=RESPONSE_HEAD),
        data(9, b"on and"),
        headers(11, end=False, pseudo=RESPONSE_HEAD),
        data(11, b"x"),
        reset(11),
    ]
)


def client_with_open_calls(gathers: bool) -> ClientConnection:
    client = ClientConnection(Http2Options(gathers_responses=gathers))
    client.start(0.0)
    client.receive(settings_frame() + frame(SETTINGS, ACK, 0), 0.0)
    for _ in range(6):
        client.open_stream(Fields((b":method", b"POST"), (b":path", b"/")), b"question", end=True)
    return client


def summarize_responses(gathers: bool, chunks: list[bytes]) -> dict[int, list[Any]]:
    client = client_with_open_calls(gathers)
    summaries: dict[int, list[Any]] = {}
    for chunk in chunks:
        summarize(client.receive(chunk, 0.0), summaries)
    return summaries


def test_a_response_that_arrives_in_one_read_is_one_event() -> None:
    """RESPONSES interleaves the frames of 6 streams. Stream 9 has not ended, and the last stream is reset."""
    client = client_with_open_calls(True)  # merges each response's frames into one event
    events: Any = client.receive(RESPONSES, 0.0)
    assert [type(event) for event in events] == [ResponseReceived] * 6 + [StreamReset]
    assert [(event.stream_id, event.data, event.trailers) for event in events[:5]] == [
        (1, b"one", ((b"grpc-status", b"0"),)),
        (3, b"three", ((b"grpc-status", b"0"),)),
        (5, b"five", ()),
        (7, b"", ()),
        (9, b"on and", None),
    ]
    assert events[4].flow_bytes == 6


def test_buffered_and_streamed_delivery_agree_for_responses_split_in_two() -> None:
    """The boolean is whether the client merges the frames of one read into one event. The content must not differ."""
    expected = summarize_responses(False, [RESPONSES])
    for offset in range(len(RESPONSES) + 1):
        assert summarize_responses(True, split_at(RESPONSES, [offset])) == expected, offset


@pytest.mark.slow
@given(st.lists(st.integers(0, len(RESPONSES)), max_size=8))
def test_buffered_and_streamed_delivery_agree_for_responses_split_at_arbitrary_points(offsets: list[int]) -> None:
    """The boolean is whether the client merges the frames of one read into one event. The content must not differ."""
    assert summarize_responses(True, split_at(RESPONSES, offsets)) == summarize_responses(False, [RESPONSES])


@pytest.mark.parametrize("body_bytes", [0, 8, 16_384, 16_385, 70_000])
def test_a_request_is_the_same_bytes_on_the_fast_and_the_general_path(body_bytes: int) -> None:
    """A request is written directly when nothing blocks it, and otherwise goes through flow control.

    The two requests may differ only in their stream IDs, 1 and 3.
    """
    head = Fields((b":method", b"POST"), (b":path", b"/"))
    client = ClientConnection(Http2Options())
    client.start(0.0)
    client.receive(settings_frame() + frame(SETTINGS, ACK, 0), 0.0)
    client.take_output()
    client.open_stream(head, bytes(body_bytes), end=True)  # encodes and caches the header block
    first = client.take_output()
    client.receive(headers(1, pseudo=RESPONSE_HEAD) + frame(8, 0, 0, (200_000).to_bytes(4, "big")), 0.0)
    client.take_output()
    client.open_stream(head, bytes(body_bytes), end=True)
    second = client.take_output()
    length = min(len(first), 65_000)
    assert second[:length].replace(b"\0\0\0\x03", b"\0\0\0\x01") == first[:length]
