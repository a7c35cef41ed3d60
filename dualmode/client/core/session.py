"""The sans-I/O state of one client connection: TLS, HTTP/2, gRPC calls and failure detection.

A driver feeds received bytes to `ConnectionSession.receive` and sends what `take_output` returns.

A request is held back until the server has shown that it is alive, first by its HTTP/2 preface and, after an idle
period, by acknowledging a probe. A frozen server or a connection that a firewall has dropped therefore fails a call
before the request is sent, and even a write can safely be retried on another connection. The request also waits
until the server has shown that it belongs to the client's cluster (`cluster_guard.py`).
"""

from __future__ import annotations

import math
from collections import deque
from io import BytesIO
from typing import TYPE_CHECKING, Final, Protocol

from dualmode.client import status
from dualmode.client.core.cluster_guard import Inquiry
from dualmode.client.reasons import Reason, cause_of
from dualmode.client.status import CallError
from dualmode.errors import Code, DualmodeError, PeerError, RpcError
from dualmode.http.interface import (
    ConnectionEnded,
    DataReceived,
    ErrorCode,
    Event,
    Fields,
    GoawayReceived,
    Pairs,
    ResponseReceived,
    StreamEnded,
    StreamReset,
)
from dualmode.http.native import frames
from dualmode.http.native.client import ClientConnection
from dualmode.http.options import Http2Options
from dualmode.rpc.grpc.framing import PREFIX_BYTES, Unframer, frame

if TYPE_CHECKING:
    from dualmode.client.core.endpoints import ServerEndpoint

#: The maximum size of a response message, as in etcd's client.
CLIENT_MESSAGE_BYTES: Final = 2**31 - 1
_LARGE_MESSAGE_BYTES: Final = 1024 * 1024

#: A connection that has been silent for this long is probed before it carries another request.
IDLE_SECONDS: Final = 1.0
#: How long a call waits for a free stream before it moves to another connection. Watches can occupy streams for days.
STREAM_WAIT_SECONDS: Final = 0.1
#: A server may stay silent for a fifth of a call's timeout, within these bounds, before it is probed. It then has the
#: same time to acknowledge the probe.
_SHORTEST_SILENCE_SECONDS: Final = 0.25
_LONGEST_SILENCE_SECONDS: Final = 2.0
#: Servers must acknowledge an empty SETTINGS frame. A PING would count against gRPC's limit on the ping rate.
_PROBE: Final = frames.build(frames.SETTINGS, 0, 0)
#: Servers treat a flood of stream resets as an attack and close the connection, so resets are paced.
_RESET_BURST: Final = 500
_RESETS_PER_TICK: Final = 30

_OPTIONS: Final = Http2Options(
    # The protocol's maximum. With less, a few unread watches would fill the window and block every other call. Each
    # stream's own window still bounds what is buffered for it.
    connection_window_bytes=2**31 - 1,
    gathers_responses=True,
    # Keepalive pings find dead connections under idle watches. Servers refuse pings less than 5 s apart.
    keepalive_interval_seconds=6.0,
    keepalive_timeout_seconds=4.0,
)


def _silence_seconds(timeout_seconds: float) -> float:
    seconds = timeout_seconds / 5
    if seconds >= _LONGEST_SILENCE_SECONDS:
        return _LONGEST_SILENCE_SECONDS
    return max(seconds, _SHORTEST_SILENCE_SECONDS)


class Waiter(Protocol):
    """A driver's means of suspending the one thread or task that waits for a call."""

    def wake(self) -> None:
        """Make `wait` return."""

    async def wait(self, timeout_seconds: float) -> None:
        """Wait until `wake` is called or the timeout passes. Returning early is allowed."""


class _NoWaiter:
    """The waiter of a call that the session itself makes."""

    def wake(self) -> None:
        """Do nothing: the session examines the call after each read."""

    async def wait(self, timeout_seconds: float) -> None:
        """Return immediately."""


