"""Decides: how the requests of an HTTP/1.1 connection are read, one at a time, from bytes in any cut."""

from __future__ import annotations

from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from dualmode import limits
from dualmode.http.h1.base import ConnectionBase
from dualmode.http.h1.exchange import Exchange
from dualmode.http.h1.head_cache import KnownHead
from dualmode.http.h1.messages import (
    CHUNKED,
    HEAD_END,
    RefusedRequestError,
    check_head,
    check_partial_head,
    request_head,
)
from dualmode.http.interface import (
    BODY_START_BYTES,
    DROPPED,
    STREAMED,
    BodyTooLarge,
    DataReceived,
    ErrorCode,
    Pairs,
    RequestReceived,
    RequestStarted,
    StreamEnded,
    streamed_at_most,
)
from dualmode.runtime.lazy_imports import lazily

if TYPE_CHECKING:
    import h11
else:
    h11 = lazily("h11")

#: Lines that may come before a request line (RFC 9112 section 2.2).
_LEADING_LINE_END: Final = b"\r\n"
#: Behind it h11's texts have the line at fault as Python would write it, which the client knows.
_QUOTED_BYTES: Final = ": bytearray("


class RequestReading(ConnectionBase):
    """From `_input` to events."""

    def _advance(self) -> None:
        """Reads as far as the input and the order of the exchanges allow."""
        try:
            while not self._is_ended and self._step():
                pass
        except RefusedRequestError as error:
            self._refuse(error)
        except h11.RemoteProtocolError as error:
            fault = str(error).partition(_QUOTED_BYTES)[0]
            self._refuse(RefusedRequestError(error.error_status_hint, fault))

    def _step(self) -> bool:
        """One head or one stretch of body; False when more input or an answer is needed."""
        exchange = self._exchange
        if exchange is None:
            if self._is_closing:
                return False
            has_read = self._read_head()
            if not has_read and self._half_closed_at is not None:
                self._end("", ErrorCode.NO_ERROR)
            elif self._half_closed_at is not None and not self._input:
                self._is_closing = True
            return has_read
        if self._is_tunnel:
            self._read_tunnel(exchange)
            return False
        if not exchange.request_done:
            self._read_body(exchange)
            return exchange.request_done
        if len(self._input) > limits.HTTP1_PIPELINED_BYTES:
            self._end("too much was sent ahead of an answer", ErrorCode.ENHANCE_YOUR_CALM)
        return False

    def _read_head(self) -> bool:
        if self._input[:2] == _LEADING_LINE_END:
            del self._input[:2]
            self._scanned = 0
        if len(self._input) < len(_LEADING_LINE_END):
            return False
        at = self._input.find(HEAD_END, max(0, self._scanned - 3))
        if at < 0 or at > limits.HTTP1_HEADER_BYTES:
            check_partial_head(self._input, self._scanned, limits.HTTP1_HEADER_BYTES)
            self._scanned = len(self._input)
            return False
        head = bytes(self._input[: at + len(HEAD_END)])
        del self._input[: len(head)]
        self._scanned = 0
        self._is_head_begun = False
        self._open_exchange(head)
        return True

    def _open_exchange(self, raw_head: bytes) -> None:
        known = self._known.get(raw_head)
        if known is not None and known.fits(len(self._input)):
            self._open_known(raw_head, known)
            return
        body_bytes = check_head(raw_head)
        parser = h11.Connection(h11.SERVER, max_incomplete_event_size=limits.HTTP1_HEADER_BYTES)
        parser.receive_data(raw_head)
        request = parser.next_event()
        assert isinstance(request, h11.Request), "a whole head is a request"
        head = request_head(request.method, request.target, tuple(request.headers), request.http_version, self._scheme)
        expectation = head.get(b"expect")
        if expectation is not None and expectation.lower() != b"100-continue":
            raise RefusedRequestError(HTTPStatus.EXPECTATION_FAILED, "unknown expectation")
        exchange = self._exchange = Exchange(self._next_id, parser, head, body_bytes, self._now)
        self._next_id += 2
        exchange.body_limit = streamed_at_most(self._classify(head))
        if exchange.body_limit == STREAMED:
            exchange.is_told = True
            self._events.append(RequestStarted(exchange.stream_id, head))
        elif body_bytes > exchange.body_limit:
            self._refuse_body(exchange, self._input[: min(body_bytes, BODY_START_BYTES)])
            return
        self._known.remember(raw_head, KnownHead(head, exchange.body_limit, body_bytes))
        if parser.they_are_waiting_for_100_continue:
            self._send(exchange, h11.InformationalResponse(status_code=100, headers=[], reason=b"Continue"))

    def _open_known(self, raw_head: bytes, known: KnownHead) -> None:
        """The hot path: the same head as before, byte for byte, and all of its body is here."""
        head, body_limit, body_bytes = known
        body = bytes(self._input[:body_bytes])
        del self._input[:body_bytes]
        exchange = self._exchange = Exchange(self._next_id, None, head, 0, self._now)
        self._next_id += 2
        exchange.raw = raw_head, body
        exchange.body_limit = body_limit
        exchange.is_told = exchange.request_done = True
        self._events.append(RequestReceived(exchange.stream_id, head, body))

    def _read_body(self, exchange: Exchange) -> None:
        """Hands h11 what belongs to this request, as far as that is known, and passes on what it makes of it."""
        parser = self._parser_of(exchange)
        if self._input:
            exchange.heard_at = self._now
            if exchange.remaining_bytes == CHUNKED:
                parser.receive_data(bytes(self._input))
                self._input.clear()
            elif exchange.remaining_bytes:
                piece = bytes(self._input[: exchange.remaining_bytes])
                del self._input[: len(piece)]
                exchange.remaining_bytes -= len(piece)
                parser.receive_data(piece)
        while not self._is_ended:
            event = parser.next_event()
            if isinstance(event, h11.Data):
                self._on_body(exchange, bytes(event.data))
            elif isinstance(event, h11.EndOfMessage):
                self._input[:0] = parser.trailing_data[0]
                self._on_request_end(exchange, tuple(event.headers))
                return
            else:
                return

    def _on_body(self, exchange: Exchange, data: bytes) -> None:
        if exchange.body_limit == STREAMED:
            exchange.unacknowledged += len(data)
            if exchange.unacknowledged > limits.HTTP1_UNREAD_BYTES + limits.HTTP1_PIPELINED_BYTES:
                self._end("the body came faster than it was consumed", ErrorCode.ENHANCE_YOUR_CALM)
                return
            self._events.append(DataReceived(exchange.stream_id, data, len(data)))
        elif exchange.body_limit >= 0:
            exchange.body += data
            if len(exchange.body) > exchange.body_limit:
                self._refuse_body(exchange, exchange.body[:BODY_START_BYTES])

    def _refuse_body(self, exchange: Exchange, start: bytearray) -> None:
        """Too large: the driver answers, what still comes is dropped, and the connection ends with the answer."""
        exchange.body = bytearray()
        exchange.body_limit = DROPPED
        exchange.is_told = True
        self._is_closing = True
        self._events.append(BodyTooLarge(exchange.stream_id, exchange.head, bytes(start)))

    def _on_request_end(self, exchange: Exchange, trailers: Pairs) -> None:
        exchange.request_done = True
        if exchange.body_limit >= 0:
            exchange.is_told = True
            body, exchange.body = bytes(exchange.body), bytearray()
            self._events.append(RequestReceived(exchange.stream_id, exchange.head, body))
        elif exchange.body_limit == STREAMED:
            self._events.append(StreamEnded(exchange.stream_id, trailers))

    def _read_tunnel(self, exchange: Exchange) -> None:
        data = bytes(self._input)
        self._input.clear()
        if data:
            exchange.unacknowledged += len(data)
            self._events.append(DataReceived(exchange.stream_id, data, len(data)))
