"""Behaviour that drivers rely on in both HTTP/2 engines: requests, responses, closing, timers and budgets."""

from __future__ import annotations

from typing import Any

import hpack
import pytest

from dualmode import limits
from dualmode.http.engines import ENGINES
from dualmode.http.interface import (
    STREAMED,
    BodyTooLarge,
    ConnectionEnded,
    DataReceived,
    ErrorCode,
    Fields,
    GoawayReceived,
    RequestReceived,
    RequestStarted,
    ResponseStarted,
    StreamDrained,
    StreamEnded,
    StreamReset,
)
from dualmode.http.options import (
    HTTP2_LOW_WATER_BYTES,
    HTTP2_SETTINGS_TIMEOUT_SECONDS,
    HTTP2_UNWANTED_BODY_SECONDS,
    Http2Options,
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
    Wire,
    block,
    data,
    decode_blocks,
    frame,
    headers,
    parse_frames,
    reset,
    settings,
    trailers,
    u32,
    window_update,
)

REQUEST = Fields(*PSEUDO)


@pytest.fixture(params=list(ENGINES))
def engine(request: pytest.FixtureRequest) -> str:
    return str(request.param)


def test_a_client_counts_as_waiting_until_its_stream_gets_a_response_or_is_reset(engine: str) -> None:
    """`is_awaited(stream_id, now)` is whether the client still wants a response. Stream 7 was never opened."""
    wire = Wire(engine, auto_respond=False)
    wire.feed(OPEN, data(1, b"", end=True), headers(3), headers(5))
    assert [wire.server.is_awaited(stream_id, 0.0) for stream_id in (1, 3, 5, 7)] == [True, True, True, False]
    wire.server.respond(1, HEAD, b"answer", TRAILERS)
    wire.feed(reset(3, ErrorCode.CANCEL))
    assert [wire.server.is_awaited(stream_id, 0.0) for stream_id in (1, 3, 5)] == [False, False, True]


# --- Server --------------------------------------------------------------------------------------------------------


def test_a_unary_call_gets_headers_data_and_trailers(engine: str) -> None:
    wire = Wire(engine)
    wire.feed(OPEN, data(1, b"hel"), data(1, b"lo", end=True))
    assert [event.body for event in wire.events_of(RequestReceived)] == [b"hello"]
    frames = [sent for sent in wire.collect() if sent.stream_id == 1]
    assert [sent.kind for sent in frames] == [HEADERS, DATA, HEADERS]
    assert frames[-1].flags & END_STREAM
    assert decode_blocks(frames) == [list(HEAD.pairs), list(TRAILERS.pairs)]
    assert wire.server.open_streams == 0


def expecting(stream_id: int) -> bytes:
    return frame(HEADERS, END_HEADERS, stream_id, block(*PSEUDO, (b"expect", b"100-Continue")))


def test_every_request_that_expects_the_status_100_gets_it_before_its_body(engine: str) -> None:
    wire = Wire(engine)
    for stream_id in (1, 3, 5):  # A repeated head could come from a cache.
        wire.feed(expecting(stream_id))
        assert decode_blocks(wire.of_kind(HEADERS))[-1:] == [[(b":status", b"100")]]
        wire.feed(data(stream_id, b"hello", end=True))
        assert decode_blocks(wire.of_kind(HEADERS))[-2:] == [list(HEAD.pairs), list(TRAILERS.pairs)]


def test_a_client_that_expects_the_status_100_need_not_wait_for_it(engine: str) -> None:
    wire = Wire(engine)
    wire.feed(expecting(1), reset(1), expecting(3), data(3, b"hello", end=True))
    assert decode_blocks(wire.of_kind(HEADERS))[-2:] == [list(HEAD.pairs), list(TRAILERS.pairs)]
    assert wire.ended is None