class CallState:
    """The state of one gRPC call: its unsent request, the messages received and the final status."""

    __slots__ = (
        "body",
        "check_at",
        "connect_seconds",
        "error",
        "fields",
        "head",
        "http_status",
        "is_ended",
        "is_half_closed",
        "is_repeatable",
        "large",
        "messages",
        "missing_bytes",
        "silence_seconds",
        "since",
        "stream_id",
        "unacknowledged_bytes",
        "unframer",
        "waiter",
    )

    waiter: Waiter

    def __init__(
        self, head: Fields, body: bytes, timeout_seconds: float, connect_seconds: float, is_repeatable: bool
    ) -> None:
        """`body` is the framed request of a unary call, and empty for a stream."""
        self.head = head
        self.body = body
        self.is_half_closed = bool(body)
        self.connect_seconds = connect_seconds
        self.silence_seconds = _silence_seconds(timeout_seconds)
        #: Whether to fail the call as soon as the connection seems dead, so that it can be retried in time.
        self.is_repeatable = is_repeatable
        #: When the call began to wait for the server.
        self.since = 0.0
        #: When the caller must next call `ConnectionSession.check`.
        self.check_at = 0.0
        #: 0 until the request is handed to the HTTP/2 engine.
        self.stream_id = 0
        self.messages: deque[bytes] = deque()
        self.is_ended = False
        self.error: CallError | None = None
        self.http_status = 0
        self.fields: Pairs = ()
        self.unframer: Unframer | None = None
        #: The start of a large message. Unlike the unframer's bytearray, a BytesIO becomes bytes without a copy.
        self.large: BytesIO | None = None
        self.missing_bytes = 0
        #: Flow-control credit that is withheld until the caller has consumed `messages`.
        self.unacknowledged_bytes = 0

    def end(self, error: CallError | None) -> None:
        """Record the call's status and wake its caller, unless it has already ended."""
        if not self.is_ended:
            self.error = error
            self.is_ended = True
            try:
                self.waiter.wake()
            except BaseException:  # Ctrl-C must not leave another thread waiting for a call that has ended
                self.waiter.wake()
                raise

    def response(self) -> bytes:
        """Return the response of a unary call that has ended, or raise its CallError."""
        if self.error is not None:
            raise self.error
        if len(self.messages) != 1:
            raise CallError(Code.INTERNAL, f"the server sent {len(self.messages)} responses to a unary call")
        return self.messages[0]

    def feed(self, data: bytes) -> None:
        """Split response body bytes into messages. Raises RpcError if the gRPC framing is invalid."""
        if self.large is not None:
            self._feed_large(self.large, data)
            return
        if self.unframer is None:
            if len(data) >= PREFIX_BYTES and data[0] == 0:
                size_bytes = int.from_bytes(data[1:PREFIX_BYTES], "big")
                if size_bytes == len(data) - PREFIX_BYTES:
                    self.messages.append(data[PREFIX_BYTES:])
                    return
                if _LARGE_MESSAGE_BYTES <= size_bytes <= CLIENT_MESSAGE_BYTES:
                    self.large, self.missing_bytes = BytesIO(), size_bytes
                    self._feed_large(self.large, data[PREFIX_BYTES:])
                    return
            self.unframer = Unframer(None, CLIENT_MESSAGE_BYTES)
        self.unframer.feed(data)
        while (message := self.unframer.take()) is not None:
            self.messages.append(message)
        if not self.unframer.buffered_bytes:
            self.unframer = None

    def _feed_large(self, large: BytesIO, data: bytes) -> None:
        taken_bytes = large.write(data[: self.missing_bytes])
        self.missing_bytes -= taken_bytes
        if not self.missing_bytes:
            self.messages.append(large.getvalue())
            self.large = None
            self.feed(data[taken_bytes:])


