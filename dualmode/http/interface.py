"""The interface between an HTTP connection and its driver, which all engines (native, h2, HTTP/1.1) implement.

A connection is sans-I/O. `receive(data, now)` takes bytes from the socket and returns events. The sending methods
append to an output that `take_output()` returns. Nothing here uses sockets, tasks or clocks.

When a request's headers are complete, the driver's `Classifier` chooses how its body is delivered:

    buffered  The connection collects the body up to a limit, handles flow control, and reports one
              `RequestReceived`. This is the hot path: a unary call is a single event.
    streamed  `RequestStarted`, then `DataReceived` events that the driver acknowledges, then `StreamEnded`.

A proxy needs both: one event for a message that has arrived completely, and streaming for one that has not.
`WHOLE_OR_STREAMED` provides that for requests, and `Http2Options.gathers_responses` for responses.

HTTP/1.1 has no streams, so its engine numbers the requests of a connection 1, 3, 5 and so on.

This module re-exports the types from `heads.py`, `events.py` and `error_codes.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from dualmode.http.error_codes import ErrorCode
from dualmode.http.events import (
    BODY_START_BYTES,
    BodyTooLarge,
    ConnectionEnded,
    DataReceived,
    Event,
    GoawayReceived,
    RequestReceived,
    RequestStarted,
    ResponseReceived,
    ResponseStarted,
    StreamDrained,
    StreamEnded,
    StreamReset,
)
from dualmode.http.heads import Fields, Pairs, RequestHead
from dualmode.http.intake import Intake
from dualmode.runtime.memory_budget import Account

__all__ = [
    "BODY_START_BYTES",
    "DROPPED",
    "STREAMED",
    "WHOLE_OR_STREAMED",
    "BodyTooLarge",
    "Classifier",
    "ConnectionEnded",
    "DataReceived",
    "ErrorCode",
    "Event",
    "Fields",
    "GoawayReceived",
    "HttpClientConnection",
    "HttpConnection",
    "HttpServerConnection",
    "Pairs",
    "RequestHead",
    "RequestReceived",
    "RequestStarted",
    "ResponseReceived",
    "ResponseStarted",
    "StreamDrained",
    "StreamEnded",
    "StreamReset",
    "streamed_at_most",
]

#: Returns the largest body to buffer for a request, in bytes, or STREAMED or WHOLE_OR_STREAMED. It may set
#: `head.route`. Engines reuse the result for heads that are equal, or that differ only in `grpc-timeout`.
Classifier = Callable[[RequestHead], int]
STREAMED: Final = -1
#: Used inside engines for a body that has exceeded its limit.
DROPPED: Final = -2
#: Engines without support for it treat it as STREAMED.
WHOLE_OR_STREAMED: Final = -3


def streamed_at_most(limit: int) -> int:
    """Return a body limit with WHOLE_OR_STREAMED replaced by STREAMED, for engines that do not support it."""
    return STREAMED if limit == WHOLE_OR_STREAMED else limit


class HttpConnection(Protocol):
    """The methods that all engines share. One owner drives a connection, and no method blocks or awaits.

    Calls for a stream that is reset, finished or unknown are ignored, because a peer can cancel a request at any time.
    """

    def start(self, now: float) -> None:
        """Queue the opening bytes: the preface and SETTINGS in HTTP/2. `now` is in seconds on a monotonic clock."""

    def receive(self, data: bytes, now: float) -> list[Event]:
        """Process bytes from the peer and return the events. b"" means that the peer has half-closed."""

    def tick(self, now: float) -> list[Event]:
        """Check the timers and return the events. The driver calls this every second or two."""

    def take_output(self) -> bytes:
        """Remove and return the bytes that are ready to be sent, which may be none."""

    def close(self, error_code: int = 0, debug: bytes = b"") -> None:
        """Close gracefully with GOAWAY or `connection: close`. Open streams may finish, and new ones are refused."""

    @property
    def open_streams(self) -> int:
        """The number of unfinished streams."""

    @property
    def is_finished(self) -> bool:
        """Whether nothing is in flight and the socket should be closed once the output has been sent."""

    def unsent_bytes(self, stream_id: int) -> int:
        """Return the number of bytes that are queued on a stream."""

    def acknowledge(self, stream_id: int, flow_bytes: int) -> None:
        """Report that the driver has consumed `flow_bytes` of a streamed body, so that the peer may send more."""

    def send_data(self, stream_id: int, data: bytes, end: bool = False) -> None:
        """Send body bytes. The driver must limit the queue, using `unsent_bytes` and `StreamDrained`."""

    def end_stream(self, stream_id: int, trailers: Fields | None = None) -> None:
        """End the local half of a stream after its queued data."""

    def reset_stream(self, stream_id: int, error_code: int) -> None:
        """Reset a stream immediately and discard its queued data."""


class HttpServerConnection(HttpConnection, Protocol):
    """The server's side of an HTTP connection."""

    def respond(self, stream_id: int, head: Fields, body: bytes, trailers: Fields | None = None) -> None:
        """Send a complete response: the head with `:status`, the body, and optional trailers."""

    def start_response(self, stream_id: int, head: Fields) -> None:
        """Send the head of a response whose body follows through `send_data` and `end_stream`."""

    def is_awaited(self, stream_id: int, now: float) -> bool:
        """Return whether the client still appears to be waiting for the response on a stream."""

    # --- With a memory budget ------------------------------------------------------------------------------------

    def use_budget(self, account: Account, waits_indefinitely: Callable[[bytes], bool] | None = None) -> Intake:
        """Charge requests and queued output to `account`. Call this before `start`, and `release_memory` at the end.

        Large data then stays in its queue, uncopied, until `write_queued` moves it to the output.
        """

    def release_memory(self) -> None:
        """Refund all charges, because the socket has closed."""

    @property
    def is_narrowed(self) -> bool:
        """Whether the client has acknowledged that it may send only small messages and admitted bodies."""

    @property
    def can_write(self) -> bool:
        """Whether `write_queued` has anything to do."""

    def write_queued(self, size_bytes: int) -> list[Event]:
        """Move up to `size_bytes` of queued data to the output, and return the events."""

    def send_window(self, stream_id: int) -> int:
        """Return how many bytes flow control permits on a stream now."""

    @property
    def new_stream_window(self) -> int:
        """How many bytes flow control would permit on a new stream now."""

    def queued_streams(self) -> list[int]:
        """Return the streams that have queued data."""


class HttpClientConnection(HttpConnection, Protocol):
    """The client's side of an HTTP/2 connection."""

    def can_open_stream(self) -> bool:
        """Return False while the peer's limit on concurrent streams is reached, and after GOAWAY."""

    def open_stream(self, head: Fields, body: bytes = b"", end: bool = False) -> int:
        """Send a request head, with pseudo-headers first, and optionally its body. Return the stream ID."""

    def grant(self, stream_id: int, size_bytes: int) -> None:
        """Enlarge a stream's window by exactly `size_bytes`. A stream uses either this or `acknowledge`."""

    def set_narrow(self, is_narrow: bool) -> None:
        """Shrink or restore the initial window. While it is small, a response continues only if it is acknowledged."""