def test_a_streamed_call_delivers_and_sends_data_incrementally(engine: str) -> None:
    wire = Wire(engine, body_limit=STREAMED, auto_respond=False)
    wire.feed(OPEN, frame(DATA, PADDED, 1, b"\x02ab\0\0"), data(1), trailers(1, (b"x", b"y")))
    assert [type(event) for event in wire.events] == [RequestStarted, DataReceived, StreamEnded]
    assert wire.events[1:] == [DataReceived(1, b"ab", 5), StreamEnded(1, ((b"x", b"y"),))]  # 5 with padding
    wire.server.start_response(1, HEAD)
    wire.server.send_data(1, b"one")
    wire.server.send_data(1, b"two", end=True)
    wire.server.send_data(1, b"ignored")
    assert [(sent.kind, sent.payload) for sent in wire.collect()[-2:]] == [(DATA, b"one"), (DATA, b"two")]


def test_a_body_over_its_limit_is_reported_once(engine: str) -> None:
    """The limit is 2 bytes. `start` holds the bytes received so far, and later data on that stream causes no event."""
    wire = Wire(engine, body_limit=2)
    wire.feed(OPEN, data(1, b"1"), data(1, b"23"))
    assert [event.start for event in wire.events if isinstance(event, BodyTooLarge)] == [b"123"]
    assert len(wire.events) == 1
    wire.feed(data(1, b"on its way"), headers(3))
    assert [type(event) for event in wire.events[1:]] == [RequestReceived]


SIZED = headers(1, pseudo=(*PSEUDO, (b"content-length", b"6")), end=False)


@pytest.mark.parametrize(("opening", "body_limit"), [(OPEN, 1), (SIZED, 1), (SIZED, STREAMED)])
def test_a_response_before_the_end_of_the_body_is_not_followed_by_a_reset(
    engine: str, opening: bytes, body_limit: int
) -> None:
    """Some clients discard the response if a reset follows it."""
    wire = Wire(engine, body_limit=body_limit, auto_respond=False)
    wire.feed(opening, data(1, b"12"))
    wire.server.respond(1, HEAD, b"enough")
    assert not wire.server.is_awaited(1, 0.0)
    seen = len(wire.events)
    wire.server.respond(1, HEAD, b"more")
    wire.feed(data(1, b"34"))
    wire.feed(data(1, b"56", end=True))
    assert [sent.payload for sent in wire.frames if sent.kind == DATA] == [b"enough"]
    assert not wire.of_kind(RST_STREAM)
    assert (wire.events[seen:], wire.server.open_streams) == ([], 0)


def test_a_request_whose_body_never_ends_is_reset_some_time_after_its_response(engine: str) -> None:
    """The body exceeds the 1-byte limit, so `Wire` responds early. The client never sends END_STREAM."""
    wire = Wire(engine, body_limit=1)
    wire.feed(OPEN, data(1, b"12"))
    wire.tick(HTTP2_UNWANTED_BODY_SECONDS - 1)
    assert not wire.of_kind(RST_STREAM)
    wire.tick(HTTP2_UNWANTED_BODY_SECONDS)
    assert [sent.code for sent in wire.of_kind(RST_STREAM)] == [ErrorCode.NO_ERROR]
    assert wire.server.open_streams == 0


def test_a_streaming_request_is_reset_as_soon_as_its_response_is_complete(engine: str) -> None:
    wire = Wire(engine, body_limit=STREAMED, auto_respond=False)
    wire.feed(OPEN, data(1, b"12"))
    wire.server.respond(1, HEAD, b"enough", TRAILERS)
    wire.feed()
    assert [sent.code for sent in wire.of_kind(RST_STREAM)] == [ErrorCode.NO_ERROR]


def test_the_body_that_follows_a_response_does_not_exhaust_the_windows(engine: str) -> None:
    """The body is larger than the windows of its stream and its connection."""
    options = Http2Options(stream_window_bytes=70_000, connection_window_bytes=70_000)
    wire = Wire(engine, body_limit=1, options=options)
    wire.feed(OPEN, data(1, b"12"))
    for _ in range(40):
        wire.feed(data(1, bytes(10_000)))
    assert wire.ended is None
    assert not wire.of_kind(RST_STREAM)


