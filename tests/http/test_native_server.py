"""The native HTTP/2 server beyond conformance: bodies, header caches, windows, draining, timers and floods."""

from __future__ import annotations

from random import Random

import hpack
import pytest

from dualmode import limits
from dualmode.http.interface import (
    STREAMED,
    BodyTooLarge,
    ConnectionEnded,
    DataReceived,
    ErrorCode,
    Fields,
    GoawayReceived,
    RequestHead,
    RequestReceived,
    RequestStarted,
    StreamDrained,
    StreamEnded,
    StreamReset,
)
from dualmode.http.native import Http2Options, ServerConnection
from dualmode.http.native.budgets import HTTP2_RESETS_PER_SECOND
from dualmode.http.native.connection import (
    HTTP2_CONTINUATION_FRAMES,
    HTTP2_FRAME_TIMEOUT_SECONDS,
    HTTP2_SENT_FRAME_BYTES,
)
from dualmode.http.native.server import JOINED_DATA_BYTES
from dualmode.http.native.stream_table import HTTP2_REMEMBERED_RESETS
from dualmode.http.options import (
    HTTP2_CONNECTION_WINDOW_BYTES,
    HTTP2_DEBUG_BYTES,
    HTTP2_HEADER_LIST_BYTES,
    HTTP2_IDLE_FRAMES_BUDGET,
    HTTP2_LOW_WATER_BYTES,
)
from tests.http.wire import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEAD,
    HEADERS,
    OPEN,
    PADDED,
    PING,
    PING_FRAME,
    PREFACE,
    PSEUDO,
    RST_STREAM,
    SETTINGS,
    TRAILERS,
    WINDOW_UPDATE,
    Wire,
    block,
    data,
    decode_blocks,
    frame,
    headers,
    literal,
    priority,
    reset,
    settings,
    trailers,
    u32,
    window_update,
)

# --- Opening ---------------------------------------------------------------------------------------------------------


def test_start_announces_settings_and_window() -> None:
    server = ServerConnection(lambda head: 0, Http2Options(concurrent_streams=7, frame_bytes=20_000))
    server.start(0.0)
    wire = Wire()
    wire.server = server  # type: ignore[assignment]
    first, second = wire.collect()
    values = {
        int.from_bytes(first.payload[offset : offset + 2], "big"): int.from_bytes(
            first.payload[offset + 2 : offset + 6], "big"
        )
        for offset in range(0, len(first.payload), 6)
    }
    assert first.kind == SETTINGS
    # The settings are MAX_CONCURRENT_STREAMS, INITIAL_WINDOW_SIZE, MAX_FRAME_SIZE and MAX_HEADER_LIST_SIZE.
    assert values == {3: 7, 4: 4 << 20, 5: 20_000, 6: HTTP2_HEADER_LIST_BYTES}
    assert second.kind == WINDOW_UPDATE
    assert int.from_bytes(second.payload, "big") == HTTP2_CONNECTION_WINDOW_BYTES - 65_535


def test_no_window_update_for_the_default_window() -> None:
    """A configured window below HTTP/2's initial 65,535 bytes needs no WINDOW_UPDATE after the SETTINGS frame."""
    server = ServerConnection(lambda head: 0, Http2Options(connection_window_bytes=1))
    server.start(0.0)
    output = server.take_output()
    payload_bytes, frame_type = int.from_bytes(output[:3]), output[3]
    assert (frame_type, len(output)) == (SETTINGS, 9 + payload_bytes)  # A frame header has 9 bytes.


# --- Requests ------------------------------------------------------------------------------------------------------


def test_a_unary_call_is_one_event_and_one_response() -> None:
    wire = Wire()
    (event,) = wire.feed(OPEN, data(1, b"hello", end=True))
    assert isinstance(event, RequestReceived)
    assert (event.head.method, event.head.path, event.head.authority, event.head.scheme) == (
        b"POST",
        b"/svc/Call",
        b"here",
        b"http",
    )
    assert (event.stream_id, event.body, event.head.version) == (1, b"hello", b"2")
    frames = wire.collect()
    assert [(sent.kind, sent.flags) for sent in frames] == [
        (HEADERS, END_HEADERS),
        (DATA, 0),
        (HEADERS, END_HEADERS | END_STREAM),
    ]
    assert decode_blocks(frames) == [list(HEAD.pairs), list(TRAILERS.pairs)]
    assert wire.server.open_streams == 0


def test_a_body_in_many_frames_is_delivered_as_one_event() -> None:
    wire = Wire()
    wire.feed_separately([OPEN, data(1, b"a"), data(1, b"b"), frame(DATA, PADDED, 1, b"\x01c\0"), data(1, end=True)])
    assert [event.body for event in wire.events_of(RequestReceived)] == [b"abc"]


@pytest.mark.parametrize("chunks", [(b"123456",), (b"123", b"456"), (b"123", b"4", b"56")])
def test_an_oversized_body_is_reported_once_and_the_rest_dropped(chunks: tuple[bytes, ...]) -> None:
    wire = Wire(body_limit=5, auto_respond=False)
    wire.feed(OPEN, *(data(1, chunk) for chunk in chunks), data(1, b"x"), data(1, b"y", end=True))
    (too_large,) = wire.events_of(BodyTooLarge)
    assert len(wire.events) == 1
    assert too_large.start == b"123456"
    wire.server.respond(1, HEAD, b"", TRAILERS)
    assert wire.server.open_streams == 0


