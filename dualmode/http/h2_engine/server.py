"""The server's side of the h2 engine."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import h2.exceptions

from dualmode.http.h2_engine.connection import PROBE_PING, H2EngineConnection
from dualmode.http.h2_engine.stream import Stream
from dualmode.http.intake import Intake
from dualmode.http.interface import (
    BODY_START_BYTES,
    DROPPED,
    STREAMED,
    BodyTooLarge,
    Classifier,
    ErrorCode,
    Event,
    Fields,
    RequestReceived,
    RequestStarted,
    StreamEnded,
    StreamReset,
    streamed_at_most,
)
from dualmode.http.keepalive import TOO_MANY_PINGS, PingEnforcement
from dualmode.http.native.errors import Http2ConnectionError
from dualmode.http.native.header_blocks import date_field
from dualmode.http.options import HTTP2_UNWANTED_BODY_SECONDS, Http2Options
from dualmode.http.validation import MalformedError, expects_continue, request_head
from dualmode.runtime.memory_budget import Account


class ServerConnection(H2EngineConnection):
    """An `HttpServerConnection` built on h2."""

    def __init__(self, classify: Classifier, options: Http2Options | None = None) -> None:
        super().__init__(options or Http2Options())
        self._classify = classify
        self._enforcement = PingEnforcement(self._options)

    def respond(self, stream_id: int, head: Fields, body: bytes, trailers: Fields | None = None) -> None:
        """Send a complete response."""
        stream = self._sendable(stream_id)
        if stream is None:
            return
        ends = stream.is_head_method or (not body and trailers is None)
        self._start(stream, head, ends)
        if not ends:
            self.send_data(stream_id, body, end=trailers is None)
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

    def _start(self, stream: Stream, head: Fields, ends: bool) -> None:
        assert not stream.head_sent, "a response has one head"
        stream.head_sent = True
        if stream.is_charged:
            self._release_request(stream)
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
        if expects_continue(head):
            with suppress(h2.exceptions.ProtocolError):  # A later frame of this read may have closed the stream.
                self._h2.send_headers(stream_id, ((b":status", b"100"),))
        if stream.body_limit == STREAMED:
            self._events.append(RequestStarted(stream_id, head))

    def _on_body(self, stream: Stream, data: bytes, flow_bytes: int) -> None:
        if self._intake is not None and stream.body_limit != DROPPED and not self._intake.on_frame(stream, data):
            self.refuse_stream(stream.stream_id)
            return
        if stream.body_limit == STREAMED:
            self._hand_over(stream, data, flow_bytes)
        if stream.body_limit >= 0:
            stream.body += data
            if len(stream.body) > stream.body_limit:
                start, stream.body = bytes(stream.body[:BODY_START_BYTES]), bytearray()
                stream.body_limit = DROPPED
                self._release_request(stream)
                self._events.append(BodyTooLarge(stream.stream_id, stream.head, start))  # type: ignore[arg-type]
        self._credit_stream(stream)

    def _finish(self, stream: Stream) -> None:
        self._release_request(stream)
        super()._finish(stream)

    def _forget(self, stream_id: int) -> Stream | None:
        stream = super()._forget(stream_id)
        if stream is not None:
            self._release_request(stream)
        return stream

    def _on_end(self, stream_id: int) -> None:
        stream, intake = self._streams.get(stream_id), self._intake
        if stream is None:
            return
        if stream.is_charged and intake is not None and stream.body_limit != DROPPED and not intake.on_end(stream):
            self.refuse_stream(stream_id)
            return
        stream.peer_ended = True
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
        self._release_request(stream)
        self._credit_stream(stream)

    def _check_timeouts(self, now: float) -> None:
        super()._check_timeouts(now)
        for stream in list(self._streams.values()):
            if stream.we_ended and now - stream.responded_at >= HTTP2_UNWANTED_BODY_SECONDS:
                self.reset_stream(stream.stream_id, ErrorCode.NO_ERROR)

    def _check_ping_rate(self) -> None:
        if self._enforcement.is_too_many(self._now, bool(self._streams)):
            raise Http2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, TOO_MANY_PINGS.decode())

    def _note_useful_output(self) -> None:
        super()._note_useful_output()
        self._enforcement.forgiven = True

    # --- The memory budget ---------------------------------------------------------------------------------------

    def use_budget(self, account: Account, waits_indefinitely: Callable[[bytes], bool] | None = None) -> Intake:
        """Charge requests and queued output to `account`."""
        self._share = account.responses
        intake = self._intake = Intake(account, self, waits_indefinitely)
        return intake

    def resume_body(self, stream_id: int) -> None:
        """Send the credit for a body that has been admitted."""
        self._credit_stream(self._streams[stream_id])
        self._credit_connection()

    def refuse_stream(self, stream_id: int) -> None:
        """Reset a stream for lack of memory, which gRPC clients report as RESOURCE_EXHAUSTED."""
        if self._streams[stream_id].is_announced:
            self._events.append(StreamReset(stream_id, ErrorCode.ENHANCE_YOUR_CALM, by_peer=False))
        self.reset_stream(stream_id, ErrorCode.ENHANCE_YOUR_CALM)

    def probe(self) -> None:
        """Send the PING that shows whether a silent client is blocked."""
        self._h2.ping(PROBE_PING)

    def _release_request(self, stream: Stream) -> None:
        if stream.is_charged and self._intake is not None:
            stream.is_charged = False
            self._intake.release(stream.stream_id)

    @property
    def new_stream_window(self) -> int:
        """How many bytes flow control would permit on a new stream now."""
        return max(min(self._h2.remote_settings.initial_window_size, self._h2.outbound_flow_control_window), 0)

    def queued_streams(self) -> list[int]:
        """Return the streams that have queued data."""
        return [stream.stream_id for stream in self._streams.values() if stream.queue is not None]

    @property
    def can_write(self) -> bool:
        """Whether queued data may be within the windows."""
        return bool(self._writable)

    def write_queued(self, size_bytes: int) -> list[Event]:
        """Move up to `size_bytes` of queued data to the output, round-robin, and return the events."""
        while size_bytes and self._writable:
            size_bytes -= self._drain(self._writable.pop(next(iter(self._writable))), size_bytes)
        return self._take_events()

    def send_window(self, stream_id: int) -> int:
        """Return how many bytes flow control permits on a stream now."""
        return max(self._h2.local_flow_control_window(stream_id), 0) if stream_id in self._writable else 0