def test_the_rest_of_an_oversized_body_is_dropped(engine: str) -> None:
    wire = Wire(engine, body_limit=2, auto_respond=False)
    wire.feed(OPEN, data(1, b"123"), data(1, b"4"), data(1, b"5", end=True))
    assert [type(event) for event in wire.events] == [BodyTooLarge]
    wire.server.respond(1, HEAD, b"", TRAILERS)
    assert wire.server.open_streams == 0


def test_a_response_to_head_has_no_body(engine: str) -> None:
    wire = Wire(engine, auto_respond=False)
    get_head = ((b":method", b"HEAD"), *PSEUDO[1:])
    wire.feed(headers(1, pseudo=get_head), headers(3, pseudo=get_head))
    wire.server.respond(1, HEAD, b"body", TRAILERS)
    wire.server.start_response(3, HEAD)
    wire.server.send_data(3, b"body")
    wire.server.end_stream(3, TRAILERS)
    sent = wire.collect()
    assert [(one.kind, bool(one.flags & END_STREAM)) for one in sent] == [
        (HEADERS, True),
        (HEADERS, False),
        (DATA, True),
    ]
    assert sent[-1].payload == b""
    assert wire.server.open_streams == 0


def test_sending_on_a_closed_or_unknown_stream_does_nothing(engine: str) -> None:
    wire = Wire(engine, auto_respond=False)
    wire.feed(headers(1), reset(1))
    assert wire.events[-1] == StreamReset(1, 8, by_peer=True)
    for stream_id in (1, 99):
        wire.server.respond(stream_id, HEAD, b"", TRAILERS)
        wire.server.start_response(stream_id, HEAD)
        wire.server.send_data(stream_id, b"x", end=True)
        wire.server.end_stream(stream_id)
        wire.server.end_stream(stream_id, TRAILERS)
        wire.server.reset_stream(stream_id, 8)
        wire.server.acknowledge(stream_id, 1)
        assert wire.server.unsent_bytes(stream_id) == 0
    assert wire.collect() == []


def test_a_local_reset_closes_only_its_stream(engine: str) -> None:
    """Stream 1 stays open. Its request is incomplete, so the client's later reset of it causes no event."""
    wire = Wire(engine, auto_respond=False)
    wire.feed(OPEN, headers(3))
    wire.server.reset_stream(3, ErrorCode.INTERNAL_ERROR)
    assert [(sent.stream_id, sent.code) for sent in wire.collect()] == [(3, ErrorCode.INTERNAL_ERROR)]
    assert wire.server.open_streams == 1
    assert wire.feed(reset(1)) == []  # it was never delivered


def test_a_short_queue_reports_when_it_is_empty(engine: str) -> None:
    wire = Wire(engine, auto_respond=False)
    wire.feed(settings((4, 0)), headers(1))  # setting 4 is INITIAL_WINDOW_SIZE
    wire.server.start_response(1, HEAD)
    wire.server.send_data(1, bytes(10))
    assert [wire.feed(window_update(1, 5)) for _ in range(3)] == [[], [StreamDrained(1)], []]


def test_a_response_waits_for_the_window_and_reports_when_it_has_drained(engine: str) -> None:
    """The window is 10 bytes. StreamDrained is reported once the unsent data falls below the low-water mark."""
    wire = Wire(engine, auto_respond=False)
    low = HTTP2_LOW_WATER_BYTES
    wire.feed(settings((4, 10)), headers(1))  # setting 4 is INITIAL_WINDOW_SIZE
    wire.server.start_response(1, HEAD)
    wire.server.send_data(1, bytes(low + 10))
    wire.server.end_stream(1, TRAILERS)
    assert wire.server.unsent_bytes(1) == low
    assert wire.feed(window_update(1, 1)) == [StreamDrained(1)]
    wire.feed(window_update(0, 1 << 20), window_update(1, 1 << 20))
    assert wire.server.open_streams == 0
    assert sum(len(sent.payload) for sent in wire.of_kind(DATA)) == low + 10
    assert decode_blocks(wire.frames)[-1] == list(TRAILERS.pairs)


