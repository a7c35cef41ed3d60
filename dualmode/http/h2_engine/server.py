"""The server's side of the h2 engine."""

from __future__ import annotations

from typing import Any

from dualmode.http.h2_engine.connection import Connection
from dualmode.http.h2_engine.stream import Stream
from dualmode.http.interface import (
    BODY_START_BYTES,
    DROPPED,
    STREAMED,
    BodyTooLarge,
    Classifier,
    ErrorCode,
    Fields,
    RequestReceived,
    RequestStarted,
    StreamEnded,
    StreamReset,
    streamed_at_most,
)
from dualmode.http.keepalive import TOO_MANY_PINGS, PingEnforcement
from dualmode.http.native.budgets import UnreadOutput
from dualmode.http.native.errors import UNREAD, Http2ConnectionError
from dualmode.http.native.header_blocks import date_field
from dualmode.http.native.uploads import Uploads
from dualmode.http.options import HTTP2_UNWANTED_BODY_SECONDS, Http2Options, announced_by_server
from dualmode.http.validation import MalformedError, request_head


class ServerConnection(Connection):
    """An `HttpServerConnection` built on h2."""

    def __init__(self, classify: Classifier, options: Http2Options | None = None) -> None:
        options = options or Http2Options()
        super().__init__(announced_by_server(options))
        self._uploads = Uploads(options.gathered_bytes)
        self._upload_window = options.stream_window_bytes
        self._unread = UnreadOutput(options.streamed_bytes)
        self._classify = classify
        self._enforcement = PingEnforcement(self._options)

    def respond(self, stream_id: int, head: Fields, body: bytes, trailers: Fields | None = None) -> None:
        """Send a complete response."""
        stream = self._sendable(stream_id)
        if stream is None:
            return
        if sum(self.unsent_bytes(each) for each in self._streams) > self._options.queued_bytes:
            self.reset_stream(stream_id, ErrorCode.ENHANCE_YOUR_CALM)
            return
        ends = stream.is_head_method or (not body and trailers is None)
        self._start(stream, head, ends)
        if not ends:
            stream.is_whole = True
            super().send_data(stream_id, body, end=trailers is None)
            if trailers is not None:
                self.end_stream(stream_id, trailers)

    def is_awaited(self, stream_id: int, now: float) -> bool:
        """Return whether the stream has been neither reset nor completely responded to."""
        stream = self._streams.get(stream_id)
        return stream is not None and not stream.we_ended

    def start_response(self, stream_id: int, head: Fields) -> None:
        """Send the head of a response whose body follows."""
        stream = self._sendable(stream_id)
        if stream is not None:
            self._start(stream, head, ends=False)

    def send_data(self, stream_id: int, data: bytes, end: bool = False) -> None:
        """Send or queue body bytes. As in `native`, close the connection if too much is queued already."""
        if self._streamed_bytes > self._options.streamed_bytes:
            self._fail(Http2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, UNREAD))
            return
        super().send_data(stream_id, data, end)

    def _start(self, stream: Stream, head: Fields, ends: bool) -> None:
        assert not stream.head_sent, "a response has one head"
        stream.head_sent = True
        if stream.is_upload:
            self._end_upload(stream)
            self._credit_stream(stream)
        self._note_useful_output()
        pairs, date = head.pairs, self._options.date
        if date is not None and date_field(head, date):
            pairs = (*pairs, (b"date", date()))
        self._h2.send_headers(stream.stream_id, pairs, end_stream=ends)
        if ends:
            self._our_half_ended(stream)

    def _on_head(self, stream_id: int, headers: Any, ends: bool) -> None:
        self._highest = max(self._highest, stream_id)
        if self._goaway_last is not None:
            self._send_reset(stream_id, ErrorCode.REFUSED_STREAM)
            return
        try:
            head, content_length = request_head(self._pairs(headers))
        except MalformedError as error:
            self._reset_malformed(stream_id, error)
            return
        stream = self._streams[stream_id] = Stream(stream_id, head, streamed_at_most(self._classify(head)))
        stream.opened_at = self._now
        stream.is_head_method = head.method == b"HEAD"
        stream.content_length = content_length
        if stream.body_limit == STREAMED:
            self._events.append(RequestStarted(stream_id, head))

    def _on_body(self, stream: Stream, data: bytes, flow_bytes: int) -> None:
        if data:
            self._uploads.note_progress(stream.stream_id, self._now)
            self._credit_connection(self._uploads.is_credit_due(self._now))
        if stream.body_limit == STREAMED:
            self._hand_over(stream, data, flow_bytes)
            return
        if stream.body_limit >= 0:
            stream.body += data
            if len(stream.body) > stream.body_limit:
                start, stream.body = bytes(stream.body[:BODY_START_BYTES]), bytearray()
                stream.body_limit = DROPPED
                self._end_upload(stream)
                self._events.append(BodyTooLarge(stream.stream_id, stream.head, start))  # type: ignore[arg-type]
        self._credit_stream(stream)

    def _credit_stream(self, stream: Stream) -> None:
        """Credit a stream, unless its request is large and must first wait for its turn, as in `native`."""
        window_bytes = self._options.stream_window_bytes
        if stream.is_upload:
            if self._uploads.has_turn(stream.stream_id):
                is_wide = stream.body_limit >= 0 or self._uploads.may_widen(stream.stream_id)
                self._refill(stream, self._upload_window if is_wide else window_bytes)
        elif stream.head_sent or stream.body_limit == DROPPED:
            self._refill(stream, window_bytes)
        elif not stream.peer_ended and stream.window_used - stream.unacknowledged > window_bytes // 2:
            stream.is_upload = True
            size_bytes = stream.body_limit if stream.body_limit >= 0 else self._upload_window
            if 0 < stream.content_length < size_bytes:
                size_bytes = stream.content_length
            self._uploads.request(stream.stream_id, size_bytes)
            self._grant_turns()

    def _grant_turns(self) -> None:
        while stream_id := self._uploads.grant(self._now):
            self._credit_stream(self._streams[stream_id])

    def _end_upload(self, stream: Stream) -> None:
        if stream.is_upload:
            stream.is_upload = False
            self._uploads.release(stream.stream_id)
            self._grant_turns()

    def _finish(self, stream: Stream) -> None:
        self._uploads.forget(stream.stream_id)
        super()._finish(stream)

    def _forget(self, stream_id: int) -> Stream | None:
        self._uploads.forget(stream_id)
        stream = super()._forget(stream_id)
        if stream is not None:
            self._end_upload(stream)
        return stream

    def _on_end(self, stream_id: int) -> None:
        stream = self._streams.get(stream_id)
        if stream is None:
            return
        stream.peer_ended = True
        if stream.is_upload:
            self._uploads.complete(stream_id, stream.received)
            waits_indefinitely = self._options.waits_indefinitely
            if waits_indefinitely is not None and stream.head is not None and waits_indefinitely(stream.head.path):
                self._end_upload(stream)
            self._grant_turns()
        if stream.we_ended:
            self._finish(stream)
            return
        if stream.body_limit >= 0:
            body, stream.body = bytes(stream.body), bytearray()
            self._events.append(RequestReceived(stream_id, stream.head, body))  # type: ignore[arg-type]
        elif stream.body_limit == STREAMED:
            self._events.append(StreamEnded(stream_id, stream.trailers))

    def _our_half_ended(self, stream: Stream) -> None:
        """Finish a stream whose response is complete. As in `native`, a client may first finish sending its body."""
        if stream.peer_ended or not (stream.content_length > 0 or stream.body_limit == DROPPED):
            super()._our_half_ended(stream)
            return
        stream.we_ended, stream.queue, stream.body_limit = True, None, DROPPED
        stream.responded_at = self._now
        stream.unacknowledged = 0
        self._credit_stream(stream)

    def _check_timeouts(self, now: float) -> None:
        super()._check_timeouts(now)
        for stream in list(self._streams.values()):
            if stream.we_ended and now - stream.responded_at >= HTTP2_UNWANTED_BODY_SECONDS:
                self.reset_stream(stream.stream_id, ErrorCode.NO_ERROR)
            elif stream.unacknowledged:
                self._uploads.note_progress(stream.stream_id, now)
        for stream_id in self._uploads.stalled(now):
            if self._streams[stream_id].is_announced:
                self._events.append(StreamReset(stream_id, ErrorCode.ENHANCE_YOUR_CALM, by_peer=False))
            self.reset_stream(stream_id, ErrorCode.ENHANCE_YOUR_CALM)
        self._unread.check(self._streamed_bytes, self._sent_from_queues, now)

    def _check_ping_rate(self) -> None:
        if self._enforcement.is_too_many(self._now, bool(self._streams)):
            raise Http2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, TOO_MANY_PINGS.decode())

    def _note_useful_output(self) -> None:
        super()._note_useful_output()
        self._enforcement.forgiven = True
