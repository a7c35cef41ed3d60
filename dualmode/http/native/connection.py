"""The part of an HTTP/2 connection (RFC 9113) that clients and servers share.

A frame is checked in three steps, cheapest first: its shape (frames.py), its stream's state (states.py), and the
windows and budgets (flow.py, budgets.py). The client and server subclasses interpret header blocks and turn DATA into
events.

Protocol errors are raised as exceptions and converted to frames while receiving. An `Http2StreamError` becomes
RST_STREAM and is charged to the reset budget. An `Http2ConnectionError` becomes GOAWAY and ends the connection.

The hot path is deliberately flat, because one read can hold hundreds of calls. It tests `state <= HALF_CLOSED_LOCAL`,
and consults the state table only for unexpected frames.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final

from dualmode import limits
from dualmode.http.intake import Intake
from dualmode.http.interface import (
    ConnectionEnded,
    ErrorCode,
    Event,
    Fields,
    GoawayReceived,
    StreamDrained,
    StreamReset,
)
from dualmode.http.keepalive import Due, Keepalive
from dualmode.http.native import settings
from dualmode.http.native.budgets import Budgets
from dualmode.http.native.errors import Http2ConnectionError, Http2StreamError, frame_size_error, protocol_error
from dualmode.http.native.flow import MAX_WINDOW, ReceiveWindow
from dualmode.http.native.frame_reader import FrameReader
from dualmode.http.native.frames import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    MAX_STREAM_ID,
    NAMES,
    PADDED,
    PING,
    PREFACE,
    PRIORITY,
    PRIORITY_FLAG,
    PUSH_PROMISE,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    build,
    build_goaway,
    build_reset,
    build_window_update,
    check_shape,
    depends_on_itself,
    read_u32,
    strip_padding,
    strip_priority,
)
from dualmode.http.native.header_blocks import HeaderDecoder
from dualmode.http.native.outgoing import Outgoing
from dualmode.http.native.states import HALF_CLOSED_LOCAL, IDLE, OPEN, RESET_BY_PEER, RESET_BY_US
from dualmode.http.native.stream import Stream
from dualmode.http.native.stream_table import StreamTable
from dualmode.http.options import (
    HTTP2_DEBUG_BYTES,
    HTTP2_DROPPED_HEADER_LISTS,
    HTTP2_IDLE_FRAMES_BUDGET,
    HTTP2_LOW_WATER_BYTES,
    HTTP2_NARROW_WINDOW_BYTES,
    Http2Options,
)

#: A frame or header block must be complete within this time of its start, which stops slow-sending attacks.
HTTP2_FRAME_TIMEOUT_SECONDS: Final = 30.0

#: The payload of a ping identifies its purpose.
KEEPALIVE_PING: Final = b"keepaliv"
DRAIN_PING: Final = b"draining"
PROBE_PING: Final = b"blocked?"
#: grpc-go sends this ping after any DATA, unless one is outstanding, to find out whether its window is too small.
BANDWIDTH_PING: Final = bytes((2, 4, 16, 16, 9, 14, 7, 7))
#: That ping is acknowledged once this much has been sent since the previous one, or else at the next tick. Less cannot
#: fill a window, and a prompt acknowledgement would add a read and a write to every small call.
BANDWIDTH_PING_BYTES: Final = 32 * 1024


@lru_cache(maxsize=16)  # a process uses only a few sets of options
def _greeting(options: Http2Options, is_client: bool, window_bytes: int) -> bytes:
    """Return the first bytes of a connection: a client's preface, SETTINGS, and the initial WINDOW_UPDATE."""
    greeting = PREFACE if is_client else b""
    greeting += build(SETTINGS, 0, 0, settings.announce(options, is_client))
    extra_bytes = window_bytes - settings.DEFAULT_WINDOW_BYTES
    return greeting + build_window_update(0, extra_bytes) if extra_bytes > 0 else greeting


#: The largest frame sent to a peer that accepts more. Larger frames only make streams wait for each other.
HTTP2_SENT_FRAME_BYTES: Final = 256 * 1024