def test_the_rest_of_a_body_and_its_trailers_are_dropped_after_the_response() -> None:
    """The body exceeds the 1-byte limit, so `Wire` responds early. The remaining frames cause no error."""
    wire = Wire(body_limit=1)
    wire.feed(OPEN, data(1, b"123"))
    assert not wire.of_kind(RST_STREAM)
    wire.feed(data(1, b"on its way"), trailers(1, (b"a", b"b")))
    assert wire.ended is None


def test_a_streamed_request_is_delivered_as_start_data_and_end_events() -> None:
    wire = Wire(body_limit=STREAMED, auto_respond=False)
    wire.feed(OPEN, data(1, b"ab"), data(1, b""), frame(DATA, PADDED, 1, b"\x02c\0\0"), trailers(1, (b"x", b"y")))
    head = wire.events[0].head  # type: ignore[union-attr]
    assert wire.events == [
        RequestStarted(1, head),
        DataReceived(1, b"abc", 6),  # 6 flow-control bytes, including padding
        StreamEnded(1, ((b"x", b"y"),)),
    ]


def test_small_data_frames_are_joined_into_one_event_up_to_a_limit() -> None:
    wire = Wire(body_limit=STREAMED, auto_respond=False)
    wire.feed(OPEN, data(1, b"a"))
    assert wire.feed(data(1, b"b"), data(1, bytes(JOINED_DATA_BYTES)), data(1, b"c"), data(1, b"d")) == [
        DataReceived(1, b"b" + bytes(JOINED_DATA_BYTES), 1 + JOINED_DATA_BYTES),
        DataReceived(1, b"cd", 2),
    ]


def test_a_streamed_request_without_a_body_starts_and_ends_immediately() -> None:
    wire = Wire(body_limit=STREAMED, auto_respond=False)
    assert [type(event) for event in wire.feed(headers(1))] == [RequestStarted, StreamEnded]


def test_identical_data_frames_are_shared_between_connections() -> None:
    """The same bytes object is reused as long as the whole frame is identical."""
    wires = [Wire(body_limit=STREAMED, auto_respond=False) for _ in range(3)]
    event = b"something has changed"

    def sent(wire: Wire, stream_id: int, end: bool = False) -> bytes:
        wire.server.send_data(stream_id, event, end)
        return wire.server.take_output()

    for wire in wires:
        wire.feed(OPEN, headers(3, end=False))
        wire.server.start_response(1, HEAD)
        wire.server.start_response(3, HEAD)
        wire.server.take_output()
    first = sent(wires[0], 1)
    assert first == frame(DATA, 0, 1, event)
    assert sent(wires[1], 1) is first
    assert sent(wires[1], 3) == frame(DATA, 0, 3, event)
    assert sent(wires[2], 1) == first
    assert sent(wires[2], 3, end=True).startswith(frame(DATA, END_STREAM, 3, event))
    assert sent(wires[0], 3) == frame(DATA, 0, 3, event)


# --- The cache of header blocks ------------------------------------------------------------------------------------


def test_identical_header_blocks_share_one_request_head_and_are_routed_once() -> None:
    """`classify` is the routing callback. It runs once per distinct header block, and returns the body limit."""
    classified: list[RequestHead] = []

    def classify(head: RequestHead) -> int:
        classified.append(head)
        head.route = "route"
        return 100

    server = ServerConnection(classify)
    server.start(0.0)
    events = server.receive(PREFACE + settings() + headers(1) + headers(3) + headers(5, (b"a", b"b")), 0.0)
    first, second, third = events
    assert isinstance(first, RequestReceived)
    assert isinstance(second, RequestReceived)
    assert isinstance(third, RequestReceived)
    assert first.head is second.head
    assert second.head.route == "route"
    assert third.head is not first.head
    assert len(classified) == 2


def test_the_header_cache_is_invalidated_when_the_table_changes() -> None:
    """The same bytes mean something else after an entry is added, so a stale cache would be exploitable."""
    wire = Wire()
    base = block(*PSEUDO)
    indexed = base + b"\xbe"  # the newest entry of the dynamic table

    def request(stream_id: int, encoded: bytes) -> bytes:
        return frame(HEADERS, END_HEADERS | END_STREAM, stream_id, encoded)

    wire.feed(request(1, base + literal(b"user", b"alice", 0x40)))
    wire.feed(request(3, indexed), request(5, indexed))
    wire.feed(request(7, base + literal(b"user", b"bob", 0x40)))
    wire.feed(request(9, indexed))
    wire.feed(request(11, b"\x20" + base), request(13, b"\x3f\xe1\x1f" + base + literal(b"user", b"eve", 0x40)))
    wire.feed(request(15, indexed))
    users = [event.head.get(b"user") for event in wire.events_of(RequestReceived)]
    assert users == [b"alice", b"alice", b"alice", b"bob", b"bob", None, b"eve", b"eve"]


