"""The state of one stream in the h2 engine. Only its connection modifies it."""

from __future__ import annotations

from dualmode.http.interface import Pairs, RequestHead
from dualmode.http.native.flow import SendQueue


class Stream:
    """The state that the engine keeps in addition to h2's own stream."""

    __slots__ = (
        "body",
        "body_limit",
        "has_length",
        "head",
        "head_sent",
        "is_head_method",
        "is_whole",
        "opened_at",
        "peer_ended",
        "queue",
        "responded_at",
        "stream_id",
        "trailers",
        "unacknowledged",
        "we_ended",
    )

    def __init__(self, stream_id: int, head: RequestHead | None, body_limit: int) -> None:
        self.stream_id = stream_id
        self.head = head
        self.body_limit = body_limit
        self.body = bytearray()
        self.trailers: Pairs = ()
        #: Flow-controlled bytes that were passed to the driver and not yet acknowledged.
        self.unacknowledged = 0
        self.queue: SendQueue | None = None
        self.head_sent = False
        #: Server only: when the request's head arrived.
        self.opened_at = 0.0
        self.is_head_method = False
        #: Whether the response was given complete, through `respond`.
        self.is_whole = False
        self.peer_ended = False
        self.we_ended = False
        #: Whether the client declared a non-zero body length.
        self.has_length = False
        #: When the response ended, if the request had not ended by then.
        self.responded_at = 0.0

    @property
    def is_announced(self) -> bool:
        """Whether the driver has received an event for the stream."""
        return self.body_limit < 0 or self.peer_ended