def test_a_larger_initial_window_is_acknowledged_before_it_is_used(engine: str) -> None:
    """gRPC's C core raises its window during a large response, and resets the stream if DATA comes first."""
    wire = Wire(engine, auto_respond=False)
    wire.feed(settings((4, 10)), headers(1))  # setting 4 is INITIAL_WINDOW_SIZE
    wire.server.start_response(1, HEAD)
    wire.server.send_data(1, bytes(20))
    wire.collect()
    before = len(wire.frames)
    wire.feed(settings((4, 20)))
    assert [(sent.kind, sent.flags) for sent in wire.frames[before:]] == [(SETTINGS, ACK), (DATA, 0)]


def test_a_window_update_and_a_reset_in_one_read_do_not_break_other_streams(engine: str) -> None:
    """The second of two blocked streams is reset before the window update for both is processed."""
    wire = Wire(engine, auto_respond=False)
    wire.feed(settings((4, 0)), headers(1), headers(3))  # setting 4 is INITIAL_WINDOW_SIZE
    for stream_id in (1, 3):
        wire.server.respond(stream_id, HEAD, b"waits", TRAILERS)
    malformed = headers(7, pseudo=(*PSEUDO[:3], (b":path", b"none")), end=False)
    wire.feed(settings((4, 100)), reset(3), headers(5), malformed, reset(7))
    assert wire.ended is None
    assert {sent.stream_id for sent in wire.frames if sent.flags & END_STREAM and sent.kind == HEADERS} >= {1}
    assert [event.stream_id for event in wire.events_of(RequestReceived)] == [1, 3, 5]


def test_a_malformed_request_is_reset(engine: str) -> None:
    """A `:path` without a leading slash is malformed, and the application never sees the request."""
    wire = Wire(engine, body_limit=STREAMED, auto_respond=False)
    no_path = (frame(HEADERS, END_HEADERS, 3, block(*PSEUDO[:3], (b":path", b"none"))),)
    wire.feed(*no_path)
    assert [(sent.stream_id, sent.code) for sent in wire.of_kind(RST_STREAM)] == [(3, ErrorCode.PROTOCOL_ERROR)]
    assert wire.events == []


def test_eof_resets_streams_and_ends_the_connection(engine: str) -> None:
    """Feeding b"" is EOF. Only stream 1 is reported as reset, because the request on stream 3 was never delivered."""
    wire = Wire(engine, auto_respond=False)
    wire.feed(headers(1), headers(3, end=False))
    assert wire.feed(b"") == [StreamReset(1, ErrorCode.CANCEL, by_peer=True), ConnectionEnded("", 0)]
    assert wire.server.is_finished
    assert wire.feed(PING_FRAME) == []
    assert wire.tick(1.0) == []
    assert wire.feed(b"") == []
    wire.server.close()
    assert wire.collect() == []


def test_graceful_shutdown_accepts_requests_until_its_ping_is_acknowledged(engine: str) -> None:
    """The first GOAWAY allows all streams. After the ping's ack, a second one names the last accepted stream, 3."""
    wire = Wire(engine, auto_respond=False)
    wire.feed(headers(1))
    wire.server.close()
    wire.server.close()
    goaway, ping = wire.collect()
    assert goaway.payload == u32(2**31 - 1) + u32(0)
    assert not wire.server.is_finished
    wire.feed(headers(3), frame(PING, ACK, 0, b"other..."), frame(PING, ACK, 0, ping.payload))
    (last,) = wire.collect()
    assert last.payload == u32(3) + u32(0)
    wire.feed(headers(5), data(5, b"x"), headers(7))
    assert [event.stream_id for event in wire.events_of(RequestReceived)] == [1, 3]
    wire.server.respond(1, HEAD, b"", TRAILERS)
    assert not wire.server.is_finished
    wire.server.respond(3, HEAD, b"", TRAILERS)
    assert wire.server.is_finished


