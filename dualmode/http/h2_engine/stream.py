"""The state of one stream in the h2 engine. Only its connection modifies it."""

from __future__ import annotations

from dualmode.http.interface import Pairs, RequestHead
from dualmode.http.native.flow import SendQueue


class Stream:
    """The state that the engine keeps in addition to h2's own stream."""

    __slots__ = (
        "body",
        "body_limit",
        "content_length",
        "head",
        "head_sent",
        "is_charged",
        "is_head_method",
        "opened_at",
        "peer_ended",
        "queue",
        "received",
        "responded_at",
        "stream_id",
        "trailers",
        "unacknowledged",
        "we_ended",
        "window_used",
    )

    def __init__(self, stream_id: int, head: RequestHead | None, body_limit: int) -> None:
        self.stream_id = stream_id
        self.head = head
        self.body_limit = body_limit
        self.body = bytearray()
        self.trailers: Pairs = ()
        #: Flow-controlled bytes that were passed to the driver and not yet acknowledged.
        self.unacknowledged = 0
        #: The number of body bytes received.
        self.received = 0
        #: How far the receive window is below its initial size.
        self.window_used = 0
        #: Server only: whether the stream may have charges in the `Intake`.
        self.is_charged = False
        self.queue: SendQueue | None = None
        self.head_sent = False
        #: Server only: when the request's head arrived.
        self.opened_at = 0.0
        self.is_head_method = False
        self.peer_ended = False
        self.we_ended = False
        #: The body length that the client declared; negative if it declared none.
        self.content_length = -1
        #: When the response ended, if the request had not ended by then.
        self.responded_at = 0.0

    @property
    def is_announced(self) -> bool:
        """Whether the driver has received an event for the stream."""
        return self.body_limit < 0 or self.peer_ended