_GOAWAY_BYTES: Final = 8
#: A SETTINGS frame that changes all stream windows is charged one extra idle frame per this many streams.
_STREAMS_PER_CHARGE: Final = 64

#: The CONTINUATION frames allowed per header block, plus one for each HTTP2_FILLED_FRAME_BYTES (CVE-2024-27316).
HTTP2_CONTINUATION_FRAMES: Final = 16
HTTP2_FILLED_FRAME_BYTES: Final = 8 * 1024

#: The value of `_expected` when any frame type is allowed.
_ANY: Final = -1
#: The HEADERS flags that decide whether the payload is exactly one complete block.
_BLOCK_FLAGS: Final = PADDED | PRIORITY_FLAG | END_HEADERS


class _OpenBlock:
    """A header block that is waiting for CONTINUATION frames."""

    __slots__ = ("end_stream", "frames", "is_self_dependent", "parts", "since", "size_bytes", "stream_id")

    def __init__(self, stream_id: int, end_stream: int, first: bytes, is_self_dependent: bool, now: float) -> None:
        self.stream_id = stream_id
        self.end_stream = end_stream
        self.parts = [first]
        self.size_bytes = len(first)
        self.frames = 0
        self.is_self_dependent = is_self_dependent
        self.since = now


class NativeConnection:
    """The state and behaviour that the client and server roles share."""

    _is_client = False
    #: Each role caches its own parsed form of a block.
    _decoder: HeaderDecoder[Any]

    def __init__(self, options: Http2Options) -> None:
        self._options = options
        self._table = StreamTable()
        #: The table's open streams, for direct access on the hot path.
        self._streams = self._table.live
        self._outgoing = Outgoing()
        self._budgets = Budgets()
        self._reader = FrameReader(options.frame_bytes, b"" if self._is_client else PREFACE)
        self._keepalive = Keepalive(options)
        self._events: list[Event] = []
        #: The number of the current read. The driver has not seen its events yet, so they can still be extended.
        self._reads = 0
        self._now = 0.0
        #: The receive windows. Until the peer acknowledges SETTINGS, it may use the protocol's defaults.
        self._incoming = ReceiveWindow(max(options.connection_window_bytes, settings.DEFAULT_WINDOW_BYTES))
        self._stream_window = max(options.stream_window_bytes, settings.DEFAULT_WINDOW_BYTES)
        self._settings_sent_at: float | None = None
        #: The changes of the initial window that the peer has yet to acknowledge.
        self._unacknowledged_settings = 0
        #: How far a stream may exceed its window, because its data may have been sent before the window shrank.
        self._window_slack = 0
        #: Server only, and only with a memory budget.
        self._intake: Intake | None = None
        #: The last stream ID in the final GOAWAY, once that has been sent.
        self._goaway_last: int | None = None
        self._drain_since: float | None = None
        self._peer_is_leaving = False
        self._is_ended = False
        #: The only frame type allowed next, or _ANY. The first frame must be SETTINGS (section 3.4).
        self._expected = SETTINGS
        self._block: _OpenBlock | None = None
        self._owes_bandwidth_ack = False
        self._bytes_since_bandwidth_ack = 0

    def start(self, now: float) -> None:
        """Queue a client's preface, SETTINGS, and the WINDOW_UPDATE that opens the connection's window."""
        self._now = now
        self._settings_sent_at = now
        self._reader.partial_since = now  # start the timeout for the peer's preface
        self._keepalive.last_received_at = now
        self._budgets.refilled_at = now
        self._outgoing.parts.append(_greeting(self._options, self._is_client, self._incoming.left))

    def take_output(self) -> bytes:
        """Remove and return the bytes that are ready to be sent."""
        if self._owes_bandwidth_ack and self._bytes_since_bandwidth_ack >= BANDWIDTH_PING_BYTES:
            self._acknowledge_bandwidth_ping()
        output = self._outgoing.take()
        self._bytes_since_bandwidth_ack += len(output)
        return output

    @property
    def open_streams(self) -> int:
        """The number of open or half-closed streams."""
        return len(self._streams)

    @property
    def is_finished(self) -> bool:
        """Whether the socket should be closed once the output has been sent."""
        return self._is_ended or (not self._streams and (self._goaway_last is not None or self._peer_is_leaving))

    # --- Sending -------------------------------------------------------------------------------------------------

    def unsent_bytes(self, stream_id: int) -> int:
        """Return the number of bytes that are queued on a stream."""
        stream = self._streams.get(stream_id)
        return 0 if stream is None else stream.queued_bytes

    def send_data(self, stream_id: int, data: bytes, end: bool = False) -> None:
        """Send body bytes, or queue them if the windows are too small."""
        stream = self._sendable(stream_id)
        if stream is None:
            return
        self._note_useful_output()
        if self._outgoing.send(stream, b"" if stream.is_head_method else data, end):
            self._our_half_ended(stream)

    def end_stream(self, stream_id: int, trailers: Fields | None = None) -> None:
        """End the local half of a stream after its queued data."""
        stream = self._sendable(stream_id)
        if stream is None:
            return
        self._note_useful_output()
        if self._outgoing.finish(stream, None if stream.is_head_method else trailers):
            self._our_half_ended(stream)

    def reset_stream(self, stream_id: int, error_code: int) -> None:
        """Send RST_STREAM, and remove the stream with its queued data."""
        stream = self._streams.get(stream_id)
        if stream is not None:
            self._remove(stream)
            self._send_reset(stream_id, error_code)

    def acknowledge(self, stream_id: int, flow_bytes: int) -> None:
        """Credit the peer for `flow_bytes` of a streamed body that the driver has consumed."""
        stream = self._streams.get(stream_id)
        if stream is None:
            return  # it was credited when the stream was removed
        flow_bytes = min(flow_bytes, stream.unacknowledged)
        stream.unacknowledged -= flow_bytes
        if stream.is_charged and stream.head_sent and self._intake is not None:
            self._intake.on_backlog(stream_id, stream.unacknowledged)
        self._credit_stream(stream)

    def _sendable(self, stream_id: int) -> Stream | None:
        """Return the stream if more can be sent on it, and otherwise None."""
        stream = self._streams.get(stream_id)
        if stream is None or stream.state == HALF_CLOSED_LOCAL or (stream.queue is not None and stream.queue.ends):
            return None
        return stream

    def _pump(self, stream: Stream, most_bytes: int) -> None:
        """Send a stream's queued data after a window has opened, and report StreamDrained when little is left."""
        if stream.queue is None:
            return
        before = stream.queued_bytes
        has_ended = self._outgoing.pump(stream, most_bytes)  # this removes an empty queue
        after = stream.queued_bytes
        if has_ended or after < before:
            self._note_useful_output()
        if has_ended:
            self._our_half_ended(stream)
            return
        if before >= HTTP2_LOW_WATER_BYTES > after or before > after == 0:
            self._events.append(StreamDrained(stream.stream_id))

    def _our_half_ended(self, stream: Stream) -> None:
        """Update a stream after END_STREAM has been sent on it. Each role implements this."""
        raise NotImplementedError

    def _note_useful_output(self) -> None:
        """Refill the idle-frame budget, because output gives the peer a reason to send window updates and pings."""
        self._budgets.idle_frames_left = HTTP2_IDLE_FRAMES_BUDGET

    # --- Window updates ------------------------------------------------------------------------------------------

    def set_narrow(self, is_narrow: bool) -> None:
        """Shrink or restore the initial window, and give streams that are being consumed their credit back."""
        full_bytes = self._options.stream_window_bytes
        window_bytes = min(HTTP2_NARROW_WINDOW_BYTES, full_bytes) if is_narrow else full_bytes
        change, self._stream_window = window_bytes - self._stream_window, window_bytes
        self._unacknowledged_settings += 1
        self._window_slack = full_bytes
        if not self._is_client and not self._incoming.left:  # Nothing is in transit, so no window need be negative.
            for stream in self._streams.values():
                self._raise_window(stream, -(stream.window_left + change))
        self._outgoing.parts.append(build(SETTINGS, 0, 0, settings.initial_window(window_bytes)))
        for stream in self._streams.values():
            stream.window_left += change
            if stream.window_left <= 0 and not (self._is_client and stream.unacknowledged):
                self._credit_stream(stream)

    @property
    def is_narrowed(self) -> bool:
        """Whether the peer has acknowledged the small initial window."""
        return self._stream_window < self._options.stream_window_bytes and not self._unacknowledged_settings

    def _credit_connection(self, least_bytes: int = 0) -> None:
        """Send a WINDOW_UPDATE for the connection if that is worth a frame, or for `least_bytes` in any case."""
        incoming, intake = self._incoming, self._intake
        if intake is None:
            increment = incoming.credit()
        else:
            increment = max(intake.connection_credit(incoming.left, self._options.connection_window_bytes), least_bytes)
            incoming.left += increment
        if increment:
            self._outgoing.parts.append(build_window_update(0, increment))

    def _credit_stream(self, stream: Stream) -> None:
        """Send a WINDOW_UPDATE for a stream once half of its window has been consumed, if the peer may still send."""
        window_bytes = max(self._options.stream_window_bytes, self._stream_window)
        if self._intake is not None:
            window_bytes = self._intake.stream_window(stream.stream_id, window_bytes)
        spent = window_bytes - stream.window_left - stream.unacknowledged
        if window_bytes and spent > window_bytes // 2:
            self._raise_window(stream, spent)

    def _raise_window(self, stream: Stream, increment: int) -> None:
        if increment > 0 and stream.state <= HALF_CLOSED_LOCAL:
            stream.window_left += increment
            self._outgoing.parts.append(build_window_update(stream.stream_id, increment))

    # --- Removing streams ----------------------------------------------------------------------------------------

    def _remove(self, stream: Stream) -> None:
        """Remove a stream, and release its queue."""
        del self._streams[stream.stream_id]
        if stream.queue is not None:
            self._outgoing.drop(stream)

    def _send_reset(self, stream_id: int, error_code: int) -> None:
        self._table.note_reset(stream_id, RESET_BY_US)
        self._outgoing.parts.append(build_reset(stream_id, error_code))

    def _reset_for_error(self, error: Http2StreamError) -> None:
        """Reset a stream on which the peer violated the protocol.

        An idle stream cannot be reset, so the error then becomes a connection error (RFC 9113 section 5.4.2).
        """
        stream_id = error.stream_id
        if self._table.state_of(stream_id) == IDLE:
            raise Http2ConnectionError(error.code, error.text)
        stream = self._streams.get(stream_id)
        if stream is not None:
            if self._is_announced(stream):
                self._events.append(StreamReset(stream_id, error.code, by_peer=False))
            self._remove(stream)
        self._send_reset(stream_id, error.code)
        self._budgets.charge_reset()

    @staticmethod
    def _is_announced(stream: Stream) -> bool:
        """Return whether the driver knows of a stream. It does not while the body is being buffered."""
        return stream.body_limit < 0 or stream.state > OPEN

    # --- Closing -------------------------------------------------------------------------------------------------

    def close(self, error_code: int = 0, debug: bytes = b"") -> None:
        """Send GOAWAY.

        A server closes gracefully in two steps (RFC 9113 section 6.8). It first asks the client to open no more
        streams, and names the last accepted stream one round trip later, so that no call in transit is refused.
        """
        if self._is_ended or self._goaway_last is not None:
            return
        if error_code or self._is_client:
            self._send_goaway(error_code, debug)
        elif self._drain_since is None:
            self._drain_since = self._now
            self._outgoing.parts.append(build_goaway(MAX_STREAM_ID, error_code, debug))
            self._outgoing.parts.append(build(PING, 0, 0, DRAIN_PING))

    def _send_goaway(self, error_code: int, debug: bytes) -> None:
        """Send the final GOAWAY. Later streams are ignored, and the client can safely retry them elsewhere."""
        last = 0 if self._is_client else max(self._table.highest, 0)
        self._goaway_last = last
        self._decoder.memory.clear()  # later blocks must take the path that checks for GOAWAY
        self._outgoing.parts.append(build_goaway(last, error_code, debug[:HTTP2_DEBUG_BYTES]))

    def _fail(self, error: Http2ConnectionError) -> None:
        """Send GOAWAY for a connection error, and end all streams."""
        self._send_goaway(error.code, error.text.encode())
        self._end(error.text, error.code, error.code)

    def _end(self, error: str, error_code: int, lost_code: int) -> None:
        """Stop reading, and report every open stream as reset with `lost_code`."""
        self._is_ended = True
        self.release_memory()
        for stream in self._streams.values():
            if self._is_announced(stream):
                self._events.append(StreamReset(stream.stream_id, lost_code, by_peer=not error))
        self._streams.clear()
        self._events.append(ConnectionEnded(error, error_code))

    def release_memory(self) -> None:
        """Discard all queued data, and refund all charges."""
        if self._intake is not None:
            self._intake.close()
        for stream in self._streams.values():
            self._outgoing.drop(stream)

    def _take_events(self) -> list[Event]:
        events = self._events
        self._events = []
        return events

    # --- Timers --------------------------------------------------------------------------------------------------

    def tick(self, now: float) -> list[Event]:
        """Check the timers for the SETTINGS acknowledgement, incomplete frames, draining and keepalive."""
        if self._is_ended:
            return self._take_events()
        self._now = now
        self._budgets.refill(now)
        self._acknowledge_bandwidth_ping()
        try:
            self._check_timeouts(now)
        except Http2ConnectionError as error:
            self._fail(error)
        return self._take_events()

    def _check_timeouts(self, now: float) -> None:
        sent_at, partial_since = self._settings_sent_at, self._partial_since()
        if sent_at is not None and now - sent_at >= self._options.settings_timeout_seconds:
            raise Http2ConnectionError(ErrorCode.SETTINGS_TIMEOUT, "SETTINGS were not acknowledged")
        if partial_since is not None and now - partial_since >= HTTP2_FRAME_TIMEOUT_SECONDS:
            raise Http2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, "a frame or header block stayed incomplete")
        if self._drain_since is not None and now - self._drain_since >= limits.HTTP2_GOAWAY_GRACE_SECONDS:
            self._finish_draining()
        if self._intake is not None and self._intake.tick(now):
            self._credit_connection(1)  # A sign of life, because a slow client's own pings queue behind its data.
        may_ping = not self._is_client or bool(self._streams) or self._options.keepalive_without_streams
        due = self._keepalive.check(now, may_ping)
        if due is Due.PING:
            self._outgoing.parts.append(build(PING, 0, 0, KEEPALIVE_PING))
        elif due is Due.GIVE_UP:
            raise Http2ConnectionError(ErrorCode.NO_ERROR, "the peer did not acknowledge a keepalive ping")

    def _partial_since(self) -> float | None:
        """Return when the incomplete frame or header block began to arrive, or None if there is none."""
        return self._reader.partial_since if self._block is None else self._block.since

    def _finish_draining(self) -> None:
        self._drain_since = None
        if self._goaway_last is None:
            self._send_goaway(ErrorCode.NO_ERROR, b"")

    # --- Control frames ------------------------------------------------------------------------------------------

    def _on_control(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        if kind == WINDOW_UPDATE:
            self._budgets.charge_window_update(self._outgoing.granted_bytes - self._outgoing.window)
        elif kind != RST_STREAM or stream_id not in self._streams:
            self._budgets.charge_idle_frame()
        check_shape(kind, stream_id, len(payload))
        if kind == WINDOW_UPDATE:
            self._on_window_update(stream_id, payload)
        elif kind == RST_STREAM:
            self._on_reset(stream_id, payload)
        elif kind == SETTINGS:
            self._on_settings(flags, payload)
        elif kind == PING:
            self._on_ping(flags, payload)
        elif kind == GOAWAY:
            self._on_goaway(payload)
        elif kind == PRIORITY:
            # Priorities are deprecated and ignored (section 5.3.2), except for a self-dependency (RFC 7540 5.3.1).
            if depends_on_itself(stream_id, payload):
                raise Http2StreamError(stream_id, ErrorCode.PROTOCOL_ERROR, "stream depends on itself")
        elif kind == PUSH_PROMISE:
            raise protocol_error("PUSH_PROMISE although push is disabled")
        # Unknown types are ignored (section 4.1).

    # --- Streams -------------------------------------------------------------------------------------------------

    def _on_reset(self, stream_id: int, payload: bytes) -> None:
        stream = self._streams.get(stream_id)
        if stream is None:
            self._table.check_frame(RST_STREAM, stream_id)
            return
        if self._is_announced(stream):
            self._events.append(StreamReset(stream_id, read_u32(payload, 0)[0], by_peer=True))
        self._remove(stream)
        self._table.note_reset(stream_id, RESET_BY_PEER)
        if not self._is_client:
            self._budgets.charge_cancellation(stream.head_sent, self._now - stream.opened_at)

    def _on_window_update(self, stream_id: int, payload: bytes) -> None:
        increment: int = read_u32(payload, 0)[0] & MAX_WINDOW
        if stream_id:
            self._widen_stream(stream_id, increment)
            return
        if increment == 0:
            raise protocol_error("WINDOW_UPDATE of 0 on the connection")
        outgoing = self._outgoing
        outgoing.window += increment
        outgoing.granted_bytes += increment
        if outgoing.window > MAX_WINDOW:
            raise Http2ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "the connection's window overflows")
        while outgoing.eager_bytes and (stream := outgoing.next_waiting()) is not None:
            self._pump(stream, outgoing.frame_bytes)

    def _widen_stream(self, stream_id: int, increment: int) -> None:
        stream = self._streams.get(stream_id)
        if stream is None:
            self._table.check_frame(WINDOW_UPDATE, stream_id)
            return
        if increment == 0:
            raise Http2StreamError(stream_id, ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE of 0")
        stream.send_window += increment
        if stream.send_window > MAX_WINDOW:
            raise Http2StreamError(stream_id, ErrorCode.FLOW_CONTROL_ERROR, "the stream's window overflows")
        self._pump(stream, self._outgoing.eager_bytes)

    # --- The connection ------------------------------------------------------------------------------------------

    def _on_settings(self, flags: int, payload: bytes) -> None:
        if flags & ACK:
            self._on_settings_ack(payload)
            return
        values = settings.parse(payload, from_server=self._is_client)
        if settings.HEADER_TABLE_SIZE in values:
            self._outgoing.limit_table(values[settings.HEADER_TABLE_SIZE])
        if settings.MAX_FRAME_SIZE in values:
            self._outgoing.frame_bytes = min(values[settings.MAX_FRAME_SIZE], HTTP2_SENT_FRAME_BYTES)
        if settings.MAX_CONCURRENT_STREAMS in values:
            self._peer_allows_streams(values[settings.MAX_CONCURRENT_STREAMS])
        # gRPC's C core resets a stream whose DATA uses a larger window before the acknowledgement.
        self._outgoing.parts.append(build(SETTINGS, ACK, 0))
        if settings.INITIAL_WINDOW_SIZE in values:
            self._move_send_windows(values[settings.INITIAL_WINDOW_SIZE])

    def _on_settings_ack(self, payload: bytes) -> None:
        """Apply the local settings now that the peer has acknowledged them. A small initial window shrinks streams."""
        if payload:
            raise frame_size_error("SETTINGS acknowledgement with a payload")
        if self._settings_sent_at is None:
            self._unacknowledged_settings = max(self._unacknowledged_settings - 1, 0)
            return
        self._settings_sent_at = None
        change = self._options.stream_window_bytes - self._stream_window
        if change < 0:
            self._stream_window += change
            for stream in self._streams.values():
                stream.window_left += change

    def _move_send_windows(self, initial_window: int) -> None:
        """Adjust all send windows to a new initial window size. They may become negative (section 6.9.2)."""
        change = initial_window - self._outgoing.initial_window
        if not change:
            return
        self._budgets.charge_idle_frame(len(self._streams) // _STREAMS_PER_CHARGE)
        self._budgets.charge_window_changes(len(self._streams), self._reads)
        self._outgoing.initial_window = initial_window
        for stream in self._streams.values():
            stream.send_window += change
            if stream.send_window > MAX_WINDOW:
                raise Http2ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "SETTINGS make a stream's window overflow")
        if change > 0:
            self._pump_all()

    def _pump_all(self) -> None:
        waiting: list[Stream] = [stream for stream in self._streams.values() if stream.queue is not None]
        for stream in waiting:
            self._pump(stream, self._outgoing.eager_bytes)

    def _peer_allows_streams(self, count: int) -> None:
        """Handle SETTINGS_MAX_CONCURRENT_STREAMS, which matters only to clients."""

    def _on_ping(self, flags: int, payload: bytes) -> None:
        if not flags & ACK:
            self._check_ping_rate()
            self._acknowledge_bandwidth_ping()  # acknowledgements stay in order
            if payload == BANDWIDTH_PING:
                self._owes_bandwidth_ack = True
            else:
                self._outgoing.parts.append(build(PING, ACK, 0, payload))
        elif payload == PROBE_PING and self._intake is not None:
            self._intake.on_probe_acknowledged(self._now)
        elif payload == DRAIN_PING and self._drain_since is not None:
            self._finish_draining()

    def _acknowledge_bandwidth_ping(self) -> None:
        if self._owes_bandwidth_ack:
            self._owes_bandwidth_ack, self._bytes_since_bandwidth_ack = False, 0
            self._outgoing.parts.append(build(PING, ACK, 0, BANDWIDTH_PING))

    def _check_ping_rate(self) -> None:
        """Raise an error if the peer pings too often. Only servers enforce this."""

    def _on_goaway(self, payload: bytes) -> None:
        if len(payload) < _GOAWAY_BYTES:
            raise frame_size_error(f"GOAWAY of {len(payload)} bytes")
        last: int = read_u32(payload, 0)[0] & MAX_STREAM_ID
        code: int = read_u32(payload, 4)[0]
        self._peer_is_leaving = True
        self._events.append(GoawayReceived(last, code, payload[_GOAWAY_BYTES:]))
        self._lose_streams_above(last)

    def _lose_streams_above(self, last: int) -> None:
        """Reset the streams that the peer's GOAWAY excludes, which matters only to clients."""

    # --- Receiving -----------------------------------------------------------------------------------------------

    def receive(self, data: bytes, now: float) -> list[Event]:
        """Process bytes from the peer, split anywhere, and return the events. b"" means that it has half-closed."""
        if self._is_ended:
            return self._take_events()
        self._now = now
        self._reads += 1
        self._keepalive.last_received_at = now
        if not data:
            self._end("", ErrorCode.NO_ERROR, ErrorCode.CANCEL)
            return self._take_events()
        try:
            self._read_frames(data)
            if self._intake is None:
                self._credit_connection()
            elif self._incoming.left < self._intake.low_window_bytes:
                self._intake.on_read(self._incoming.left)
                self._credit_connection()
        except Http2ConnectionError as error:
            self._fail(error)
        return self._take_events()

    def _read_frames(self, data: bytes) -> None:
        reader = self._reader
        for kind, flags, stream_id, payload in reader.frames(data, self._now):
            if self._expected != _ANY:
                self._check_expected(kind, flags)
            try:
                if kind == DATA:
                    self._on_data(flags, stream_id, payload)
                elif kind == HEADERS:
                    if flags & _BLOCK_FLAGS == END_HEADERS and stream_id:
                        self._on_block(stream_id, flags & END_STREAM, payload)  # the common case: a block in one frame
                    else:
                        self._on_headers(flags, stream_id, payload)
                elif kind == CONTINUATION:
                    self._on_continuation(flags, stream_id, payload)
                else:
                    self._on_control(kind, flags, stream_id, payload)
            except Http2StreamError as error:
                self._reset_for_error(error)
        if reader.error is not None:
            raise reader.error

    def _check_expected(self, kind: int, flags: int) -> None:
        """Check the frame type where only one is allowed: at the start, and within a header block (section 6.10)."""
        if kind != self._expected or (kind == SETTINGS and flags & 1):
            name = NAMES[kind] if kind < len(NAMES) else f"frame of type {kind}"
            raise protocol_error(f"{name} where {NAMES[self._expected]} is required")
        if kind == SETTINGS:
            self._expected = _ANY

    # --- Header blocks -------------------------------------------------------------------------------------------

    def _on_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        check_shape(HEADERS, stream_id, len(payload))
        if flags & PADDED:
            payload = strip_padding(HEADERS, payload)
        is_self_dependent = False
        if flags & PRIORITY_FLAG:
            payload, is_self_dependent = strip_priority(stream_id, payload)
        block = _OpenBlock(stream_id, flags & END_STREAM, payload, is_self_dependent, self._now)
        if flags & END_HEADERS:
            self._finish_block(block)
        else:
            self._block = block
            self._expected = CONTINUATION

    def _on_continuation(self, flags: int, stream_id: int, payload: bytes) -> None:
        """Append to the open header block.

        The block is decoded only when it is complete, so its frames and bytes are limited here (CVE-2024-27316). A
        large block may have many frames if they are well filled.
        """
        block = self._block
        if block is None or stream_id != block.stream_id:
            raise protocol_error("CONTINUATION without its HEADERS")
        block.frames += 1
        block.size_bytes += len(payload)
        is_flood = block.frames > HTTP2_CONTINUATION_FRAMES + block.size_bytes // HTTP2_FILLED_FRAME_BYTES
        if is_flood or block.size_bytes > self._options.header_list_bytes * HTTP2_DROPPED_HEADER_LISTS:
            raise Http2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, "header block too long")
        block.parts.append(payload)
        if flags & END_HEADERS:
            self._block = None
            self._expected = _ANY
            self._finish_block(block)

    def _finish_block(self, block: _OpenBlock) -> None:
        self._on_block(block.stream_id, block.end_stream, b"".join(block.parts), block.is_self_dependent)

    def _on_block(self, stream_id: int, end_stream: int, block: bytes, is_self_dependent: bool = False) -> None:
        """Handle a complete header block.

        Each role implements this, and must decode it even if the stream is invalid.
        """
        raise NotImplementedError

    # --- DATA ----------------------------------------------------------------------------------------------------

    def _on_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        flow_bytes = len(payload)
        incoming = self._incoming
        incoming.left -= flow_bytes
        if incoming.left < 0:
            raise Http2ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "more DATA than the connection's window")
        incoming.consumed += flow_bytes  # a stream whose data waits must not hold back the others
        stream = self._streams.get(stream_id)
        if stream is None or stream.state > HALF_CLOSED_LOCAL:
            check_shape(DATA, stream_id, flow_bytes)
            self._budgets.charge_idle_frame()
            self._table.check_frame(DATA, stream_id)
            return
        if flags & PADDED:
            payload = strip_padding(DATA, payload)
        if payload:
            self._budgets.idle_frames_left = HTTP2_IDLE_FRAMES_BUDGET
        elif not flags & END_STREAM:
            self._budgets.charge_idle_frame()
        size_bytes = stream.received = stream.received + len(payload)
        stream.window_left -= flow_bytes
        if stream.window_left < 0 and stream.window_left < -self._window_slack:
            raise Http2StreamError(stream_id, ErrorCode.FLOW_CONTROL_ERROR, "more DATA than the stream's window")
        promised = stream.content_length
        if promised >= 0 and (size_bytes > promised or (flags & END_STREAM and size_bytes != promised)):
            raise Http2StreamError(stream_id, ErrorCode.PROTOCOL_ERROR, "DATA and content-length differ")
        self._on_body(stream, payload, flow_bytes, flags & END_STREAM)

    def _on_body(self, stream: Stream, payload: bytes, flow_bytes: int, end_stream: int) -> None:
        """Handle valid DATA. Each role implements this."""
        raise NotImplementedError