@pytest.mark.parametrize("seed", range(5))
def test_every_request_keeps_its_own_token_through_the_header_caches(seed: int) -> None:
    """An indexing encoder repeats its blocks within and across connections, while its table evicts and is resized."""
    rng = Random(seed)
    for _ in range(5):
        wire, encoder, base = Wire(), hpack.Encoder(), block(*PSEUDO)
        tokens = rng.choices([b"alice", b"bob", b"eve", b"x" * 200], weights=(4, 4, 2, 1), k=60)
        for number, token in enumerate(tokens):
            if rng.random() < 0.1:
                encoder.header_table_size = rng.choice(sorted({0, 50, 100, 4096} - {encoder.header_table_size}))
            resizing = encoder.encode([])
            encoded = resizing + base + encoder.encode([(b"token", token)], huffman=rng.random() < 0.5)
            wire.feed(frame(HEADERS, END_HEADERS | END_STREAM, 1 + 2 * number, encoded))
        assert [event.head.get(b"token") for event in wire.events_of(RequestReceived)] == tokens


def test_the_header_cache_is_bounded() -> None:
    """The cache of decoded header blocks has a maximum size, and skips long blocks and those with many fields."""
    wire = Wire()
    for number in range(limits.HTTP2_REMEMBERED_BLOCKS + 10):
        wire.feed(headers(1 + 2 * number, (b"n", b"%d" % number)))
    assert 0 < len(wire.server._decoder.memory) <= limits.HTTP2_REMEMBERED_BLOCKS  # type: ignore[attr-defined]
    wire = Wire()
    wire.feed(headers(1, *((b"x", b"y" * 100),) * 12), headers(3, *((b"a", b"b"),) * 70))
    assert not wire.server._decoder.memory  # type: ignore[attr-defined]


# --- Responses and windows -----------------------------------------------------------------------------------------


def test_the_last_frame_of_a_response_without_trailers_ends_the_stream() -> None:
    """An empty response ends with its HEADERS frame, whose last bytes are those of "application/grpc"."""
    wire = Wire(auto_respond=False)
    wire.feed(headers(1), headers(3))
    wire.server.respond(1, HEAD, b"")
    wire.server.respond(3, HEAD, b"body")
    assert [(sent.kind, sent.flags, sent.payload[-4:]) for sent in wire.collect()[-3:]] == [
        (HEADERS, END_HEADERS | END_STREAM, b"grpc"),
        (HEADERS, END_HEADERS, b"grpc"),
        (DATA, END_STREAM, b"body"),
    ]


def test_a_streamed_response_sends_one_frame_per_non_empty_chunk() -> None:
    wire = Wire(auto_respond=False)
    wire.feed(headers(1))
    wire.server.start_response(1, HEAD)
    wire.server.send_data(1, b"one")
    wire.server.send_data(1, b"")
    wire.server.send_data(1, b"two", end=True)
    wire.server.send_data(1, b"ignored")
    assert [(sent.kind, sent.flags, sent.payload) for sent in wire.collect()[1:]] == [
        (DATA, 0, b"one"),
        (DATA, END_STREAM, b"two"),
    ]


def test_a_finished_response_accepts_no_more_data() -> None:
    wire = Wire(auto_respond=False)
    wire.feed(settings((4, 0)), headers(1))  # setting 4 is INITIAL_WINDOW_SIZE
    wire.server.respond(1, HEAD, b"waits", TRAILERS)
    wire.server.respond(1, HEAD, b"ignored", TRAILERS)
    wire.server.send_data(1, b"ignored")
    wire.feed(settings((4, 0)), settings((4, 100)))
    assert [sent.payload for sent in wire.of_kind(DATA)] == [b"waits"]
    assert wire.server.open_streams == 0


def test_a_second_response_head_fails_an_assertion() -> None:
    wire = Wire(auto_respond=False)
    wire.feed(headers(1))
    wire.server.start_response(1, HEAD)
    with pytest.raises(AssertionError):
        wire.server.start_response(1, HEAD)
    with pytest.raises(AssertionError):
        wire.server.respond(1, HEAD, b"", TRAILERS)


def test_a_long_header_block_is_continued() -> None:
    wire = Wire(auto_respond=False)
    wire.feed(headers(1))
    fields = Fields((b":status", b"200"), *((b"x%d" % number, b"y" * 1000) for number in range(40)))
    wire.server.respond(1, fields, b"", fields)
    frames = wire.collect()
    assert [sent.kind for sent in frames] == [HEADERS, CONTINUATION, CONTINUATION] * 2
    assert [sent.flags for sent in frames] == [0, 0, END_HEADERS, END_STREAM, 0, END_HEADERS]
    assert decode_blocks(frames) == [list(fields.pairs)] * 2


def test_a_lower_header_table_size_is_confirmed_by_one_size_update() -> None:
    """The byte 0x20 is an HPACK dynamic table size update to 0."""
    wire = Wire()
    wire.feed(settings((1, 100)), headers(1), headers(3))  # setting 1 is HEADER_TABLE_SIZE
    blocks = [sent.payload for sent in wire.of_kind(HEADERS)]
    assert blocks[0][:1] == b"\x20"
    assert [sent[:1] for sent in blocks[1:]] != [b"\x20"] * 3
    assert decode_blocks(wire.frames) == [list(HEAD.pairs), list(TRAILERS.pairs)] * 2
    wire.frames.clear()
    wire.feed(settings((1, 4096)), settings((1, 50)), headers(5))
    assert wire.of_kind(HEADERS)[0].payload[:1] != b"\x20"


