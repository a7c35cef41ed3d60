"""grpc-go's bandwidth pings are acknowledged only when the result can matter to the client."""

from dualmode.http.native.connection import BANDWIDTH_PING_BYTES
from tests.http.wire import PING, PING_FRAME, Wire, frame, headers, window_update

PAYLOAD = bytes((2, 4, 16, 16, 9, 14, 7, 7))
BANDWIDTH_PING = frame(PING, 0, 0, PAYLOAD)


def acknowledged(wire: Wire) -> list[bytes]:
    return [one.payload for one in wire.collect() if one.kind == PING]


def test_after_small_responses_the_ping_waits_for_the_next_tick():
    """grpc-go pings to estimate bandwidth. After little data, the server delays the ack until its timer (`tick`)."""
    wire = Wire()
    wire.feed_separately([headers(1), BANDWIDTH_PING, headers(3), headers(5)])
    assert acknowledged(wire) == []
    wire.tick(1)
    assert acknowledged(wire) == [PAYLOAD]
    wire.tick(2)
    assert acknowledged(wire) == []


def test_after_a_large_response_the_ping_is_acknowledged_immediately():
    """grpc-go pings to estimate bandwidth. The ack is prompt only if much data was sent since the previous ping."""
    wire = Wire()
    wire.response_body = bytes(BANDWIDTH_PING_BYTES)
    wire.feed_separately([headers(1), BANDWIDTH_PING])
    assert acknowledged(wire) == [PAYLOAD]
    wire.response_body = b"small"
    wire.feed_separately([headers(3), BANDWIDTH_PING])
    assert acknowledged(wire) == []


def test_a_waiting_ping_is_acknowledged_once_the_window_limits_a_response():
    """The ack of grpc-go's bandwidth ping is normally delayed, but not when the client needs it to grow its window."""
    wire = Wire()
    wire.response_body = bytes(1 << 20)
    wire.feed_separately([BANDWIDTH_PING, headers(1), window_update(0, 16_384)])
    assert acknowledged(wire) == [PAYLOAD]


def test_every_ping_is_acknowledged_in_order():
    """Delayed acks of grpc-go's bandwidth pings are sent before the ack of an ordinary ping (8 zero bytes)."""
    wire = Wire()
    wire.feed_separately([BANDWIDTH_PING, BANDWIDTH_PING, PING_FRAME])
    assert acknowledged(wire) == [PAYLOAD, PAYLOAD, bytes(8)]
