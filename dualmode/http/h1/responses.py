"""Decides: how the responses of an HTTP/1.1 connection are written: lengths, chunks, trailers, and who must hang up."""

from __future__ import annotations

from http import HTTPStatus
from typing import TYPE_CHECKING

from dualmode.http.h1.base import ConnectionBase
from dualmode.http.h1.exchange import BODILESS, Exchange, may_be_chunked, with_length
from dualmode.http.h1.messages import reason, status_of, written_fields, written_head
from dualmode.http.interface import Fields
from dualmode.runtime.lazy_imports import lazily

if TYPE_CHECKING:
    import h11
else:
    h11 = lazily("h11")


class ResponseWriting(ConnectionBase):
    """The methods that answer a request, as `HttpServerConnection` has them."""

    def respond(self, stream_id: int, head: Fields, body: bytes, trailers: Fields | None = None) -> None:
        """A whole response. Trailers are sent where HTTP/1.1 has a place for them: in a chunked body."""
        exchange = self._current(stream_id)
        if exchange is None:
            return
        if exchange.parser is None and trailers is None and not self._is_closing and self._respond_at_once(head, body):
            return
        if not (trailers is not None and may_be_chunked(exchange, head)) and status_of(head) not in BODILESS:
            head = with_length(head, len(body))
        self.start_response(stream_id, head)
        self.send_data(stream_id, body)
        self.end_stream(stream_id, trailers)

    def _respond_at_once(self, head: Fields, body: bytes) -> bool:
        """The hot path: a whole answer to a plain request. False, with nothing done, where it has more to it."""
        written = written_head(head)
        exchange = self._exchange
        if written is None or exchange is None or exchange.head.method == b"HEAD":
            return False
        if self._date is not None and b"\r\nDate: " not in written:
            written = b"%bDate: %b\r\n" % (written, self._date())
        self._output.append(b"%bContent-Length: %d\r\n\r\n%b" % (written, len(body), body))
        self._exchange = None
        self._waiting_since = self._now
        self._is_head_begun = bool(self._input)
        return True

    def start_response(self, stream_id: int, head: Fields) -> None:
        """The head of a response whose body follows: chunked, or to the end of the connection for HTTP/1.0."""
        exchange = self._current(stream_id)
        if exchange is None:
            return
        assert not exchange.response_started, "a response has one head"
        exchange.response_started = True
        status = status_of(head)
        fields = written_fields(head)
        if status == HTTPStatus.SWITCHING_PROTOCOLS:
            self._switch(exchange, fields)
            return
        # Some responses end with their head whatever it says (RFC 9112 section 6.3).
        exchange.is_bodiless = exchange.head.method == b"HEAD" or status in BODILESS
        exchange.is_chunked = not exchange.is_bodiless and may_be_chunked(exchange, head)
        if self._date is not None and head.get(b"date") is None:
            fields.append((b"Date", self._date()))
        if self._is_closing or not exchange.request_done:
            fields.append((b"Connection", b"close"))
        self._send(exchange, h11.Response(status_code=status, headers=fields, reason=reason(status)))

    def _switch(self, exchange: Exchange, fields: list[tuple[bytes, bytes]]) -> None:
        lines = b"".join(b"%b: %b\r\n" % field for field in fields)
        self._output.append(b"HTTP/1.1 101 Switching Protocols\r\n%b\r\n" % lines)
        self._is_tunnel = True
        self._is_closing = True

    def send_data(self, stream_id: int, data: bytes, end: bool = False) -> None:
        """Body bytes."""
        exchange = self._current(stream_id)
        if exchange is None:
            return
        if self._is_tunnel:
            self._output.append(data)
        elif data and exchange.is_chunked:
            # What h11 would write, whose state does not change with it: streams to peers have thousands of these.
            self._output.append(b"%x\r\n%b\r\n" % (len(data), data))
        elif data and not exchange.is_bodiless:
            self._send(exchange, h11.Data(data=data))
        if end:
            self.end_stream(stream_id)

    def end_stream(self, stream_id: int, trailers: Fields | None = None) -> None:
        """Ends the response, and the connection with it unless both sides let it live."""
        exchange = self._current(stream_id)
        if exchange is None:
            return
        assert exchange.response_started, "an end needs a head"
        self._exchange = None
        if self._is_tunnel:
            return
        fields = [] if trailers is None or not exchange.is_chunked else written_fields(trailers)
        self._send(exchange, h11.EndOfMessage(headers=fields))
        self._waiting_since = self._now
        self._is_head_begun = bool(self._input)
        if self._parser_of(exchange).our_state is not h11.DONE or not exchange.request_done:
            self._is_closing = True

    def reset_stream(self, stream_id: int, error_code: int) -> None:
        """HTTP/1.1 can only end the connection; an answer that is incomplete is seen as such by its framing."""
        if self._current(stream_id) is not None:
            self._exchange = None
            self._is_closing = True