def test_data_waits_for_the_streams_window() -> None:
    wire = Wire()
    wire.response_body = bytes(range(100))
    wire.feed(settings((4, 10)), headers(1))  # setting 4 is INITIAL_WINDOW_SIZE
    assert [sent.payload for sent in wire.of_kind(DATA)] == [bytes(range(10))]
    assert wire.server.unsent_bytes(1) == 90
    wire.feed(window_update(1, 80))
    wire.feed(settings((4, 15)))
    wire.feed(window_update(1, 1000))
    assert b"".join(sent.payload for sent in wire.of_kind(DATA)) == bytes(range(100))
    assert [len(sent.payload) for sent in wire.of_kind(DATA)] == [10, 80, 5, 5]
    assert wire.frames[-1].kind == HEADERS
    assert wire.server.open_streams == 0


def test_a_window_can_be_negative() -> None:
    """Section 6.9.2: nothing is sent until it is above zero again; an end without bytes needs no window."""
    wire = Wire(auto_respond=False)
    wire.feed(settings((4, 10)), headers(1), headers(3))  # setting 4 is INITIAL_WINDOW_SIZE
    for stream_id in (1, 3):
        wire.server.start_response(stream_id, HEAD)
        wire.server.send_data(stream_id, b"0123456789")
    wire.feed(settings((4, 4)))
    wire.server.send_data(1, b"abc")
    wire.server.send_data(3, b"", end=True)
    wire.feed(window_update(1, 6))
    assert wire.server.unsent_bytes(1) == 3
    assert [(sent.stream_id, sent.flags) for sent in wire.of_kind(DATA)[2:]] == [(3, END_STREAM)]
    wire.feed(window_update(1, 2))
    assert wire.of_kind(DATA)[-1].payload == b"ab"


def test_streams_share_the_connection_window_in_round_robin_order() -> None:
    """Stream 1 fits in the initial connection window. Streams 3 and 5 then alternate, one frame at a time."""
    wire = Wire(auto_respond=False)
    # Setting 4 is INITIAL_WINDOW_SIZE.
    wire.feed(settings((4, 1 << 20)), *(headers(stream_id) for stream_id in (1, 3, 5)))
    for stream_id in (1, 3, 5):
        wire.server.start_response(stream_id, HEAD)
        wire.server.send_data(stream_id, bytes(60_000), end=True)
    assert sum(len(sent.payload) for sent in wire.collect() if sent.kind == DATA) == 65_535
    wire.feed(window_update(0, 16_384 * 4))
    order = [sent.stream_id for sent in wire.of_kind(DATA)]
    assert order == [3, 5, 3, 5]
    wire.frames.clear()
    wire.feed(window_update(0, 1 << 20))
    assert {sent.stream_id for sent in wire.frames if sent.flags & END_STREAM} == {3, 5}
    assert wire.server.open_streams == 0


def test_a_closed_stream_leaves_the_send_queue() -> None:
    """Both streams wait for the connection window and are reset, one by each side. A window update sends nothing."""
    wire = Wire(auto_respond=False)
    wire.feed(settings((4, 1 << 20)), headers(1), headers(3))  # setting 4 is INITIAL_WINDOW_SIZE
    for stream_id in (1, 3):
        wire.server.start_response(stream_id, HEAD)
        wire.server.send_data(stream_id, bytes(100_000))
    wire.feed(reset(1))
    wire.server.reset_stream(3, ErrorCode.CANCEL)
    wire.collect()
    wire.feed(window_update(0, 1 << 20))
    assert wire.collect() == []


def test_a_stream_whose_window_shrank_waits_for_a_window_update() -> None:
    wire = Wire(auto_respond=False)
    wire.feed(settings((4, 200_000)), headers(1))  # setting 4 is INITIAL_WINDOW_SIZE
    wire.server.start_response(1, HEAD)
    wire.server.send_data(1, bytes(100_000), end=True)
    wire.feed(settings((4, 0)), window_update(0, 1 << 20))
    assert wire.server.unsent_bytes(1) == 100_000 - 65_535
    wire.feed(window_update(1, 1 << 20))
    assert wire.server.open_streams == 0


def test_a_stream_is_reported_as_drained_when_its_unsent_data_falls_below_the_low_water_mark() -> None:
    wire = Wire(auto_respond=False)
    low = HTTP2_LOW_WATER_BYTES
    wire.feed(settings((4, 0)), headers(1))  # setting 4 is INITIAL_WINDOW_SIZE
    wire.server.start_response(1, HEAD)
    wire.server.send_data(1, bytes(low + 100))
    assert wire.feed(window_update(1, 50)) == []
    assert wire.feed(window_update(1, 100)) == [StreamDrained(1)]
    assert wire.feed(window_update(1, 100)) == []
    wire.server.send_data(1, bytes(low))
    wire.feed(window_update(0, 1 << 20))
    assert wire.feed(window_update(1, 1 << 20)) == [StreamDrained(1)]