def test_graceful_shutdown_finishes_after_the_grace_period_without_a_ping_acknowledgement(engine: str) -> None:
    wire = Wire(engine)
    wire.server.close()
    wire.tick(limits.HTTP2_GOAWAY_GRACE_SECONDS)
    assert wire.server.is_finished
    wire.server.close()
    assert [sent.payload[:4] for sent in wire.of_kind(GOAWAY)] == [u32(2**31 - 1), u32(0)]


def test_closing_with_a_code_while_draining_sends_the_final_goaway(engine: str) -> None:
    """A GOAWAY payload is the last stream ID, the error code (11 is ENHANCE_YOUR_CALM) and debug data."""
    wire = Wire(engine)
    wire.server.close()
    wire.server.close(ErrorCode.ENHANCE_YOUR_CALM, b"why")
    wire.tick(limits.HTTP2_GOAWAY_GRACE_SECONDS)
    goaways = [sent for sent in wire.collect() if sent.kind == GOAWAY]
    assert [sent.payload for sent in goaways] == [u32(2**31 - 1) + u32(0), u32(0) + u32(11) + b"why"]


def test_a_goaway_from_an_idle_peer_is_reported_and_finishes_the_connection(engine: str) -> None:
    wire = Wire(engine)
    events = wire.feed(frame(GOAWAY, 0, 0, u32(0) + u32(2) + b"why"))
    assert events[0] == GoawayReceived(0, 2, b"why")
    assert wire.server.is_finished


def test_unacknowledged_settings_time_out(engine: str) -> None:
    wire = Wire(engine, handshake=False)
    wire.feed(PREFACE + settings())
    assert wire.tick(HTTP2_SETTINGS_TIMEOUT_SECONDS - 0.1) == []
    wire.tick(HTTP2_SETTINGS_TIMEOUT_SECONDS)
    assert wire.ended == ConnectionEnded("SETTINGS were not acknowledged", ErrorCode.SETTINGS_TIMEOUT)
    assert wire.of_kind(GOAWAY)[0].code == ErrorCode.SETTINGS_TIMEOUT


def test_an_unacknowledged_keepalive_ping_closes_the_connection(engine: str) -> None:
    """The ping at 60 s is acknowledged at 79 s. The one at 139 s is not, and times out 20 s later."""
    wire = Wire(engine, options=Http2Options(keepalive_interval_seconds=60, keepalive_timeout_seconds=20))
    assert wire.tick(59.0) == []
    assert wire.collect() == []
    wire.tick(60.0)
    (ping,) = wire.collect()
    assert (ping.kind, ping.flags) == (PING, 0)
    wire.tick(79.0)
    wire.feed(frame(PING, ACK, 0, ping.payload))
    wire.tick(80.0)
    assert wire.ended is None
    wire.tick(139.0)
    assert [sent.kind for sent in wire.collect()] == [PING]
    wire.tick(159.0)
    assert wire.ended is not None


def test_too_many_pings_close_the_connection(engine: str) -> None:
    """As in gRPC, the fourth ping in quick succession is fatal, and sending a response resets the count."""
    wire = Wire(engine, auto_respond=False)
    wire.feed(headers(1))
    wire.feed_separately([PING_FRAME] * 3)
    assert wire.ended is None
    wire.server.start_response(1, HEAD)
    wire.feed_separately([PING_FRAME] * 3)
    assert wire.ended is None
    wire.feed(PING_FRAME)
    assert wire.of_kind(GOAWAY)[0].payload[8:] == b"too_many_pings"
    assert wire.ended is not None
    assert wire.ended.error_code == wire.of_kind(GOAWAY)[0].code == ErrorCode.ENHANCE_YOUR_CALM


