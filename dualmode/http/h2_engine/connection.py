"""The part of the h2 engine that clients and servers share: it adapts h2's events and calls to `interface.py`."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

import h2.connection
import h2.events
import h2.exceptions

from dualmode import limits
from dualmode.http.h2_engine.setup import set_up
from dualmode.http.h2_engine.stream import Stream
from dualmode.http.intake import FIRST_WINDOW_BYTES, Intake
from dualmode.http.interface import (
    ConnectionEnded,
    DataReceived,
    ErrorCode,
    Event,
    Fields,
    GoawayReceived,
    Pairs,
    StreamDrained,
    StreamReset,
)
from dualmode.http.keepalive import Due, Keepalive
from dualmode.http.native import settings
from dualmode.http.native.budgets import Budgets
from dualmode.http.native.errors import Http2ConnectionError
from dualmode.http.native.flow import MAX_WINDOW, SendQueue
from dualmode.http.native.frames import MAX_STREAM_ID, SETTINGS, build, build_goaway
from dualmode.http.options import (
    HTTP2_DEBUG_BYTES,
    HTTP2_IDLE_FRAMES_BUDGET,
    HTTP2_LOW_WATER_BYTES,
    HTTP2_NARROW_WINDOW_BYTES,
    Http2Options,
)
from dualmode.http.validation import MalformedError, trailer_fields
from dualmode.runtime.memory_budget import (
    SHARED_BYTES,
    Share,
)

#: The payload of a ping identifies its purpose.
DRAIN_PING: Final = b"draining"
PROBE_PING: Final = b"blocked?"
_KEEPALIVE_PING: Final = b"keepaliv"
_DEFAULT_WINDOW_BYTES: Final = 65_535

#: The overhead that RFC 9113 section 6.5.2 adds to the size of each field.
_FIELD_OVERHEAD_BYTES: Final = 32


class TooLargeError(MalformedError):
    """A header list that exceeds the announced limit."""


class H2EngineConnection:
    """The state and behaviour that the client and server roles share."""

    _is_client = False

    def __init__(self, options: Http2Options) -> None:
        self._options = options
        self._h2 = set_up(options, self._is_client)
        self._streams: dict[int, Stream] = {}
        self._output: list[bytes] = []
        self._events: list[Event] = []
        self._budgets = Budgets()
        self._sent_bytes = 0
        self._keepalive = Keepalive(options)
        self._settings_sent_at: float | None = None
        self._goaway_last: int | None = None
        self._peer_is_leaving = False
        self._drain_since: float | None = None
        self._highest = 0
        #: Whether a send window may have opened during this read.
        self._has_opened = False
        #: The initial window of a stream, and the changes of it that the peer has yet to acknowledge.
        self._stream_window = options.stream_window_bytes
        self._unacknowledged_settings = 0
        #: Server only, and only with a memory budget: the requests, the payer of the queues, and the streams whose
        #: queued data may be within the windows.
        self._intake: Intake | None = None
        self._share: Share | None = None
        self._writable: dict[int, Stream] = {}
        self._is_ended = False
        self._reads = 0
        self._now = 0.0

    def start(self, now: float) -> None:
        """Queue a client's preface, SETTINGS, and the WINDOW_UPDATE that opens the connection's window."""
        self._now = self._settings_sent_at = now
        self._keepalive.last_received_at = self._budgets.refilled_at = now
        self._h2.initiate_connection()
        window_bytes = self._options.connection_window_bytes
        extra_bytes = (
            window_bytes if self._intake is None else min(window_bytes, FIRST_WINDOW_BYTES)
        ) - _DEFAULT_WINDOW_BYTES
        if extra_bytes > 0:
            self._h2.increment_flow_control_window(extra_bytes)

    def tick(self, now: float) -> list[Event]:
        """Check the timers for the SETTINGS acknowledgement, draining and keepalive."""
        if self._is_ended:
            return self._take_events()
        self._now = now
        self._budgets.refill(now)
        try:
            self._check_timeouts(now)
        except Http2ConnectionError as error:
            self._fail(error)
        return self._take_events()

    def _check_timeouts(self, now: float) -> None:
        sent_at = self._settings_sent_at
        if sent_at is not None and now - sent_at >= self._options.settings_timeout_seconds:
            raise Http2ConnectionError(ErrorCode.SETTINGS_TIMEOUT, "SETTINGS were not acknowledged")
        if self._drain_since is not None and now - self._drain_since >= limits.HTTP2_GOAWAY_GRACE_SECONDS:
            self._finish_draining()
        if self._intake is not None and self._intake.tick(now):
            self._credit_connection(1)  # a sign of life, as in `native`
        may_ping = not self._is_client or bool(self._streams) or self._options.keepalive_without_streams
        due = self._keepalive.check(now, may_ping)
        if due is Due.PING:
            self._h2.ping(_KEEPALIVE_PING)
        elif due is Due.GIVE_UP:
            raise Http2ConnectionError(ErrorCode.NO_ERROR, "the peer did not acknowledge a keepalive ping")

    def take_output(self) -> bytes:
        """Remove and return the bytes that are ready to be sent."""
        self._output.append(self._h2.data_to_send())
        output = b"".join(self._output)
        self._output.clear()
        return output

    @property
    def open_streams(self) -> int:
        """The number of open or half-closed streams."""
        return len(self._streams)

    @property
    def is_finished(self) -> bool:
        """Whether the socket should be closed once the output has been sent."""
        return self._is_ended or (not self._streams and (self._goaway_last is not None or self._peer_is_leaving))

    def acknowledge(self, stream_id: int, flow_bytes: int) -> None:
        """Credit the peer for `flow_bytes` of a streamed body that the driver has consumed."""
        stream = self._streams.get(stream_id)
        if stream is not None and flow_bytes > 0:
            stream.unacknowledged -= min(flow_bytes, stream.unacknowledged)
            if stream.is_charged and stream.head_sent and self._intake is not None:
                self._intake.on_backlog(stream_id, stream.unacknowledged)
            self._credit_stream(stream)

    def reset_stream(self, stream_id: int, error_code: int) -> None:
        """Send RST_STREAM and remove the stream."""
        if self._forget(stream_id) is not None:
            self._send_reset(stream_id, error_code)

    def _forget(self, stream_id: int) -> Stream | None:
        """Remove a stream with its queued data, and return it if it existed."""
        stream = self._streams.pop(stream_id, None)
        if stream is None:
            return None
        if stream.queue is not None:
            stream.queue.clear()
        self._writable.pop(stream_id, None)
        return stream

    def _finish(self, stream: Stream) -> None:
        del self._streams[stream.stream_id]
        self._budgets.resets_left = min(limits.HTTP2_RESET_BUDGET, self._budgets.resets_left + 1)

    def _send_reset(self, stream_id: int, error_code: int) -> None:
        """Send RST_STREAM, unless a later frame of the same read has already closed the stream in h2."""
        with suppress(h2.exceptions.NoSuchStreamError):
            self._h2.reset_stream(stream_id, error_code)

    def set_narrow(self, is_narrow: bool) -> None:
        """Shrink or restore the initial window, and give streams that are being consumed their credit back."""
        full_bytes = self._options.stream_window_bytes
        window_bytes = min(HTTP2_NARROW_WINDOW_BYTES, full_bytes) if is_narrow else full_bytes
        self._stream_window = window_bytes
        self._unacknowledged_settings += 1
        if not self._is_client and not self._h2.inbound_flow_control_window:  # As in `native`.
            for stream in self._streams.values():
                self._raise_window(stream, stream.window_used - window_bytes)
        # h2 keeps enforcing the full window, so data that was sent before the change is still accepted.
        self._write_raw(build(SETTINGS, 0, 0, settings.initial_window(window_bytes)))
        for stream in self._streams.values():
            if stream.window_used >= window_bytes and not (self._is_client and stream.unacknowledged):
                self._credit_stream(stream)

    @property
    def is_narrowed(self) -> bool:
        """Whether the peer has acknowledged the small initial window."""
        return self._stream_window < self._options.stream_window_bytes and not self._unacknowledged_settings

    def _credit_connection(self, least_bytes: int = 0) -> None:
        """Credit received data once that is worth a frame. A stream whose data waits holds back no others."""
        size_bytes = max(self._options.connection_window_bytes, _DEFAULT_WINDOW_BYTES)
        left_bytes = self._h2.inbound_flow_control_window
        if self._intake is None:
            increment = size_bytes - left_bytes if left_bytes < size_bytes - size_bytes // 2 else 0
        else:
            increment = max(self._intake.connection_credit(left_bytes, size_bytes), least_bytes)
        if increment:
            self._h2.increment_flow_control_window(increment)

    def _credit_stream(self, stream: Stream) -> None:
        """Send a WINDOW_UPDATE for a stream once half of its window has been consumed, if the peer may still send."""
        window_bytes = self._options.stream_window_bytes
        if self._intake is not None:
            window_bytes = self._intake.stream_window(stream.stream_id, window_bytes)
        spent = window_bytes - self._stream_window + stream.window_used - stream.unacknowledged
        if window_bytes and spent > window_bytes // 2:
            self._raise_window(stream, spent)

    def _raise_window(self, stream: Stream, increment: int) -> None:
        if increment > 0 and not stream.peer_ended:
            stream.window_used -= increment
            known = self._h2.streams.get(stream.stream_id)  # a later frame of the same read may have closed it
            if known is not None and not known.closed:
                self._h2.increment_flow_control_window(increment, stream.stream_id)

    # --- Closing -------------------------------------------------------------------------------------------------

    def close(self, error_code: int = 0, debug: bytes = b"") -> None:
        """Send GOAWAY. As in `native`, a server closes gracefully in two steps."""
        if self._is_ended or self._goaway_last is not None:
            return
        if error_code or self._is_client:
            self._send_goaway(error_code, debug)
        elif self._drain_since is None:
            self._drain_since = self._now
            self._write_raw(build_goaway(MAX_STREAM_ID, error_code, debug))
            self._h2.ping(DRAIN_PING)

    def _finish_draining(self) -> None:
        self._drain_since = None
        if self._goaway_last is None:
            self._send_goaway(ErrorCode.NO_ERROR, b"")

    def _send_goaway(self, error_code: int, debug: bytes) -> None:
        self._goaway_last = 0 if self._is_client else self._highest
        self._write_raw(build_goaway(self._goaway_last, error_code, debug[:HTTP2_DEBUG_BYTES]))

    def _write_raw(self, frame: bytes) -> None:
        """Write a frame directly, because h2 refuses to continue after it has sent GOAWAY itself."""
        self._output.append(self._h2.data_to_send())
        self._output.append(frame)

    def _fail(self, error: Http2ConnectionError) -> None:
        self._send_goaway(error.code, error.text.encode())
        self._end(error.text, error.code, error.code)

    def _end(self, error: str, error_code: int, lost_code: int) -> None:
        self._is_ended = True
        self.release_memory()
        for stream in self._streams.values():
            if stream.is_announced:
                self._events.append(StreamReset(stream.stream_id, lost_code, by_peer=not error))
        self._streams.clear()
        self._events.append(ConnectionEnded(error, error_code))

    def release_memory(self) -> None:
        """Discard all queued data, and refund all charges."""
        if self._intake is not None:
            self._intake.close()
        for stream in self._streams.values():
            if stream.queue is not None:
                stream.queue.clear()
        self._writable.clear()

    def _take_events(self) -> list[Event]:
        events = self._events
        self._events = []
        return events

    # --- Sending -------------------------------------------------------------------------------------------------

    def unsent_bytes(self, stream_id: int) -> int:
        """Return the number of bytes that are queued on a stream."""
        stream = self._streams.get(stream_id)
        return 0 if stream is None or stream.queue is None else stream.queue.size_bytes

    def send_data(self, stream_id: int, data: bytes, end: bool = False) -> None:
        """Send body bytes, or queue them if the windows are too small."""
        stream = self._sendable(stream_id)
        if stream is None:
            return
        self._note_useful_output()
        if stream.queue is None:
            stream.queue = SendQueue(self._share)
        stream.queue.add(b"" if stream.is_head_method else data)
        stream.queue.ends = end
        share = self._share
        stays_queued = share is not None and (share.is_socket_full or stream.queue.size_bytes > SHARED_BYTES)
        self._pump(stream, 0 if stays_queued else MAX_WINDOW)

    def end_stream(self, stream_id: int, trailers: Fields | None = None) -> None:
        """End the local half of a stream after its queued data."""
        stream = self._sendable(stream_id)
        if stream is None:
            return
        self._note_useful_output()
        if stream.queue is None:
            stream.queue = SendQueue()
        stream.queue.ends = True
        stream.queue.trailers = None if stream.is_head_method else trailers
        self._pump(stream, 0)

    def _sendable(self, stream_id: int) -> Stream | None:
        stream = self._streams.get(stream_id)
        if stream is None or stream.we_ended or (stream.queue is not None and stream.queue.ends):
            return None
        return stream

    def _pump(self, stream: Stream, most_bytes: int) -> None:
        """Send up to `most_bytes` of queued data within the windows, and remove the queue once it is empty."""
        queue = stream.queue
        if queue is None:
            return
        stream_id = stream.stream_id
        while queue.chunks:
            capacity = min(self._h2.local_flow_control_window(stream_id), self._h2.max_outbound_frame_size)
            if capacity <= 0:
                break
            if not most_bytes:
                self._writable[stream_id] = stream
                break
            chunk = queue.take(min(capacity, most_bytes))
            most_bytes -= len(chunk)
            self._sent_bytes += len(chunk)
            ends = queue.ends and not queue.chunks and queue.trailers is None
            self._h2.send_data(stream_id, bytes(chunk), end_stream=ends)
            if ends:
                self._our_half_ended(stream)
                return
        if not queue.chunks:
            stream.queue = None
            if queue.ends:
                if queue.trailers is None:
                    self._h2.end_stream(stream_id)
                else:
                    self._h2.send_headers(stream_id, queue.trailers.pairs, end_stream=True)
                self._our_half_ended(stream)
                return

    def _pump_all(self) -> None:
        """Send or schedule the queued data of all streams, because a window has opened."""
        for stream in [stream for stream in self._streams.values() if stream.queue is not None]:
            self._drain(stream, MAX_WINDOW if self._share is None else 0)

    def _drain(self, stream: Stream, most_bytes: int) -> int:
        """Send up to `most_bytes` of queued data and return how many. Report StreamDrained if little is left."""
        before = self.unsent_bytes(stream.stream_id)
        self._pump(stream, most_bytes)
        after = self.unsent_bytes(stream.stream_id)
        if stream.we_ended or after < before:
            self._note_useful_output()
        if not stream.we_ended and (before >= HTTP2_LOW_WATER_BYTES > after or before > after == 0):
            self._events.append(StreamDrained(stream.stream_id))
        return before - after

    def _our_half_ended(self, stream: Stream) -> None:
        stream.we_ended = True
        stream.queue = None
        if stream.peer_ended:
            self._finish(stream)
        elif not self._is_client:
            self._finish(stream)
            self._send_reset(stream.stream_id, ErrorCode.NO_ERROR)

    def _note_useful_output(self) -> None:
        self._budgets.idle_frames_left = HTTP2_IDLE_FRAMES_BUDGET

    # --- Receiving -----------------------------------------------------------------------------------------------

    def receive(self, data: bytes, now: float) -> list[Event]:
        """Process bytes from the peer and return the events. b"" means that it has half-closed."""
        if self._is_ended:
            return self._take_events()
        self._now = now
        self._reads += 1
        self._keepalive.last_received_at = now
        if not data:
            self._end("", ErrorCode.NO_ERROR, ErrorCode.CANCEL)
            return self._take_events()
        try:
            # h2 reads all frames before it returns the first event. Queued data is sent only after the last event,
            # because a later frame may have closed its stream.
            for event in self._h2.receive_data(data):
                self._on_event(event)
            if self._intake is None or self._h2.inbound_flow_control_window < self._intake.low_window_bytes:
                if self._intake is not None:
                    self._intake.on_read(self._h2.inbound_flow_control_window)
                self._credit_connection()
            if self._has_opened:
                self._has_opened = False
                self._pump_all()
        except h2.exceptions.ProtocolError as error:
            if self._h2.state_machine.state is not h2.connection.ConnectionState.CLOSED:
                self._send_goaway(error.error_code, b"")  # h2 sends no GOAWAY for a wrong preface
            self._end(str(error) or type(error).__name__, error.error_code, error.error_code)
        except Http2ConnectionError as error:
            self._fail(error)
        return self._take_events()

    def _on_event(self, event: h2.events.Event) -> None:
        match event:
            case h2.events.RequestReceived() | h2.events.ResponseReceived():
                self._on_head(event.stream_id, event.headers, event.stream_ended is not None)
            case h2.events.DataReceived():
                self._on_data(event)
            case h2.events.TrailersReceived():
                self._on_trailers(event.stream_id, event.headers)
            case h2.events.StreamEnded():
                self._on_end(event.stream_id)
            case h2.events.StreamReset():
                self._on_reset(event.stream_id, event.error_code, event.remote_reset)
            case h2.events.WindowUpdated():
                self._budgets.charge_window_update(self._sent_bytes)
                self._has_opened = True
            case h2.events.RemoteSettingsChanged():
                self._budgets.charge_idle_frame()
                self._budgets.charge_window_changes(len(self._streams), self._reads)
                self._has_opened = True
            case h2.events.SettingsAcknowledged():
                if self._settings_sent_at is None:
                    self._unacknowledged_settings = max(self._unacknowledged_settings - 1, 0)
                self._settings_sent_at = None
            case h2.events.PingReceived():
                self._budgets.charge_idle_frame()
                self._check_ping_rate()
            case h2.events.PingAckReceived():
                if event.ping_data == PROBE_PING and self._intake is not None:
                    self._intake.on_probe_acknowledged(self._now)
                elif event.ping_data == DRAIN_PING and self._drain_since is not None:
                    self._finish_draining()
            case h2.events.ConnectionTerminated():
                self._on_goaway(event)
            case _:
                self._budgets.charge_idle_frame()

    def _on_head(self, stream_id: int, headers: Any, ends: bool) -> None:
        raise NotImplementedError

    def _on_body(self, stream: Stream, data: bytes, flow_bytes: int) -> None:
        raise NotImplementedError

    def _on_end(self, stream_id: int) -> None:
        raise NotImplementedError

    def _check_ping_rate(self) -> None:
        """Raise an error if the peer pings too often. Only servers enforce this."""

    def _on_data(self, event: h2.events.DataReceived) -> None:
        flow_bytes = event.flow_controlled_length
        stream = self._streams.get(event.stream_id)
        if stream is None:
            return
        stream.received += len(event.data)
        stream.window_used += flow_bytes
        if event.data:
            self._budgets.idle_frames_left = HTTP2_IDLE_FRAMES_BUDGET
        else:
            self._budgets.charge_idle_frame()
        self._on_body(stream, event.data, flow_bytes)

    def _hand_over(self, stream: Stream, data: bytes, flow_bytes: int) -> None:
        if flow_bytes:
            stream.unacknowledged += flow_bytes
            self._events.append(DataReceived(stream.stream_id, data, flow_bytes))

    def _on_trailers(self, stream_id: int, headers: Any) -> None:
        stream = self._streams.get(stream_id)
        if stream is None:
            return
        try:
            stream.trailers = trailer_fields(self._pairs(headers))
        except MalformedError as error:
            self._reset_malformed(stream_id, error)

    def _pairs(self, headers: Any) -> Pairs:
        """Return h2's headers as pairs. Raises MalformedError if the list is too large."""
        pairs = tuple(map(tuple, headers))
        if (
            sum(len(name) + len(value) + _FIELD_OVERHEAD_BYTES for name, value in pairs)
            > self._options.header_list_bytes
        ):
            raise TooLargeError
        return pairs

    def _reset_malformed(self, stream_id: int, error: MalformedError) -> None:
        code = ErrorCode.ENHANCE_YOUR_CALM if isinstance(error, TooLargeError) else ErrorCode.PROTOCOL_ERROR
        stream = self._forget(stream_id)
        if stream is not None and stream.is_announced:
            self._events.append(StreamReset(stream_id, code, by_peer=False))
        self._send_reset(stream_id, code)
        self._budgets.charge_reset()

    def _on_reset(self, stream_id: int, error_code: int, by_peer: bool) -> None:
        stream = self._forget(stream_id)
        if stream is None:
            return
        if stream.is_announced:
            self._events.append(StreamReset(stream_id, error_code, by_peer))
        if not self._is_client:
            if by_peer:
                self._budgets.charge_cancellation(stream.head_sent, self._now - stream.opened_at)
            else:
                self._budgets.charge_reset()

    def _on_goaway(self, event: h2.events.ConnectionTerminated) -> None:
        """Handle the peer's GOAWAY. The streams that it includes may finish."""
        self._budgets.charge_idle_frame()
        self._peer_is_leaving = True
        last, code = event.last_stream_id or 0, event.error_code or 0
        self._events.append(GoawayReceived(last, code, event.additional_data or b""))
        for stream_id in [stream_id for stream_id in self._streams if stream_id > last and self._is_client]:
            self._forget(stream_id)
            self._events.append(StreamReset(stream_id, ErrorCode.REFUSED_STREAM, by_peer=True))