def test_the_peers_larger_frame_size_is_used_up_to_a_limit() -> None:
    wire = Wire()
    wire.response_body = bytes(HTTP2_SENT_FRAME_BYTES + 1)
    # Setting 5 is MAX_FRAME_SIZE.
    wire.feed(settings((5, 2**24 - 1), (4, 1 << 24)), window_update(0, 1 << 24), headers(1))
    assert [len(sent.payload) for sent in wire.of_kind(DATA)] == [HTTP2_SENT_FRAME_BYTES, 1]


# --- Credit --------------------------------------------------------------------------------------------------------


def test_buffered_bodies_trigger_a_window_update_when_half_a_window_is_used() -> None:
    options = Http2Options(stream_window_bytes=100_000, connection_window_bytes=200_000)
    wire = Wire(options=options)
    wire.feed(OPEN)
    wire.feed_separately([data(1, bytes(10_000))] * 11)
    updates = [(sent.stream_id, int.from_bytes(sent.payload, "big")) for sent in wire.of_kind(WINDOW_UPDATE)]
    assert updates == [(1, 60_000), (0, 110_000)]


def test_streamed_bodies_trigger_a_window_update_only_after_the_application_acknowledges_them() -> None:
    """`acknowledge(stream_id, n)` reports n bytes as consumed. 1,000 bytes are too few for a WINDOW_UPDATE."""
    options = Http2Options(stream_window_bytes=65_535, connection_window_bytes=65_535)
    wire = Wire(body_limit=STREAMED, options=options, auto_respond=False)
    wire.server.receive(OPEN + data(1, bytes(16_384)) * 3, 0.0)
    assert [sent.stream_id for sent in wire.collect()] == [0]  # the connection is credited on receipt
    wire.server.acknowledge(1, 1000)
    assert wire.collect() == []
    wire.server.acknowledge(1, 1 << 30)  # more than there is to acknowledge
    updates = [(sent.stream_id, int.from_bytes(sent.payload, "big")) for sent in wire.collect()]
    assert updates == [(1, 3 * 16_384)]


def test_the_stream_window_is_enforced() -> None:
    wire = Wire(body_limit=STREAMED, options=Http2Options(stream_window_bytes=65_535), auto_respond=False)
    wire.server.receive(OPEN + data(1, bytes(16_384)) * 4, 0.0)
    (last,) = wire.collect()
    assert (last.kind, last.code) == (RST_STREAM, ErrorCode.FLOW_CONTROL_ERROR)


def test_the_connection_window_is_enforced() -> None:
    wire = Wire(body_limit=STREAMED, options=Http2Options(connection_window_bytes=65_535), auto_respond=False)
    wire.server.receive(OPEN + data(1, bytes(16_384)) * 4, 0.0)
    (last,) = wire.collect()
    assert (last.kind, last.code) == (GOAWAY, ErrorCode.FLOW_CONTROL_ERROR)


@pytest.mark.parametrize("end", [reset(1), b""])
def test_a_closed_streams_buffered_data_is_credited_to_the_connection(end: bytes) -> None:
    """The client resets the stream, or the server does if `end` is empty. Frame type 8 is WINDOW_UPDATE."""
    options = Http2Options(connection_window_bytes=65_535)
    wire = Wire(body_limit=STREAMED, options=options, auto_respond=False)
    wire.server.receive(OPEN + data(1, bytes(16_384)) * 3, 0.0)
    if end:
        wire.server.receive(end, 0.0)
    else:
        wire.server.reset_stream(1, ErrorCode.CANCEL)
        wire.server.receive(PING_FRAME, 0.0)
    updates = [(sent.stream_id, int.from_bytes(sent.payload, "big")) for sent in wire.collect() if sent.kind == 8]
    assert updates == [(0, 3 * 16_384)]


def test_data_for_a_reset_stream_is_credited_to_the_connection_window() -> None:
    wire = Wire(options=Http2Options(connection_window_bytes=65_535), auto_respond=False)
    wire.feed(OPEN)
    wire.server.reset_stream(1, ErrorCode.CANCEL)
    wire.feed(*[data(1, bytes(16_384))] * 3)
    assert [int.from_bytes(sent.payload, "big") for sent in wire.of_kind(WINDOW_UPDATE)] == [3 * 16_384]


def test_a_window_below_the_default_is_enforced_once_acknowledged() -> None:
    """Until the client acknowledges SETTINGS, it may exceed the 10-byte window (stream 1).

    Afterwards it may not (3).
    """
    wire = Wire(options=Http2Options(stream_window_bytes=10), handshake=False, body_limit=STREAMED, auto_respond=False)
    wire.server.receive(PREFACE + settings() + OPEN + data(1, bytes(100)), 0.0)
    wire.server.acknowledge(1, 100)
    wire.server.receive(frame(SETTINGS, ACK, 0) + headers(3, end=False) + data(3, bytes(11)), 0.0)
    assert [(sent.stream_id, sent.code) for sent in wire.collect() if sent.kind == RST_STREAM] == [
        (3, ErrorCode.FLOW_CONTROL_ERROR)
    ]


# --- Ends ----------------------------------------------------------------------------------------------------------


