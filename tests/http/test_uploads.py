"""Large request bodies take turns: clients that keep sending are only slowed, and stalled ones are cut off."""

import random

import hpack
import pytest

from dualmode.http.engines import ENGINES
from dualmode.http.interface import STREAMED, DataReceived, ErrorCode, RequestReceived, StreamEnded
from dualmode.http.native.uploads import HTTP2_UPLOAD_STALL_SECONDS
from dualmode.http.options import HTTP2_REQUEST_WINDOW_BYTES, HTTP2_UNREAD_SECONDS, Http2Options
from tests.http.wire import (
    CONTINUATION,
    END_HEADERS,
    HEAD,
    HEADERS,
    PSEUDO,
    RST_STREAM,
    TRAILERS,
    WINDOW_UPDATE,
    Wire,
    data,
    frame,
    headers,
    reset,
    settings,
    window_update,
)

BODY_BYTES = 200_000
#: Room for two bodies. The connection's window is smaller than what the waiting streams have sent.
OPTIONS = Http2Options(gathered_bytes=2 * BODY_BYTES, stream_window_bytes=BODY_BYTES, connection_window_bytes=65_535)

pytestmark = pytest.mark.parametrize("engine", sorted(ENGINES))


def credited(wire):
    """Return the streams that have received credit since the last call."""
    return {sent.stream_id for sent in wire.collect() if sent.kind == WINDOW_UPDATE and sent.stream_id}


def with_uploads(engine, *stream_ids):
    wire = Wire(engine, BODY_BYTES, OPTIONS, auto_respond=False)
    for stream_id in stream_ids:
        wire.feed_separately([headers(stream_id, end=False), *[data(stream_id, bytes(16_000))] * 3])
    return wire


@pytest.mark.parametrize("body_limit", [BODY_BYTES, STREAMED])
@pytest.mark.parametrize("seed", range(2))
def test_interleaved_requests_all_arrive_within_bounded_memory(engine, body_limit, seed):
    chance, stream_ids = random.Random(seed), range(1, 25, 2)
    wire = Wire(engine, body_limit, OPTIONS, auto_respond=False)
    wire.feed(*(headers(stream_id, end=False) for stream_id in stream_ids))
    windows = {0: 65_535} | dict.fromkeys(stream_ids, HTTP2_REQUEST_WINDOW_BYTES)
    sent_bytes, complete, responded = dict.fromkeys(stream_ids, 0), [], 0
    while sent_bytes:
        ready = [stream_id for stream_id, size in sent_bytes.items() if size < BODY_BYTES and windows[stream_id]]
        if complete and (not ready or chance.random() < 0.1):
            wire.server.respond(complete[0], HEAD, b"ok", TRAILERS)
            del sent_bytes[complete.pop(0)]
            responded += 1
        else:
            assert ready, "deadlock"
            assert windows[0], "deadlock"
            stream_id = chance.choice(ready)
            size = min(16_384, windows[0], windows[stream_id], BODY_BYTES - sent_bytes[stream_id])
            windows[0] -= size
            windows[stream_id] -= size
            sent_bytes[stream_id] += size
            events = wire.feed(data(stream_id, bytes(size), end=sent_bytes[stream_id] == BODY_BYTES))
            assert all(isinstance(event, RequestReceived | DataReceived | StreamEnded) for event in events)
            complete += [event.stream_id for event in events if not isinstance(event, DataReceived)]
        for sent in wire.collect():
            assert sent.kind != RST_STREAM
            if sent.kind == WINDOW_UPDATE:
                windows[sent.stream_id] += int.from_bytes(sent.payload, "big")
        assert sum(size > HTTP2_REQUEST_WINDOW_BYTES for size in sent_bytes.values()) <= 2
    assert responded == len(stream_ids)


@pytest.mark.parametrize("end", ["cancelled", "response begins", "response"])
def test_a_turn_passes_to_the_oldest_waiting_stream(engine, end):
    wire = with_uploads(engine, 1, 3, 5, 7)
    assert credited(wire) == {1, 3}
    if end == "cancelled":
        wire.feed(reset(1))
    elif end == "response begins":
        wire.server.start_response(1, HEAD)
    else:
        wire.server.respond(1, HEAD, b"no", TRAILERS)
    assert credited(wire) == {5}