@pytest.mark.slow
def test_cancelling_established_streams_is_not_a_rapid_reset_attack(engine: str) -> None:
    """A reset counts toward the rapid-reset limit (CVE-2023-44487) only if it comes soon after the request."""
    wire = Wire(engine, body_limit=STREAMED, auto_respond=False)
    streams = range(1, 2 * (limits.HTTP2_RESET_BUDGET + 100), 2)
    wire.feed(*(headers(stream_id, end=False) for stream_id in streams))
    wire.now += limits.TYPICAL_RESPONSE_SECONDS
    wire.feed(*map(reset, streams[1:]))
    assert (wire.ended, wire.server.open_streams) == (None, 1)


@pytest.mark.slow
def test_a_rapid_reset_attack_closes_the_connection(engine: str) -> None:
    wire = Wire(engine, auto_respond=False)
    for number in range(limits.HTTP2_RESET_BUDGET + 1):
        assert wire.ended is None
        wire.feed(headers(1 + 2 * number), reset(1 + 2 * number))
    assert wire.ended is not None
    # Calls that expired during a pause look the same, and their client resumes its watches after this code.
    assert wire.ended.error_code == wire.of_kind(GOAWAY)[0].code == ErrorCode.INTERNAL_ERROR


@pytest.mark.parametrize("idle", [PING_FRAME, settings(), data(1), frame(0x77, 0, 0)])
def test_a_flood_of_frames_that_make_no_progress_closes_the_connection(engine: str, idle: bytes) -> None:
    """The client sends 11,000 pings, empty SETTINGS, empty DATA frames or frames of an unknown type."""
    options = Http2Options(keepalive_min_time_seconds=0)
    wire = Wire(engine, body_limit=STREAMED, auto_respond=False, options=options)
    wire.feed(OPEN)
    for _ in range(11):
        wire.feed(idle * 1000)
    assert wire.ended is not None
    assert wire.ended.error_code == ErrorCode.ENHANCE_YOUR_CALM


def test_a_header_block_that_is_expensive_to_decode_closes_the_connection(engine):
    block = hpack.Encoder().encode(PSEUDO) + b"\x00\x01x\x01y" * 5000
    wire = Wire(engine)
    wire.feed(frame(HEADERS, 0, 1, block[:16_000]), frame(CONTINUATION, END_HEADERS, 1, block[16_000:]))
    assert wire.ended.error_code == ErrorCode.ENHANCE_YOUR_CALM


# --- Client --------------------------------------------------------------------------------------------------------


class ScriptedServer:
    """A scripted server for one client connection."""

    def __init__(self, engine: str, options: Http2Options | None = None) -> None:
        self.client = ENGINES[engine].client(options or Http2Options())
        self.client.start(0.0)
        self.client.take_output()
        self.feed(settings(), frame(SETTINGS, ACK, 0))
        self.client.take_output()

    def feed(self, *frames: bytes) -> list[Any]:
        return list(self.client.receive(b"".join(frames), 0.0))


def response(stream_id: int, status: bytes = b"200", end: bool = False) -> bytes:
    return frame(HEADERS, END_HEADERS | (END_STREAM if end else 0), stream_id, block((b":status", status)))


def test_a_client_receives_a_unary_response_after_an_interim_one(engine: str) -> None:
    server = ScriptedServer(engine)
    assert server.client.open_stream(REQUEST, b"question", end=True) == 1
    events = server.feed(response(1, b"103"), response(1), data(1, b"answer"), trailers(1, (b"grpc-status", b"0")))
    assert events == [
        ResponseStarted(1, 200, ()),
        DataReceived(1, b"answer", 6),
        StreamEnded(1, ((b"grpc-status", b"0"),)),
    ]
    assert server.client.open_streams == 0