def test_the_peers_reset_is_reported() -> None:
    wire = Wire(auto_respond=False)
    wire.feed(headers(1))
    assert wire.feed(reset(1, 5)) == [StreamReset(1, 5, by_peer=True)]


def test_a_reset_of_an_undelivered_request_causes_no_event() -> None:
    """The request's body is incomplete, so the application has not seen the stream yet."""
    wire = Wire()
    assert wire.feed(OPEN, data(1, b"x"), reset(1)) == []


def test_a_local_reset_of_an_invalid_stream_is_reported() -> None:
    """A WINDOW_UPDATE with an increment of 0 is a stream error, so the server resets the stream."""
    wire = Wire(body_limit=STREAMED, auto_respond=False)
    events = wire.feed(OPEN, window_update(1, 0))
    assert events[1:] == [StreamReset(1, ErrorCode.PROTOCOL_ERROR, by_peer=False)]


def test_a_connection_error_resets_streams_and_ends_the_connection() -> None:
    wire = Wire(auto_respond=False)
    events = wire.feed(headers(1), data(0, b"x"), headers(3))
    assert events[1:] == [
        StreamReset(1, ErrorCode.PROTOCOL_ERROR, by_peer=False),
        ConnectionEnded("DATA on stream 0", ErrorCode.PROTOCOL_ERROR),
    ]
    (goaway,) = wire.collect()
    assert goaway.payload == u32(1) + u32(1) + b"DATA on stream 0"
    wire.server.respond(1, HEAD, b"", TRAILERS)
    assert wire.collect() == []


def test_closing_with_an_error_code_sends_one_goaway_with_truncated_debug_data() -> None:
    """A GOAWAY payload is the last stream ID, the error code (11 is ENHANCE_YOUR_CALM) and debug data."""
    wire = Wire(auto_respond=False)
    wire.feed(headers(1))
    wire.server.close(ErrorCode.ENHANCE_YOUR_CALM, b"d" * 1000)
    (goaway,) = wire.collect()
    assert goaway.payload == u32(1) + u32(11) + b"d" * HTTP2_DEBUG_BYTES
    assert not wire.server.is_finished
    wire.feed(headers(3))
    assert len(wire.events_of(RequestReceived)) == 1


def test_header_blocks_of_ignored_streams_are_still_decoded() -> None:
    """Stream 3 opens after GOAWAY, but adds the HPACK table entry (0xbe) that the trailers of stream 1 use."""
    wire = Wire(body_limit=STREAMED, auto_respond=False)
    wire.feed(OPEN)
    wire.server.close(ErrorCode.NO_ERROR + 2)
    base = block(*PSEUDO)
    wire.feed(frame(HEADERS, 5, 3, base + literal(b"x", b"y", 0x40)), frame(HEADERS, 5, 1, b"\xbe"))
    assert wire.events[-1] == StreamEnded(1, ((b"x", b"y"),))


def test_the_peers_goaway_is_reported_and_closes_after_the_last_stream() -> None:
    wire = Wire(auto_respond=False)
    wire.feed(headers(1))
    assert wire.feed(frame(GOAWAY, 0, 0, u32(0) + u32(2) + b"why")) == [GoawayReceived(0, 2, b"why")]
    assert not wire.server.is_finished
    wire.server.respond(1, HEAD, b"", TRAILERS)
    assert wire.server.is_finished


# --- Timers --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "partial_frame", [headers(1)[:5], headers(1)[:12], frame(HEADERS, 0, 1, b""), frame(HEADERS, 0, 1, b"") + b"\0"]
)
def test_a_trickled_frame_times_out(partial_frame: bytes) -> None:
    """A frame or header block that is still incomplete times out, measured from its first byte."""
    wire = Wire()
    wire.now = 100.0
    wire.feed(partial_frame)
    wire.now = 120.0
    wire.feed(b"\0")  # one more byte does not restart the timer
    assert wire.tick(100.0 + HTTP2_FRAME_TIMEOUT_SECONDS - 0.1) == []
    assert wire.tick(100.0 + HTTP2_FRAME_TIMEOUT_SECONDS) != []


def test_a_missing_preface_times_out() -> None:
    wire = Wire(handshake=False, options=Http2Options(settings_timeout_seconds=1000))
    wire.feed(PREFACE[:10])
    assert wire.tick(HTTP2_FRAME_TIMEOUT_SECONDS) != []


def test_a_busy_connection_does_not_hit_the_frame_timeout() -> None:
    """Every read ends in the middle of a frame, but a different frame each time."""
    wire = Wire()
    stream = b"".join(headers(1 + 2 * number) for number in range(100))
    step = len(headers(1)) + 1
    for number, offset in enumerate(range(0, len(stream) - step, step)):
        wire.now = float(number)
        wire.feed(stream[offset : offset + step])
        assert wire.tick(wire.now) == []


# --- Pings of the client -------------------------------------------------------------------------------------------


def test_sending_resets_the_ping_strikes() -> None:
    """A fourth ping in a row would close the connection, but the response to each request resets the count."""
    wire = Wire()
    for number in range(10):
        wire.feed_separately([PING_FRAME] * 3)
        wire.feed(headers(1 + 2 * number))
    assert wire.ended is None


# --- Floods --------------------------------------------------------------------------------------------------------