@pytest.mark.parametrize(
    ("stream_ids", "active", "expected"),
    [((1, 3), None, set()), ((1, 3, 5), 3, {1}), ((1, 3, 5), None, {1, 3, 5})],
    ids=["no stream waits", "one stream stalls", "the client stalls"],
)
def test_a_stalled_upload_is_reset_if_it_keeps_others_waiting(engine, stream_ids, active, expected):
    wire = with_uploads(engine, *stream_ids)
    wire.tick(HTTP2_UPLOAD_STALL_SECONDS - 1)
    assert not wire.of_kind(RST_STREAM)
    if active:
        wire.feed(data(active, b"x"))
    wire.tick(HTTP2_UPLOAD_STALL_SECONDS)
    assert {sent.stream_id for sent in wire.of_kind(RST_STREAM)} == expected


def test_streams_that_outlive_their_turns_keep_only_a_few_large_windows(engine):
    def credit_of(stream_id):
        wire.feed(headers(stream_id, end=False), data(stream_id, bytes(16_384)), data(stream_id, bytes(16_384)))
        wire.feed(data(stream_id, b"x"))
        wire.server.start_response(stream_id, HEAD)
        updates = [sent for sent in wire.collect() if (sent.kind, sent.stream_id) == (WINDOW_UPDATE, stream_id)]
        return sum(int.from_bytes(sent.payload, "big") for sent in updates)

    wire = Wire(engine, STREAMED, auto_respond=False)
    granted = [credit_of(stream_id) for stream_id in range(1, 41, 2)]
    assert min(granted[:16]) > HTTP2_REQUEST_WINDOW_BYTES
    assert granted[16:] == [32_769] * 4
    wire.feed(reset(1))
    assert credit_of(41) > HTTP2_REQUEST_WINDOW_BYTES


def test_a_slow_upload_gets_regular_signs_of_life(engine):
    wire = Wire(engine)
    wire.feed(headers(1, end=False), *[data(1, bytes(16_000))] * 3)
    for second in range(1, 4):
        wire.collect()
        wire.now = second
        wire.feed(data(1, bytes(100)))
        assert wire.of_kind(WINDOW_UPDATE)


@pytest.mark.parametrize("is_reading", [True, False])
def test_much_queued_output_closes_the_connection_only_if_the_client_stops_reading(engine, is_reading):
    wire = Wire(engine, auto_respond=False, options=Http2Options(streamed_bytes=100_000))
    wire.feed(settings((4, 0)), headers(1))  # setting 4 is INITIAL_WINDOW_SIZE
    wire.server.start_response(1, HEAD)
    wire.server.send_data(1, bytes(50_000))
    for second in range(1, int(HTTP2_UNREAD_SECONDS) + 3):
        if is_reading:
            wire.feed(window_update(1, 10))
        wire.tick(second)
    assert (wire.ended is None) == is_reading


def test_a_header_block_that_is_expensive_to_decode_closes_the_connection(engine):
    block = hpack.Encoder().encode(PSEUDO) + b"\x00\x01x\x01y" * 5000
    wire = Wire(engine)
    wire.feed(frame(HEADERS, 0, 1, block[:16_000]), frame(CONTINUATION, END_HEADERS, 1, block[16_000:]))
    assert wire.ended.error_code == ErrorCode.ENHANCE_YOUR_CALM


@pytest.mark.parametrize("waits_indefinitely", [True, False])
def test_a_complete_request_keeps_its_turn_unless_it_may_wait_indefinitely(engine, waits_indefinitely):
    """Candidates that wait in an election must not block the leader's next large request."""
    options = OPTIONS._replace(gathered_bytes=BODY_BYTES, waits_indefinitely=lambda path: waits_indefinitely)
    wire = Wire(engine, BODY_BYTES, options, auto_respond=False)
    for stream_id in (1, 3):
        wire.feed_separately([headers(stream_id, end=False), *[data(stream_id, bytes(16_000))] * 3])
    assert credited(wire) == {1}
    wire.feed(data(1, b"x", end=True))
    assert credited(wire) == ({3} if waits_indefinitely else set())
    wire.server.respond(1, HEAD, b"ok", TRAILERS)
    assert credited(wire) == (set() if waits_indefinitely else {3})
