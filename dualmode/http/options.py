"""Decides: the settings of one HTTP/2 connection, the same for every engine."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from dualmode import limits

#: The smallest maximum frame size (RFC 9113 section 4.2); more per frame buys nothing on loopback and LAN.
HTTP2_FRAME_BYTES: Final = 16 * 1024
#: What we let a peer send per stream before we credit it again: a whole request fits.
HTTP2_STREAM_WINDOW_BYTES: Final = 4 * 1024 * 1024
#: The same for a connection: bounds what one client can make us hold.
HTTP2_CONNECTION_WINDOW_BYTES: Final = 16 * 1024 * 1024
#: Uncompressed size of one header list (RFC 9113 section 6.5.2), the number Go's server uses being 1 MiB.
HTTP2_HEADER_LIST_BYTES: Final = 64 * 1024
#: A peer that does not acknowledge our SETTINGS in this time is not speaking HTTP/2 (RFC 9113 section 6.5.3).
HTTP2_SETTINGS_TIMEOUT_SECONDS: Final = 10.0
#: Bytes of whole answers that wait on one connection because its client gives no window. Above it further answers that
#: would wait are refused: a client that asks for much and takes nothing must not fill our memory.
HTTP2_QUEUED_BYTES: Final = 64 * 1024 * 1024
#: What waits on one connection for windows, of answers that are streamed: a thousand watch streams that are not read,
#: at WATCH_STREAM_UNSENT_BYTES each. A client that lets more gather is sent away; it finds its revisions again.
HTTP2_STREAMED_BYTES: Final = 256 * 1024 * 1024
#: Request bodies being gathered on one connection, all streams together. Above it the stream that asks for more is
#: refused: flow control alone cannot bound this without letting half-sent bodies block each other for ever.
HTTP2_GATHERED_BYTES: Final = 64 * 1024 * 1024
#: Who is answered before its body has come as a whole may send the rest for so long: some clients drop an answer when
#: the stream is reset behind it.
HTTP2_UNWANTED_BODY_SECONDS: Final = 5.0
GRPC_KEEPALIVE_MIN_TIME_SECONDS: Final = 5.0
GRPC_KEEPALIVE_INTERVAL_SECONDS: Final = 7200.0
GRPC_KEEPALIVE_TIMEOUT_SECONDS: Final = 20.0


class Http2Options(NamedTuple):
    """What one side of an HTTP/2 connection allows and how it keeps the connection alive."""

    #: Streams the peer may have open at once (SETTINGS_MAX_CONCURRENT_STREAMS).
    concurrent_streams: int = limits.HTTP2_CONCURRENT_STREAMS
    #: What the peer may send on one stream before it is credited (SETTINGS_INITIAL_WINDOW_SIZE).
    stream_window_bytes: int = HTTP2_STREAM_WINDOW_BYTES
    #: The same for the connection; never below 65,535, where the protocol starts.
    connection_window_bytes: int = HTTP2_CONNECTION_WINDOW_BYTES
    #: The greatest payload of a frame we accept (SETTINGS_MAX_FRAME_SIZE).
    frame_bytes: int = HTTP2_FRAME_BYTES
    #: Unpacked size of one header list (SETTINGS_MAX_HEADER_LIST_SIZE).
    header_list_bytes: int = HTTP2_HEADER_LIST_BYTES
    #: Server role, all streams together: request bodies that are being gathered, whole answers and streamed ones that
    #: wait for the peer's windows.
    gathered_bytes: int = HTTP2_GATHERED_BYTES
    queued_bytes: int = HTTP2_QUEUED_BYTES
    streamed_bytes: int = HTTP2_STREAMED_BYTES
    #: Server role: gives the value of `date` for answers that are not gRPC's. None: they have none.
    date: Callable[[], bytes] | None = None
    #: How long the peer may take to acknowledge our SETTINGS.
    settings_timeout_seconds: float = HTTP2_SETTINGS_TIMEOUT_SECONDS
    #: Server role: a client that pings more often is sent away ("too_many_pings"). 0 allows any rate.
    keepalive_min_time_seconds: float = GRPC_KEEPALIVE_MIN_TIME_SECONDS
    #: We ping after hearing nothing for this long. 0 never pings.
    keepalive_interval_seconds: float = GRPC_KEEPALIVE_INTERVAL_SECONDS
    #: How long the peer may take to say anything after our ping.
    keepalive_timeout_seconds: float = GRPC_KEEPALIVE_TIMEOUT_SECONDS
    #: Server role: the client may ping at that rate with no stream open. Client role: we ping with no stream open.
    keepalive_without_streams: bool = False
    #: Client role: what one read brings of a response is one event (`ResponseReceived`). Engines may not know it.
    gathers_responses: bool = False
