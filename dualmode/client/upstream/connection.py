"""A raw HTTP/2 client connection on trio, which delivers responses through callbacks.

It deals in headers, bytes and trailers, and knows nothing of gRPC. The proxy forwards on it without a task per call,
and `calls.py` builds calls on it. Sending never blocks, and the socket is always read (RFC 9113 section 5.2.2): a
server that waits for its output to be read might otherwise never read the requests.

A request may be sent again only if it provably has not reached the server: its bytes were still unsent when the
connection failed, the server refused the stream (RFC 9113 section 8.7), or the server's GOAWAY names a lower last
stream (section 6.8).
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable
from typing import Any, Protocol

import trio

from dualmode import limits
from dualmode.edge.flusher import Flusher, FlusherMember
from dualmode.edge.polling import Polling
from dualmode.edge.socket_stream import SocketStream
from dualmode.errors import PeerError
from dualmode.http.interface import (
    ConnectionEnded,
    DataReceived,
    ErrorCode,
    Event,
    Fields,
    GoawayReceived,
    HttpClientConnection,
    Pairs,
    ResponseReceived,
    ResponseStarted,
    StreamDrained,
    StreamEnded,
    StreamReset,
)
from dualmode.http.native.client import ClientConnection
from dualmode.runtime import log
from dualmode.urls import Url

_log = log.get("client", __name__)


class ResponseSink(Protocol):
    """The receiver of one response. The connection's task calls its methods, which must not block or raise."""

    def on_head(self, status: int, fields: Pairs) -> None:
        """Receive the response headers."""

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        """Receive body bytes. Call `acknowledge` once they are consumed."""

    def on_end(self, trailers: Pairs) -> None:
        """Receive the trailers that end the response."""

    def on_response(self, status: int, fields: Pairs, data: bytes, trailers: Pairs) -> None:
        """Receive a complete response, instead of the three calls above. Its bytes are already acknowledged."""

    def on_reset(self, error_code: int, may_have_left: bool, reason: str) -> None:
        """Learn that the stream was reset. `reason` is empty unless the whole connection failed."""

    def on_drained(self) -> None:
        """Learn that the stream's unsent bytes have fallen below the low-water mark."""


class SharedRounds:
    """Lets a proxy's upstream connections take part in the read rounds of its server.

    A forwarded call then needs no pass through trio's scheduler, and the requests of one round share one write.
    `polling` must run for as long as the connections are open.
    """

    def __init__(self, polling: Polling, flusher: Flusher) -> None:
        self.polling = polling
        self._flusher = flusher
        self._deferred: list[UpstreamConnection] = []

    def defer_flush(self, connection: UpstreamConnection) -> bool:
        """Flush `connection` at the end of the current round. Return False if no round is in progress."""
        if not self._flusher.read_rounds.call_at_end(self._flush_deferred):
            return False
        self._deferred.append(connection)
        return True

    def _flush_deferred(self) -> None:
        deferred, self._deferred = self._deferred, []
        with self._flusher:
            for connection in deferred:
                connection.flush()


