"""The options of an HTTP/2 connection, for all engines."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from dualmode import limits

#: An oversized header list fails its call. One that exceeds the limit by this factor (1 MiB, as in Go) closes the
#: connection.
HTTP2_DROPPED_HEADER_LISTS: Final = 16
#: The maximum number of consecutive frames that make no progress (PING, SETTINGS, PRIORITY, empty DATA, WINDOW_UPDATE
#: on closed streams). It defends against the HTTP/2 floods published in 2019.
HTTP2_IDLE_FRAMES_BUDGET: Final = 10_000
#: A stream's producer is resumed when the data that flow control holds back falls below this size.
HTTP2_LOW_WATER_BYTES: Final = 64 * 1024
#: The maximum size of the debug text in a GOAWAY frame.
HTTP2_DEBUG_BYTES: Final = 256

#: The smallest permitted maximum frame size (RFC 9113 section 4.2). Larger frames gain nothing on a LAN.
HTTP2_FRAME_BYTES: Final = 16 * 1024
#: The receive window of a stream.
HTTP2_STREAM_WINDOW_BYTES: Final = 4 * 1024 * 1024
#: The initial window while a connection is narrowed for lack of memory. It holds a length prefix, or a small message.
HTTP2_NARROW_WINDOW_BYTES: Final = 512
#: The receive window of a connection, which bounds the data in transit.
HTTP2_CONNECTION_WINDOW_BYTES: Final = 16 * 1024 * 1024
#: The maximum uncompressed size of a header list (RFC 9113 section 6.5.2). Go's server allows 1 MiB.
HTTP2_HEADER_LIST_BYTES: Final = 64 * 1024
#: The time that a peer has to acknowledge SETTINGS (RFC 9113 section 6.5.3).
HTTP2_SETTINGS_TIMEOUT_SECONDS: Final = 10.0
#: How long a client may keep sending a body after it has been responded to. Some clients discard a response if the
#: stream is reset right after it.
HTTP2_UNWANTED_BODY_SECONDS: Final = 5.0
GRPC_KEEPALIVE_MIN_TIME_SECONDS: Final = 5.0
GRPC_KEEPALIVE_INTERVAL_SECONDS: Final = 7200.0
GRPC_KEEPALIVE_TIMEOUT_SECONDS: Final = 20.0


class Http2Options(NamedTuple):
    """The limits and keepalive settings of one side of an HTTP/2 connection."""

    #: The streams that the peer may have open concurrently (SETTINGS_MAX_CONCURRENT_STREAMS).
    concurrent_streams: int = limits.HTTP2_CONCURRENT_STREAMS
    #: The receive window of each stream.
    stream_window_bytes: int = HTTP2_STREAM_WINDOW_BYTES
    #: The receive window of the connection. It is never less than the protocol's initial 65,535 bytes.
    connection_window_bytes: int = HTTP2_CONNECTION_WINDOW_BYTES
    #: The largest frame payload that is accepted (SETTINGS_MAX_FRAME_SIZE).
    frame_bytes: int = HTTP2_FRAME_BYTES
    #: The largest uncompressed header list that is accepted (SETTINGS_MAX_HEADER_LIST_SIZE).
    header_list_bytes: int = HTTP2_HEADER_LIST_BYTES
    #: Server only: returns the `date` header for non-gRPC responses. With None, they have no such header.
    date: Callable[[], bytes] | None = None
    #: The time that the peer has to acknowledge SETTINGS.
    settings_timeout_seconds: float = HTTP2_SETTINGS_TIMEOUT_SECONDS
    #: Server only: a client that pings more often is disconnected with "too_many_pings". 0 allows any rate.
    keepalive_min_time_seconds: float = GRPC_KEEPALIVE_MIN_TIME_SECONDS
    #: The silence after which the peer is pinged. 0 disables pings.
    keepalive_interval_seconds: float = GRPC_KEEPALIVE_INTERVAL_SECONDS
    #: The time that the peer has to send anything after a ping.
    keepalive_timeout_seconds: float = GRPC_KEEPALIVE_TIMEOUT_SECONDS
    #: Whether pings are permitted (server) or sent (client) while no stream is open.
    keepalive_without_streams: bool = False
    #: Client only: report the part of a response in one read as one `ResponseReceived`. Engines may ignore this.
    gathers_responses: bool = False