class ConnectionSession:
    """The calls on one connection to a server."""

    def __init__(self, server: ServerEndpoint, now: float) -> None:
        self.server = server
        #: Whether the connection is finished and the driver must close its socket.
        self.is_over = False
        #: Whether the server failed to respond in time. The connection gets no new calls until it does.
        self.is_suspect = False
        #: Whether a call has given up waiting for a free stream, and no stream has closed since.
        self.is_saturated = False
        #: Whether the driver has established the socket.
        self.is_connected = False
        #: Cancelled calls whose streams are yet to be reset. Any thread or finalizer may append to it.
        self.cancelled: deque[CallState] = deque()
        self._http = ClientConnection(_OPTIONS)
        self._http.start(now)
        self._calls: dict[int, CallState] = {}
        #: Calls that have not been sent yet, in order.
        self._held: dict[CallState, None] = {}
        self._newest_stream = self._newest_sent_stream = 0
        self._resets_left = _RESET_BURST
        self._is_greeted = self._is_verified = self._is_leaving = self._must_probe = False
        self._received_at = self._stream_freed_at = now
        self._probed_at: float | None = None
        self._reason = "transport is closing"
        self._guard = server.guard
        #: The ID that the server reported, which may be 0, or None until the guard has admitted the connection.
        self._cluster_id: int | None = None
        self._inquiry = Inquiry()
        self._inquiry_call: CallState | None = None
        self._tls = None
        if server.tls is not None:
            try:
                self._tls = server.tls.session(now, server.url.host or "localhost")
                self._tls.start()
            except (OSError, ValueError, DualmodeError) as error:
                self.lose(status.describe_failure(error))

    @property
    def is_usable(self) -> bool:
        """Whether the connection may be given new calls."""
        return not (self.is_over or self._is_leaving or self.is_suspect) and self._resets_left > 0

    @property
    def has_failed_handshake(self) -> bool:
        """Whether the connection ended before its TLS handshake was complete."""
        return self.is_over and self._tls is not None and not self._tls.is_established

    @property
    def has_free_stream(self) -> bool:
        """Whether a new call would not have to wait for another to finish, as far as is known."""
        return not self._is_greeted or self._http.can_open_stream()

    @property
    def call_count(self) -> int:
        """The number of the callers' calls that are in flight or waiting to be sent."""
        own = self._inquiry_call
        return len(self._calls) + len(self._held) - (own is not None and not own.is_ended)

    @property
    def has_unsent_call(self) -> bool:
        """Whether the next `take_output` would make a request count as sent."""
        return self._newest_stream > self._newest_sent_stream

    @property
    def _is_cleared(self) -> bool:
        """Whether requests need not wait for the server's cluster ID."""
        return self._cluster_id is not None or not self._guard.is_active

    def start(self, exchange: CallState, now: float) -> None:
        """Send a call, or hold it back until the server has responded and a stream is free."""
        exchange.since = now
        if self._cluster_id:
            self._close_if_client_moved()
        if self.is_over or self._is_leaving:
            exchange.end(status.lost(self._reason, may_have_left=False))
            return
        if self._is_verified and now - self._received_at > IDLE_SECONDS:
            self._is_verified = False
            self._probe(now)
        if self._is_verified and not self._held and self._is_cleared and self._http.can_open_stream():
            self._open(exchange, now)
        else:
            self._held[exchange] = None
            exchange.check_at = self._held_until(exchange)
            if self._is_verified and not self._is_cleared:
                self._identify(now)

    def send(self, exchange: CallState, data: bytes, is_last: bool, now: float) -> None:
        """Send framed messages on a stream, and expect a response. `is_last` closes the sending side."""
        exchange.is_half_closed = is_last
        if not exchange.stream_id:
            exchange.body += data
        elif exchange.stream_id in self._calls:
            self._http.send_data(exchange.stream_id, data, is_last)
            exchange.since, exchange.check_at = now, now + exchange.silence_seconds
            exchange.waiter.wake()

    def acknowledge(self, exchange: CallState) -> None:
        """Return flow-control credit for everything that the call has received."""
        if exchange.unacknowledged_bytes:
            self._http.acknowledge(exchange.stream_id, exchange.unacknowledged_bytes)
            exchange.unacknowledged_bytes = 0

    def check(self, exchange: CallState, now: float) -> bool:
        """Run the timers of a waiting call. Return True if the caller must start it on another connection."""
        if exchange.is_ended:
            return False
        if exchange.stream_id:
            self._check_silence(exchange, now)
            return False
        if self.is_over:  # `_refuse` has released the call
            return True
        exchange.check_at = self._held_until(exchange)
        if now < exchange.check_at:
            return False
        if self._is_verified and self._is_cleared:
            self.is_saturated = True
            del self._held[exchange]
            return True
        self._give_up(exchange, self.not_sent(status.SILENCE))
        return False

    def expire(self, exchange: CallState, now: float) -> None:
        """Fail a call whose deadline has passed."""
        error = CallError(Code.DEADLINE_EXCEEDED, "context deadline exceeded", may_have_left=exchange.stream_id > 0)
        if not self.is_connected:
            error = self.not_sent(status.SILENCE)
        if self._is_greeted and self._received_at > exchange.since and self._probed_at is None:
            self._cancel(exchange, error)
        else:
            self._probe(now)
            self._give_up(exchange, error)

    def take_output(self) -> bytes:
        """Return the bytes to write to the connected socket. From now on their requests count as sent."""
        self.is_connected = True
        while self.cancelled and self._resets_left > 0:
            self._cancel(self.cancelled.popleft(), status.cancelled())
        self._newest_sent_stream = self._newest_stream
        data = self._http.take_output()
        if self._must_probe:
            self._must_probe = False
            data += _PROBE
        if self._tls is None:
            return data
        try:
            self._tls.send(data)
        except PeerError as error:
            self.lose(str(error))
        return self._tls.take_output()

    def receive(self, data: bytes, now: float) -> None:
        """Process bytes from the socket. Empty `data` means that the server closed the connection."""
        is_closed = not data
        if self._tls is not None:
            try:
                data = self._tls.receive(data)
            except PeerError as error:
                self.lose(str(error), is_tls_failure=not is_closed)
                return
            is_closed = is_closed or self._tls.is_closed_by_peer
        if data:
            self._received_at, self._probed_at = now, None
            was_verified = self._is_verified
            self._is_greeted = self._is_verified = self.server.has_responded = True
            self.is_suspect = False
            self._handle(self._http.receive(data, now))
            if self._held or self._inquiry_call is not None:
                self._open_held(now, was_verified)
        if is_closed:
            hint = (
                ": the server closed the connection without responding; it may require https:// or a certificate, "
                "or be waiting to start"
            )
            if self._tls is not None:
                hint += "; or the client's certificate may be revoked or not allowed, which the server logs"
            self.lose(self._reason if self._is_greeted else self._reason + hint)

    def tick(self, now: float) -> None:
        """Run the connection's timers. The driver calls this about once a second."""
        self._handle(self._http.tick(now))
        self._close_if_client_moved()
        if self._held and self._is_verified:
            self._open_held(now, True)
        own = self._inquiry_call
        if not self.is_usable and not self._held and all(one.is_ended or one is own for one in self._calls.values()):
            self.lose(self._reason)
        self._resets_left = min(self._resets_left + _RESETS_PER_TICK, _RESET_BURST)

    def lose(self, reason: str, *, is_tls_failure: bool = False) -> None:
        """Mark the connection as finished and fail all its calls."""
        if not self.is_over:
            self.is_over, self._reason = True, reason
            self.server.tls_failure = self.not_sent(reason).message if is_tls_failure else ""
        if self._cluster_id is None:
            self._guard.note_unusable(self.server.url)
        calls, self._calls = self._calls, {}
        for stream_id, exchange in calls.items():
            exchange.end(status.lost(reason, may_have_left=stream_id <= self._newest_sent_stream))
        self._fail_held(reason)

    def not_sent(self, reason: str) -> CallError:
        """Return the error of a call that never reached the server."""
        message = f"connection error: {self.server.url}: {reason}"
        return status.lost(Reason(message, cause_of(reason)), may_have_left=False)

    def _open(self, exchange: CallState, now: float) -> None:
        stream_id = self._http.open_stream(exchange.head, exchange.body, exchange.is_half_closed)
        exchange.stream_id = self._newest_stream = stream_id
        exchange.body = b""
        exchange.since, exchange.check_at = now, now + exchange.silence_seconds
        self._calls[stream_id] = exchange

    def _open_held(self, now: float, was_verified: bool) -> None:
        if not self._is_cleared:
            self._identify(now)
            if self._cluster_id is None:
                return
            was_verified = False
        while self._held and self._http.can_open_stream():
            exchange = next(iter(self._held))
            del self._held[exchange]
            if not exchange.is_ended:
                self._stream_freed_at = now
                self._open(exchange, now)
                exchange.waiter.wake()  # its next check may now be due earlier
        if not was_verified:
            self._stream_freed_at = now
            for exchange in self._held:
                exchange.check_at = self._held_until(exchange)
                exchange.waiter.wake()

    def _identify(self, now: float) -> None:
        """Take the next step towards the server's cluster ID, and close the connection if the guard refuses it."""
        if self.is_over or self._is_leaving:
            return
        inquiry, call = self._inquiry, self._inquiry_call
        if call is not None:
            if not call.is_ended and (inquiry.is_unary or not call.messages):
                return
            self._inquiry_call = None
            self._cancel(call, status.cancelled())
            try:
                cluster_id = inquiry.conclude(call.messages[0] if call.messages else None, call.error)
            except CallError as error:
                self._inquiry = Inquiry()
                self._is_leaving = error.is_from_intermediary  # A new connection may reach a member.
                self._fail_held(error.message, error)
                return
            if cluster_id is not None:
                if reason := self._guard.admit(self.server.url, cluster_id, inquiry.revision):
                    self._refuse(reason, now)
                else:
                    self._cluster_id = cluster_id
                return
        if self._http.can_open_stream():
            head = self.server.heads.head(inquiry.path, (), None)
            call = self._inquiry_call = CallState(head, frame(inquiry.request), 0.0, 0.0, True)
            call.waiter, call.is_half_closed = _NoWaiter(), inquiry.is_unary
            self._open(call, now)

    def _refuse(self, reason: str, now: float) -> None:
        """Close a connection to another cluster. If that may be a stray backend, its calls dial the endpoint again."""
        if self._guard.rule.is_undecided(self.server.url):
            held, self._held = self._held, {}
            for exchange in held:
                exchange.check_at = now
                exchange.waiter.wake()
        self.lose(reason)

    def _close_if_client_moved(self) -> None:
        """Close a connection to a cluster that the client has left, so that it never uses two at once."""
        if self._cluster_id and self._cluster_id != self._guard.rule.cluster_id:
            self.lose("the client has moved to another cluster")

    def _held_until(self, exchange: CallState) -> float:
        if not self._is_cleared:
            return exchange.since + exchange.connect_seconds
        if self._is_verified:
            return max(exchange.since, self._stream_freed_at) + STREAM_WAIT_SECONDS
        return exchange.since + (exchange.silence_seconds if self._is_greeted else exchange.connect_seconds)

    def _fail_held(self, reason: str, cause: CallError | None = None) -> None:
        held, self._held = self._held, {}
        for exchange in held:
            if cause is not None and cause.retry_after_seconds is not None:
                exchange.end(CallError(cause.code, reason, may_have_left=False, trailers=cause.trailers))
            else:
                exchange.end(self.not_sent(reason))

    def _check_silence(self, exchange: CallState, now: float) -> None:
        """Tell a slow call from a dead connection by probing the server."""
        silence_seconds = exchange.silence_seconds
        due_at = max(self._received_at, exchange.since) + silence_seconds
        if now >= due_at:
            due_at = self._probe(now) + silence_seconds
        if now < due_at:
            exchange.check_at = due_at
        elif exchange.is_repeatable:
            reason = f"{self.server.url} stopped responding"
            self._give_up(exchange, status.lost(reason, may_have_left=True, is_silence=True))
        else:
            self.is_suspect = True
            exchange.check_at = now + silence_seconds

    def _probe(self, now: float) -> float:
        """Send a probe unless one is outstanding, and return when it was sent."""
        if self._probed_at is None:
            self._probed_at, self._must_probe = now, self._is_greeted
        return self._probed_at

    def _give_up(self, exchange: CallState, error: CallError) -> None:
        self.is_suspect = True
        self._cancel(exchange, error)
        if not self.call_count:
            self.lose(error.message)

    def _cancel(self, exchange: CallState, error: CallError) -> None:
        self._held.pop(exchange, None)
        if self._calls.get(exchange.stream_id) is exchange:
            self._resets_left -= 1
            self._remove(exchange.stream_id)
        exchange.end(error)

    def _remove(self, stream_id: int) -> CallState | None:
        """Forget a stream, and reset it if either side is still open."""
        self.is_saturated = False
        self._http.reset_stream(stream_id, ErrorCode.CANCEL)
        return self._calls.pop(stream_id, None)

    def _handle(self, events: list[Event]) -> None:
        if not events:
            return
        last = events[-1]
        if type(last) is ConnectionEnded:
            # Recorded first, so that the resets before it are reported as a lost connection.
            self.is_over = True
            self._reason = last.error or self._reason
        for event in events:
            if type(event) is ResponseReceived:
                self._on_response(event)
                continue
            match event:
                case DataReceived(stream_id, data, flow_bytes):
                    if (exchange := self._calls.get(stream_id)) is not None:
                        self._on_data(exchange, data, flow_bytes)
                case StreamEnded(stream_id, trailers):
                    if (exchange := self._remove(stream_id)) is not None:
                        self._on_end(exchange, trailers)
                case StreamReset(stream_id, error_code, by_peer):
                    self._on_reset(stream_id, error_code, by_peer)
                case GoawayReceived(last_stream_id):
                    self._is_leaving = True
                    for stream_id in [number for number in self._calls if number > last_stream_id]:
                        self._calls.pop(stream_id).end(status.lost("the server is going away", may_have_left=False))
                    self._fail_held("the server is going away")
                case ConnectionEnded():
                    self.lose(self._reason)

    def _on_response(self, event: ResponseReceived) -> None:
        trailers = event.trailers
        exchange = self._calls.get(event.stream_id) if trailers is None else self._remove(event.stream_id)
        if exchange is None:
            return
        exchange.http_status, exchange.fields = event.status, event.fields
        if event.data:
            self._on_data(exchange, event.data, event.flow_bytes)
        if trailers is not None:
            self._on_end(exchange, trailers)

    def _on_end(self, exchange: CallState, trailers: Pairs) -> None:
        error = status.from_trailers(exchange.http_status, exchange.fields, trailers)
        if error is not None and error.is_from_intermediary:
            self._retire(exchange, error.message)
        elif error is not None and (error.code, error.message) == (Code.UNAVAILABLE, status.UNSENT):
            error.may_have_left = False
        exchange.end(error)

    def _retire(self, exchange: CallState, reason: str) -> None:
        """Take no new calls after a response that is no member's, since a new connection may reach one."""
        if exchange is not self._inquiry_call:  # a gateway may admit only the methods that the program calls
            self._is_leaving = True
            self._fail_held(reason)

    def _on_data(self, exchange: CallState, data: bytes, flow_bytes: int) -> None:
        exchange.unacknowledged_bytes += flow_bytes
        if exchange.http_status == 200:  # any other body is the error page of an HTTP proxy
            if not self._guard.is_active and exchange.unframer is None and exchange.large is None:
                self._cluster_id = self._guard.learn(data, PREFIX_BYTES)
            try:
                exchange.feed(data)
            except RpcError as error:
                self._retire(exchange, error.message)
                self._cancel(exchange, status.of_intermediary(error.code, error.message))
                return
        if not exchange.messages:
            self.acknowledge(exchange)  # the caller cannot consume part of a message
            return
        if not exchange.is_half_closed:
            exchange.check_at = math.inf  # a stream may now be silent for any length of time
        if exchange.stream_id in self._calls:  # otherwise the call is about to end, which wakes its caller
            exchange.waiter.wake()

    def _on_reset(self, stream_id: int, error_code: int, by_peer: bool) -> None:
        if (exchange := self._remove(stream_id)) is None:
            return
        is_refused = by_peer and error_code == ErrorCode.REFUSED_STREAM
        may_have_left = not is_refused and stream_id <= self._newest_sent_stream
        if self.is_over:
            exchange.end(status.lost(self._reason, may_have_left))
        else:
            exchange.end(status.from_reset(error_code, may_have_left))