class UpstreamConnection(FlusherMember):
    """An established connection, created by `connect`. It takes new streams while `is_open` is true."""

    def __init__(self, socket_stream: SocketStream, http: HttpClientConnection, target: Url, flusher: Flusher) -> None:
        super().__init__()
        self.target = target
        #: Set when no new stream can be opened, because the server is going away or the connection has closed.
        self.leaving = trio.Event()
        #: Set when the connection has closed.
        self.ended = trio.Event()
        #: Set when the first bytes arrive from the server.
        self.greeted = trio.Event()
        self._socket_stream = socket_stream
        self._http: ClientConnection | HttpClientConnection = http
        self._flusher = flusher
        self._sinks: dict[int, ResponseSink] = {}
        self._is_over = False
        self._abort_at = math.inf
        self._newest_stream = 0
        self._newest_sent_stream = 0
        #: Whether the connection stopped taking streams by a graceful GOAWAY, and whether the server sent it. That is
        #: no sign of a failure: servers also retire connections because of their age.
        self.is_retired = self.is_retired_by_server = False
        #: The client that holds the server's resources on this connection, or None. See `reserve`.
        self.reserved_for: object = None
        self._reservations = 0
        #: How many streams either side has reset. A server counts both kinds against its flood protection.
        self.cancelled_streams = 0
        self._stream_allowance = sys.maxsize
        #: If set, the connection joins these rounds after its next read. It must not be changed afterwards.
        self.rounds: SharedRounds | None = None
        self._handover: trio.Event | None = None
        self._polling_error: Exception | None = None
        #: The number of responses that wait for memory. The connection stays narrow while there are any.
        self.withheld_responses = 0
        self._is_narrow = self._was_memory_short = False
        self._is_greeted = False
        self._reason = "transport is closing"
        #: The cause of a failure before the server's first bytes. In TLS 1.3, a certificate is rejected only then.
        self.early_failure: BaseException | None = None
        #: When bytes last arrived from the server.
        self.received_at = trio.current_time()
        self._when_capacity: list[Callable[[], None]] = []
        self._at_flush: list[Callable[[], None]] = []
        self._after_read: list[Callable[[], None]] = []

    @property
    def is_open(self) -> bool:
        """Whether the connection still takes new streams, subject to `can_open_stream`."""
        return not self.leaving.is_set()

    @property
    def reason(self) -> str:
        """Why the connection closed."""
        return self._reason

    # --- Sending ---------------------------------------------------------------------------------------------

    @property
    def can_open_stream(self) -> bool:
        """Whether the connection is open and below its limit on concurrent streams."""
        is_allowed = len(self._sinks) + self.cancelled_streams < self._stream_allowance
        return is_allowed and self.is_open and self._http.can_open_stream()

    @property
    def has_free_stream(self) -> bool:
        """Whether the server would accept another stream, regardless of `allow_streams`."""
        return self.is_open and self._http.can_open_stream()

    def allow_streams(self, count: int) -> None:
        """Limit the sum of open and cancelled streams to `count`."""
        self._stream_allowance = count
        with self._flusher:
            self._check_capacity()

    def reserve(self, client: object) -> bool:
        """Mark the connection as used up by `client` until `release`. Return False if another client has done so."""
        if self.reserved_for is not None and self.reserved_for is not client:
            return False
        self.reserved_for = client
        self._reservations += 1
        return True

    def release(self) -> None:
        """Undo one successful `reserve`."""
        self._reservations -= 1
        if not self._reservations:
            self.reserved_for = None

    @property
    def completed_streams(self) -> int:
        """The number of streams that the server has ended."""
        return (self._newest_stream + 1) // 2 - self.cancelled_streams - len(self._sinks)

    @property
    def open_streams(self) -> int:
        return len(self._sinks)

    def open_stream(self, head: Fields, sink: ResponseSink, body: bytes = b"", end: bool = False) -> int:
        """Send request headers, pseudo-headers first, and optionally a body. Requires `has_free_stream`."""
        stream_id = self._http.open_stream(head, body, end)
        self._sinks[stream_id] = sink
        self._newest_stream = stream_id
        self._flusher.mark(self)
        return stream_id

    def send_data(self, stream_id: int, data: bytes, end: bool = False) -> None:
        """Send body bytes. A caller that sends a lot must monitor `unsent_bytes`."""
        self._http.send_data(stream_id, data, end)
        self._flusher.mark(self)

    def end_stream(self, stream_id: int, trailers: Fields | None = None) -> None:
        """Close the sending side of a stream."""
        self._http.end_stream(stream_id, trailers)
        self._flusher.mark(self)

    def reset_stream(self, stream_id: int, error_code: int = ErrorCode.CANCEL) -> None:
        """Reset a stream. Its sink receives no further calls."""
        if self._sinks.pop(stream_id, None) is not None:
            self.cancelled_streams += 1
            self._http.reset_stream(stream_id, error_code)
            self._flusher.mark(self)
            self._check_capacity()

    def acknowledge(self, stream_id: int, flow_bytes: int) -> None:
        """Return flow-control credit for consumed bytes."""
        self._http.acknowledge(stream_id, flow_bytes)
        self._flusher.mark(self)

    def grant(self, stream_id: int, size_bytes: int) -> None:
        """Enlarge a stream's window by exactly `size_bytes`. A stream uses either this or `acknowledge`."""
        self._http.grant(stream_id, size_bytes)
        self._flusher.mark(self)

    def narrow(self) -> None:
        """Let responses send only their first bytes before they are acknowledged, until memory is no longer short."""
        self._was_memory_short = True
        if not self._is_narrow:
            self._is_narrow = True
            self._http.set_narrow(True)
            self._flusher.mark(self)

    @property
    def has_backlog(self) -> bool:
        """Whether the server has more to send than this process is taking."""
        return self._is_narrow or self.withheld_responses > 0

    def _widen_if_calm(self) -> None:
        if self._is_narrow and not self._was_memory_short and not self.withheld_responses:
            self._is_narrow = False
            self._http.set_narrow(False)
        self._was_memory_short = False

    def unsent_bytes(self, stream_id: int) -> int:
        """Return the bytes queued for a stream plus those in the socket's send queue."""
        return self._http.unsent_bytes(stream_id) + self._socket_stream.unsent_bytes

    @property
    def waiting_bytes(self) -> int:
        """The bytes of all streams that wait for flow-control credit, plus those in the socket's send queue."""
        return self._socket_stream.unsent_bytes + sum(map(self._http.unsent_bytes, self._sinks))

    def when_capacity(self, call: Callable[[], None]) -> None:
        """Call `call` once, when a stream can be opened again or the connection has closed."""
        self._when_capacity.append(call)

    def at_flush(self, call: Callable[[], None]) -> None:
        """Call `call` once, before the next write.

        A request that arrives in chunks during one loop iteration can be opened there and sent as a whole.
        """
        self._at_flush.append(call)
        self._flusher.mark(self)

    def after_read(self, call: Callable[[], None]) -> None:
        """Call `call` once, after all events of the current read are delivered. Only a sink's method may call this."""
        self._after_read.append(call)

    def close(self) -> None:
        """Close the connection gracefully. Open streams may finish, unless the `should_move` of their sink says so."""
        if self.is_open:
            self.is_retired = True
            self.leaving.set()
            for stream_id, sink in list(self._sinks.items()):
                if stream_id in self._sinks and getattr(sink, "should_move", bool)():
                    self.reset_stream(stream_id)
                    self._notify(sink.on_reset, ErrorCode.CANCEL, True, "the connection was retired")
            self._http.close()
            self._flusher.mark(self)

    def abort(self, reason: str = "") -> None:
        """Abort the connection immediately."""
        self._reason = reason or self._reason
        self.leaving.set()
        self._stop_polling()
        self._socket_stream.abort()

    # --- The task --------------------------------------------------------------------------------------------

    async def run(self, first: bytes) -> None:
        """Read the connection until it closes. `first` arrived with the TLS handshake. Raises only trio.Cancelled."""
        try:
            self._http.start(trio.current_time())
            self._flusher.mark(self)
            await self._receive(first)
        except PeerError as error:
            self._reason = str(error)
            self.early_failure = None if self._is_greeted else error.__cause__
        except (OSError, trio.ClosedResourceError) as error:
            self._reason = getattr(error, "strerror", None) or self._reason
        except Exception:
            _log.exception(
                "connection to a server failed; this is a bug in dualmode, please report it", server=str(self.target)
            )
        finally:
            self._forget()

    async def _receive(self, first: bytes) -> None:
        data: bytes | None = first
        while self._process(data, trio.current_time()):
            rounds = self.rounds
            if rounds is not None:
                await self._receive_polled(rounds.polling)
                return
            data = await self._socket_stream.receive()

    def _process(self, data: bytes | None, now: float) -> bool:
        """Handle one read, which is None at the end of the stream. Return whether to keep reading."""
        if data == b"":  # TLS has no complete record yet
            return True
        self.received_at = now
        with self._flusher:
            self._handle(self._http.receive(data or b"", now))
            self._flusher.mark(self)
        if data is None or self._socket_stream.is_finishing:
            return False
        if not self._is_greeted:
            self._is_greeted = True
            self.greeted.set()
        return True

    async def _receive_polled(self, polling: Polling) -> None:
        """Let `polling` handle the reads until the connection ends."""
        handover = self._handover = trio.Event()
        polling.watch(self._socket_stream.sock, self._on_readable, is_urgent=True)
        try:
            await handover.wait()
        finally:
            self._stop_polling()
        error = self._polling_error
        if error is not None:
            raise error

    def _on_readable(self) -> None:
        assert self.rounds is not None
        try:
            if not self._process(self._socket_stream.receive_now(), self.rounds.polling.now):
                self._stop_polling()
        except Exception as error:
            self._stop_polling(error)

    def _stop_polling(self, error: Exception | None = None) -> None:
        """Hand the connection back to its task, if it is being polled."""
        handover, rounds = self._handover, self.rounds
        if handover is not None and rounds is not None:
            self._handover, self._polling_error = None, error
            rounds.polling.forget(self._socket_stream.sock)
            handover.set()

    def _handle(self, events: list[Event]) -> None:
        if events and isinstance(events[-1], ConnectionEnded):
            # Recorded first, so that the resets before it are reported as a lost connection.
            self._is_over = True
            self.leaving.set()
            self._reason = events[-1].error or self._reason
            if self._newest_stream > self._newest_sent_stream:
                self._http.take_output()  # These requests are reported as unsent, so they must never be sent.
        for event in events:
            if type(event) is ResponseReceived:
                stream_id = event.stream_id
                sink = self._sinks.get(stream_id)
                try:
                    self._on_response(event, sink)
                except Exception:
                    self._fail_stream(stream_id, sink)
            else:
                self._handle_rarer(event)
        if self._after_read:
            self._after_read = self._notify_all(self._after_read)

    def _handle_rarer(self, event: Event) -> None:
        stream_id: int = getattr(event, "stream_id", 0)
        sink = self._sinks.get(stream_id)
        try:
            match event:
                case DataReceived(_, data, flow_bytes):
                    if sink is not None:
                        sink.on_data(data, flow_bytes)
                    else:
                        self._http.acknowledge(stream_id, flow_bytes)
                case ResponseStarted(_, status, fields):
                    if sink is not None:
                        sink.on_head(status, fields)
                case StreamEnded(_, trailers):
                    if sink is not None:
                        del self._sinks[stream_id]
                        sink.on_end(trailers)
                    # The server no longer reads the request. This does nothing if the request is complete.
                    self._http.reset_stream(stream_id, ErrorCode.CANCEL)
                    self._check_capacity()
                case StreamReset(_, error_code, by_peer):
                    self._on_reset(stream_id, error_code, by_peer)
                case StreamDrained():
                    if sink is not None:
                        sink.on_drained()
                case GoawayReceived(last_stream_id, error_code):
                    self._on_goaway(last_stream_id, error_code)
        except Exception:
            self._fail_stream(stream_id, sink)

    def _on_response(self, event: ResponseReceived, sink: ResponseSink | None) -> None:
        stream_id, trailers = event.stream_id, event.trailers
        if trailers is None:
            if sink is not None:
                sink.on_head(event.status, event.fields)
                if event.flow_bytes:
                    sink.on_data(event.data, event.flow_bytes)
            elif event.flow_bytes:
                self._http.acknowledge(stream_id, event.flow_bytes)
            return
        if sink is not None:
            del self._sinks[stream_id]
            sink.on_response(event.status, event.fields, event.data, trailers)
        self._http.reset_stream(stream_id, ErrorCode.CANCEL)  # as after StreamEnded
        if self._when_capacity:
            self._check_capacity()

    def _fail_stream(self, stream_id: int, sink: ResponseSink | None) -> None:
        """Log the exception of a stream's sink and end that stream, so that the others are unaffected."""
        _log.exception("a call failed; this is a bug in dualmode, please report it", server=str(self.target))
        self.reset_stream(stream_id)
        if sink is not None:
            self._notify(sink.on_reset, ErrorCode.INTERNAL_ERROR, True, "")

    def _on_reset(self, stream_id: int, error_code: int, by_peer: bool) -> None:
        sink = self._sinks.pop(stream_id, None)
        if sink is not None:
            refused = by_peer and error_code == ErrorCode.REFUSED_STREAM
            reason = self._reason if self._is_over else ""
            if not refused:
                self.cancelled_streams += 1
            sink.on_reset(error_code, not refused and stream_id <= self._newest_sent_stream, reason)
        self._check_capacity()

    def _on_goaway(self, last_stream_id: int, error_code: int) -> None:
        if self.is_open and error_code == ErrorCode.NO_ERROR:
            self.is_retired = self.is_retired_by_server = True
        self.leaving.set()
        for stream_id in [number for number in self._sinks if number > last_stream_id]:
            sink = self._sinks.pop(stream_id)
            self._notify(sink.on_reset, ErrorCode.REFUSED_STREAM, False, "the server is going away")
        self._check_capacity()

    def _check_capacity(self) -> None:
        if self._when_capacity and (not self.is_open or self.can_open_stream):
            waiting, self._when_capacity = self._when_capacity, []
            self._notify_all(waiting)

    def flush(self) -> None:
        """Write the engine's output. The flusher calls this."""
        if self.rounds is not None and self.rounds.defer_flush(self):
            return
        if self._at_flush:
            self._at_flush = self._notify_all(self._at_flush)
        self.is_dirty = False
        try:
            data = self._http.take_output()
            if data and not self._socket_stream.is_broken:
                self._newest_sent_stream = self._newest_stream
                self._socket_stream.send(data)
            if self._http.is_finished and not self._socket_stream.is_finishing:
                self.leaving.set()
                self._abort_at = trio.current_time() + limits.LINGER_SECONDS
                self._socket_stream.finish()
        except Exception:
            _log.exception(
                "connection to a server failed; this is a bug in dualmode, please report it", server=str(self.target)
            )
            self.abort()

    async def check_timers(self) -> None:
        """Enforce the keepalive, SETTINGS and close timeouts. Runs as a task alongside `run`."""
        while not self.ended.is_set():
            with trio.move_on_after(limits.TICK_SECONDS):
                await self.ended.wait()
            now = trio.current_time()
            if now >= self._abort_at:
                self.abort()
                continue
            if (tls := self._socket_stream.tls) is not None and (reason := tls.distrust()):
                self.abort(reason)
                continue
            with self._flusher:
                try:
                    self._widen_if_calm()
                    self._handle(self._http.tick(now))
                except Exception:
                    _log.exception(
                        "connection to a server failed; this is a bug in dualmode, please report it",
                        server=str(self.target),
                    )
                    self.abort()
                self._flusher.mark(self)

    def sent_all(self) -> None:
        """Notify the sinks that the socket's send queue is empty."""
        with self._flusher:
            for sink in list(self._sinks.values()):
                self._notify(sink.on_drained)

    def _forget(self) -> None:
        self.leaving.set()
        self.is_dirty = True  # keeps the flusher from scheduling this connection again
        self._socket_stream.abort()
        sinks, self._sinks = self._sinks, {}
        for stream_id, sink in sinks.items():
            self._notify(sink.on_reset, ErrorCode.CANCEL, stream_id <= self._newest_sent_stream, self._reason)
        self._check_capacity()
        self._at_flush = self._notify_all(self._at_flush)
        self.ended.set()

    def _notify_all(self, calls: list[Callable[[], None]]) -> list[Callable[[], None]]:
        """Run all callbacks, including those appended meanwhile, and return an empty list to replace `calls`."""
        for call in calls:
            self._notify(call)
        return []

    def _notify(self, call: Callable[..., None], *args: Any) -> None:
        """Run a callback and log its exception, so that one failure does not affect the other streams."""
        try:
            call(*args)
        except Exception:
            _log.exception("a call failed; this is a bug in dualmode, please report it", server=str(self.target))
