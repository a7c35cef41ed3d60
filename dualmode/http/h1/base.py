"""Decides: the state of an HTTP/1.1 connection, and its end.

`ConnectionBase` (state, end) <- `RequestReading`, `ResponseWriting` <- `Http1ServerConnection` (what its owner calls,
timers). Each is one page of one subject.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from dualmode import limits
from dualmode.http.h1.exchange import Exchange
from dualmode.http.h1.head_cache import KnownHeads
from dualmode.http.h1.messages import RefusedRequestError, refusal
from dualmode.http.interface import Classifier, ConnectionEnded, ErrorCode, Event, StreamReset
from dualmode.runtime.lazy_imports import lazily

if TYPE_CHECKING:
    import h11
else:
    h11 = lazily("h11")

#: HTTP/1.1 connections with nothing in flight. gRPC clients keep theirs open for ever, as with etcd.
HTTP1_IDLE_TIMEOUT_SECONDS: Final = 300.0


class ConnectionBase:
    """What reading requests and writing responses have in common."""

    def __init__(
        self,
        classify: Classifier,
        scheme: bytes = b"http",
        idle_timeout_seconds: float = HTTP1_IDLE_TIMEOUT_SECONDS,
        date: Callable[[], bytes] | None = None,
    ) -> None:
        """`date` gives the value of the field of that name; without it there is none."""
        self._date = date
        self._idle_timeout_seconds = idle_timeout_seconds
        self._classify = classify
        self._scheme = scheme
        self._input = bytearray()
        #: Up to here `_input` holds no end of a head.
        self._scanned = 0
        self._output: list[bytes] = []
        self._events: list[Event] = []
        self._exchange: Exchange | None = None
        self._next_id = 1
        self._known = KnownHeads()
        self._is_tunnel = False
        self._is_closing = False
        self._is_ended = False
        #: Since when the peer says no more, though it waits for an answer.
        self._half_closed_at: float | None = None
        self._now = 0.0
        #: Since when we wait for a request, or for the rest of its head.
        self._waiting_since = 0.0
        self._is_head_begun = False

    def _current(self, stream_id: int) -> Exchange | None:
        exchange = self._exchange
        return exchange if exchange is not None and exchange.stream_id == stream_id and not self._is_ended else None

    def _parser_of(self, exchange: Exchange) -> h11.Connection:
        """Made now for a request that came without: it goes through what was left out."""
        if exchange.parser is None:
            parser = exchange.parser = h11.Connection(h11.SERVER, max_incomplete_event_size=limits.HTTP1_HEADER_BYTES)
            for piece in exchange.raw:
                parser.receive_data(piece)
            while not isinstance(parser.next_event(), h11.EndOfMessage):
                pass
        return exchange.parser

    def _send(self, exchange: Exchange, event: h11.Event) -> None:
        output = self._parser_of(exchange).send(event)
        if output:
            self._output.append(output)

    def _refuse(self, error: RefusedRequestError) -> None:
        """A request that cannot be served: a short answer if there is still room for one, and the end."""
        exchange = self._exchange
        if error.status and (exchange is None or not exchange.response_started):
            self._output.append(refusal(error, b"" if self._date is None else self._date()))
        self._end(error.text, ErrorCode.PROTOCOL_ERROR)

    def _end(self, error: str, error_code: int) -> None:
        self._is_ended = True
        exchange, self._exchange = self._exchange, None
        if exchange is not None and exchange.is_told:
            lost_code = error_code or ErrorCode.CANCEL
            self._events.append(StreamReset(exchange.stream_id, lost_code, by_peer=not error))
        self._input.clear()
        self._events.append(ConnectionEnded(error, error_code))

    def _take_events(self) -> list[Event]:
        events = self._events
        self._events = []
        return events
