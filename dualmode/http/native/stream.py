"""The state of one HTTP/2 stream. Only its connection modifies it."""

from __future__ import annotations

from typing import Any

from dualmode.http.interface import RequestHead
from dualmode.http.native.flow import SendQueue


class Stream:
    """An open or half-closed stream."""

    __slots__ = (
        "body",
        "body_limit",
        "content_length",
        "fresh",
        "fresh_in",
        "head",
        "head_sent",
        "is_charged",
        "is_head_method",
        "opened_at",
        "queue",
        "received",
        "response_head",
        "send_window",
        "state",
        "stream_id",
        "unacknowledged",
        "window_left",
    )

    def __init__(
        self,
        stream_id: int,
        state: int,
        head: RequestHead | None,
        body_limit: int,
        content_length: int,
        send_window: int,
        window_left: int,
    ) -> None:
        self.stream_id = stream_id
        self.state = state
        #: The request head on a server, and None on a client.
        self.head = head
        #: The largest body to buffer, or STREAMED, or DROPPED once the limit has been exceeded.
        self.body_limit = body_limit
        #: The length that the peer declared, or UNKNOWN_LENGTH.
        self.content_length = content_length
        #: The send window. It can be negative after the peer lowers its initial window (section 6.9.2).
        self.send_window = send_window
        #: The receive window.
        self.window_left = window_left
        #: The number of body bytes received.
        self.received = 0
        #: Flow-controlled bytes that were passed to the driver and not yet acknowledged.
        self.unacknowledged = 0
        #: The parts of the buffered request body, or None.
        self.body: list[bytes] | None = None
        #: The stream's first event, which can still be extended while `fresh_in` equals the number of the current read.
        self.fresh: Any = None
        self.fresh_in = 0
        #: Data that waits for a window.
        self.queue: SendQueue | None = None
        self.head_sent = False
        #: Server only: when the request's head arrived.
        self.opened_at = 0.0
        #: Whether the request is HEAD, whose response has no body.
        self.is_head_method = False
        #: Server only: whether the stream may have charges in the `Intake`.
        self.is_charged = False
        #: Client only: whether the final response head has arrived.
        self.response_head = False

    @property
    def queued_bytes(self) -> int:
        """The number of body bytes that wait for a window."""
        return 0 if self.queue is None else self.queue.size_bytes
