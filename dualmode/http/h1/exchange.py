"""The state of the request that an HTTP/1.1 connection is reading or serving, and the framing of its response."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from dualmode.http.interface import STREAMED, Fields, RequestHead

if TYPE_CHECKING:
    import h11

#: Statuses whose responses have no body.
BODILESS: Final = frozenset({204, 304})


def may_be_chunked(exchange: Exchange, head: Fields) -> bool:
    """Return whether a response uses chunked encoding: it has no length, and the client supports HTTP/1.1."""
    return exchange.head.version == b"1.1" and head.get(b"content-length") is None


def with_length(head: Fields, size_bytes: int) -> Fields:
    """Return a response head with a content-length, adding one if it has none."""
    return head if head.get(b"content-length") is not None else head.plus((b"content-length", b"%d" % size_bytes))


class Exchange:
    """One request and its response. Only the connection modifies it."""

    __slots__ = (
        "body",
        "body_limit",
        "head",
        "is_announced",
        "is_bodiless",
        "is_chunked",
        "parser",
        "raw",
        "received_at",
        "received_bytes",
        "remaining_bytes",
        "request_done",
        "response_started",
        "stream_id",
        "unacknowledged",
    )

    def __init__(
        self, stream_id: int, parser: h11.Connection | None, head: RequestHead, remaining_bytes: int, now: float
    ) -> None:
        self.stream_id = stream_id
        #: None if the head was cached. `raw` then has the request's bytes, in case a parser is needed after all.
        self.parser = parser
        self.raw: tuple[bytes, bytes] = (b"", b"")
        self.head = head
        #: The body bytes still to be received, or CHUNKED.
        self.remaining_bytes = remaining_bytes
        self.body_limit = STREAMED
        self.body = bytearray()
        self.received_at = now
        self.received_bytes = 0
        self.unacknowledged = 0
        #: Whether the driver has received an event for the request.
        self.is_announced = False
        self.request_done = False
        self.response_started = False
        #: The framing of the response that has been started.
        self.is_bodiless = False
        self.is_chunked = False