def assert_closed_as_flood(wire: Wire) -> None:
    assert wire.ended is not None
    assert wire.ended.error_code == ErrorCode.ENHANCE_YOUR_CALM


def test_resets_provoked_by_the_client_are_limited() -> None:
    """CVE-2025-8671: the client starts each call and then breaks it, so that the server resets it."""
    wire = Wire(auto_respond=False)
    for number in range(limits.HTTP2_RESET_BUDGET + 1):
        wire.feed(headers(1 + 2 * number), window_update(1 + 2 * number, 0))
    assert_closed_as_flood(wire)


@pytest.mark.slow
def test_completed_calls_and_elapsed_time_refill_the_rapid_reset_allowance() -> None:
    """A client may cancel only so many fresh streams (CVE-2023-44487). Each completed call or second allows more."""
    wire = Wire(auto_respond=False)
    stream_id = 1
    for number in range(3 * limits.HTTP2_RESET_BUDGET):
        wire.feed(headers(stream_id), reset(stream_id), headers(stream_id + 2))
        wire.server.respond(stream_id + 2, HEAD, b"", TRAILERS if number % 2 else None)
        stream_id += 4
    assert wire.ended is None
    for second in range(1, 200):
        wire.tick(float(second))
        for _ in range(HTTP2_RESETS_PER_SECOND):
            wire.feed(headers(stream_id), reset(stream_id))
            stream_id += 2
    assert wire.ended is None


@pytest.mark.parametrize(
    "idle",
    [
        settings(),
        frame(SETTINGS, ACK, 0),
        priority(1, 3),
        data(1),
        window_update(0, 1),
        window_update(1, 1),
        frame(PING, ACK, 0, bytes(8)),
        frame(0x77, 0, 0),
        reset(3),
    ],
)
def test_each_frame_that_makes_no_progress_counts_once_against_the_budget(idle: bytes) -> None:
    wire = Wire(auto_respond=False)
    wire.feed(OPEN, headers(3), reset(3), headers(5, end=False), data(5, b"x"))
    wire.feed(idle * HTTP2_IDLE_FRAMES_BUDGET)
    assert wire.ended is None
    wire.feed(idle)
    assert_closed_as_flood(wire)


@pytest.mark.slow
def test_data_and_elapsed_time_refill_the_allowance_for_frames_that_make_no_progress() -> None:
    """Only so many useless frames, such as 1-byte window updates, are allowed in a row. `half` is half that number."""
    half = window_update(0, 1) * (HTTP2_IDLE_FRAMES_BUDGET // 2)
    wire = Wire(auto_respond=False)
    wire.feed(headers(1), OPEN.replace(u32(1), u32(3), 1))
    wire.server.start_response(1, HEAD)
    for _ in range(3):
        wire.feed(half)
        wire.server.send_data(1, b"x")  # a useful frame from the server
        wire.feed(half)
        wire.feed(data(3, b"x"))  # a useful frame from the peer
    for second in (100.0, 200.0):
        wire.tick(second)
        wire.feed(half * 2)
    assert wire.ended is None


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["native", "h2"])
def test_window_updates_for_a_large_response_are_no_flood(engine: str) -> None:
    """Go's client buffers megabytes, and returns the credit in small parts long after the server has sent the data."""
    count, part_bytes = HTTP2_IDLE_FRAMES_BUDGET // 2 + 100, 1024
    wire = Wire(engine, auto_respond=False)
    wire.feed(headers(1), window_update(0, 1 << 30), window_update(1, 1 << 30))
    wire.server.start_response(1, HEAD)
    wire.server.send_data(1, bytes(count * part_bytes))
    updates = (window_update(0, part_bytes) + window_update(1, part_bytes)) * count
    wire.feed(updates)
    assert wire.ended is None
    wire.feed(updates * 2)
    assert_closed_as_flood(wire)