def test_a_client_stream_stays_open_until_both_sides_have_ended_it(engine: str) -> None:
    server = ScriptedServer(engine)
    server.client.open_stream(REQUEST)
    server.client.send_data(1, b"one")
    server.feed(response(1), data(1, b"x", end=True))
    assert server.client.open_streams == 1
    server.client.end_stream(1)
    assert server.client.open_streams == 0
    frames = parse_frames(server.client.take_output())
    assert [(sent.kind, bool(sent.flags & END_STREAM)) for sent in frames] == [
        (HEADERS, False),
        (DATA, False),
        (DATA, True),
    ]


def test_a_client_resets_a_stream_with_a_malformed_response(engine: str) -> None:
    server = ScriptedServer(engine)
    server.client.open_stream(REQUEST, end=True)
    events = server.feed(response(1, b"20"))
    assert events == [StreamReset(1, ErrorCode.PROTOCOL_ERROR, by_peer=False)]


def test_streams_above_the_goaway_id_are_refused(engine: str) -> None:
    """The client has opened streams 1 and 3, and the server's GOAWAY names 1 as the last one it will process."""
    server = ScriptedServer(engine)
    server.client.open_stream(REQUEST, end=True)
    server.client.open_stream(REQUEST, end=True)
    events = server.feed(frame(GOAWAY, 0, 0, u32(1) + u32(0)))
    assert events[:2] == [GoawayReceived(1, 0, b""), StreamReset(3, ErrorCode.REFUSED_STREAM, by_peer=True)]
    assert not server.client.can_open_stream()


@pytest.mark.parametrize("is_one_read", [True, False])
def test_a_call_finishes_after_a_graceful_goaway(engine: str, is_one_read: bool) -> None:
    server = ScriptedServer(engine)
    server.client.open_stream(REQUEST)
    frames = [frame(GOAWAY, 0, 0, u32(last) + u32(0)) for last in (2**31 - 1, 1)] + [response(1, end=True)]
    events = [event for data in ([b"".join(frames)] if is_one_read else frames) for event in server.feed(data)]
    assert [type(event) for event in events] == [GoawayReceived, GoawayReceived, ResponseStarted, StreamEnded]
    assert (server.client.can_open_stream(), server.client.is_finished) == (False, False)
    server.client.send_data(1, b"the rest", end=True)
    assert server.client.take_output().endswith(b"the rest")
    assert server.client.is_finished


def test_a_closed_client_sends_goaway_and_finishes_its_open_call(engine: str) -> None:
    server = ScriptedServer(engine)
    server.client.open_stream(REQUEST, end=True)
    server.client.take_output()
    server.client.close()
    assert [sent.payload for sent in parse_frames(server.client.take_output())] == [u32(0) + u32(0)]
    assert not server.client.can_open_stream()
    server.feed(response(1, end=True))
    assert server.client.is_finished


def test_a_cancelled_client_call_sends_a_reset_and_ignores_late_frames(engine: str) -> None:
    server = ScriptedServer(engine)
    server.client.open_stream(REQUEST, end=True)
    server.client.reset_stream(1, ErrorCode.CANCEL)
    assert [sent.code for sent in parse_frames(server.client.take_output()) if sent.kind == RST_STREAM] == [
        ErrorCode.CANCEL
    ]
    assert server.feed(response(1), data(1, b"x"), trailers(1, (b"a", b"b"))) == []


def test_a_client_sends_keepalive_pings_only_while_a_stream_is_open(engine: str) -> None:
    server = ScriptedServer(engine, Http2Options(keepalive_interval_seconds=10))
    server.client.tick(50.0)
    assert server.client.take_output() == b""
    server.client.open_stream(REQUEST)
    server.client.take_output()
    server.client.tick(60.0)
    assert [sent.kind for sent in parse_frames(server.client.take_output())] == [PING]