def test_settings_that_resize_the_windows_of_many_streams_reach_the_flood_limit_sooner() -> None:
    """Each of these frames touches 6,400 streams, so 1% of the usual allowance for useless frames is already fatal."""
    wire = Wire(auto_respond=False)
    wire.feed(*(headers(1 + 2 * number) for number in range(6400)))
    # Setting 4 is INITIAL_WINDOW_SIZE.
    frames = (settings((4, 1)) + settings((4, 2))) * (HTTP2_IDLE_FRAMES_BUDGET // 200)
    wire.feed(frames)
    assert_closed_as_flood(wire)


def test_interleaved_data_does_not_hide_a_flood_of_window_resizing_settings() -> None:
    """DATA refills the allowance for useless frames, but not for SETTINGS that resize the windows of 2,000 streams."""
    wire = Wire(auto_respond=False)
    wire.feed(*(headers(1 + 2 * number, end=False) for number in range(2000)))
    pair = settings((4, 1)) + data(1, b"x") + settings((4, 2)) + data(1, b"x")  # setting 4 is INITIAL_WINDOW_SIZE
    wire.feed_separately([pair] * 50)
    assert wire.ended is None
    wire.frames.clear()
    wire.feed(pair * 1300)
    assert_closed_as_flood(wire)
    assert len(wire.of_kind(SETTINGS)) < 100


@pytest.mark.parametrize("has_response", [True, False])
def test_a_client_may_cancel_all_its_established_streams(has_response: bool) -> None:
    """A stream is established once it has a response or has been open a while.

    Resetting it is not counted as a flood.
    """
    wire = Wire(body_limit=STREAMED, auto_respond=False)
    streams = range(1, 2 * (HTTP2_IDLE_FRAMES_BUDGET + 100), 2)
    wire.feed(*(headers(stream_id, end=False) for stream_id in streams))
    if has_response:
        for stream_id in streams:
            wire.server.start_response(stream_id, HEAD)
        wire.server.take_output()
    else:
        wire.now += limits.TYPICAL_RESPONSE_SECONDS
    wire.feed(*map(reset, streams[1:]))
    assert (wire.ended, wire.server.open_streams) == (None, 1)


def test_a_continuation_flood_closes_the_connection() -> None:
    wire = Wire()
    wire.feed(frame(HEADERS, 0, 1, block(*PSEUDO)))
    wire.feed(*[frame(CONTINUATION, 0, 1, b"")] * HTTP2_CONTINUATION_FRAMES)
    assert wire.ended is None
    wire.feed(frame(CONTINUATION, 0, 1, b""))
    assert_closed_as_flood(wire)


def test_an_oversized_header_block_is_refused_before_decoding() -> None:
    wire = Wire()
    wire.feed(frame(HEADERS, 0, 1, bytes(16_384)), *[frame(CONTINUATION, 0, 1, bytes(16_384))] * 64)
    assert_closed_as_flood(wire)


def test_a_short_block_that_expands_beyond_the_limit_is_refused() -> None:
    """A 4,000-byte table entry is referenced 300 times, at one byte per reference."""
    big = b"\x40\x01x\x7f\xa1\x1e" + b"y" * 4000
    bomb = block(*PSEUDO) + big + b"\xbe" * 300
    wire = Wire()
    wire.feed(frame(HEADERS, END_HEADERS | END_STREAM, 1, bomb))
    assert_closed_as_flood(wire)
    wire = Wire()
    big_name = b"\x40\x7f\xa1\x1e" + b"y" * 4000 + b"\x01x"
    wire.feed(frame(HEADERS, END_HEADERS | END_STREAM, 1, block(*PSEUDO) + big_name + b"\x0f\x2f\x00" * 300))
    assert_closed_as_flood(wire)


def test_queued_bytes_are_counted_exactly() -> None:
    """Three streams each send 100 bytes into a window of 10, which leaves 90 queued per stream."""
    wire = Wire(auto_respond=False)
    wire.feed(settings((4, 10)), headers(1), headers(3), headers(5))  # setting 4 is INITIAL_WINDOW_SIZE
    for stream_id in (1, 3, 5):
        wire.server.start_response(stream_id, HEAD)
        wire.server.send_data(stream_id, bytes(100))
    assert sum(map(wire.server.unsent_bytes, (1, 3, 5))) == 270
    wire.feed(window_update(1, 50), reset(3))
    wire.server.reset_stream(5, ErrorCode.CANCEL)
    assert sum(map(wire.server.unsent_bytes, (1, 3, 5))) == 40
    wire.feed(window_update(1, 50))
    assert sum(map(wire.server.unsent_bytes, (1, 3, 5))) == 0


def test_the_history_of_reset_streams_is_bounded() -> None:
    """The server remembers only recent resets.

    Late frames on a forgotten (1) or remembered (8001) stream are harmless.
    """
    wire = Wire(auto_respond=False)
    for number in range(HTTP2_REMEMBERED_RESETS + 10):
        wire.feed(headers(1 + 2 * number))
        wire.server.reset_stream(1 + 2 * number, ErrorCode.CANCEL)
        wire.collect()
    assert len(wire.server._table._resets) == HTTP2_REMEMBERED_RESETS  # type: ignore[attr-defined]
    wire.feed(window_update(1, 1), data(8001, b"dropped"))
    assert wire.ended is None


def test_heads_that_differ_only_in_their_timeout_are_routed_once() -> None:
    """The routing callback, `classify`, runs again only for a new token or a timeout that is not alphanumeric.

    Each request still has its own fields and metadata, and a timeout with a line break is rejected.
    """
    routed: list[RequestHead] = []

    def classify(head: RequestHead) -> int:
        routed.append(head)
        head.route = head.get(b"token")
        return 100

    connection = ServerConnection(classify)
    connection.start(0.0)
    connection.receive(PREFACE + settings(), 0.0)
    calls = [(b"1S", b"a"), (b"999m", b"a"), (b"5u", b"b"), (b"soon", b"a"), (b"1.5S", b"a")]
    for number, (timeout, token) in enumerate(calls):
        fields = (b"grpc-timeout", timeout), (b"token", token)
        (event,) = connection.receive(headers(2 * number + 1, *fields), 0.0)
        assert (event.head.fields, event.head.route, event.head.metadata) == (fields, token, None)
        event.head.metadata = "belongs to this timeout"
    assert [head.get(b"grpc-timeout") for head in routed] == [b"1S", b"5u", b"1.5S"]
    assert connection.receive(headers(99, (b"grpc-timeout", b"1S\n"), (b"token", b"a")), 0.0) == []
