"""Decides: gRPC calls on one HTTP/2 connection of ours, without I/O: whoever drives it moves bytes and wakes callers.

The blocking and the asyncio client stand on it. The trio client has a connection that the proxy shares
(`connection.py`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from dualmode import limits
from dualmode.client import status
from dualmode.client.status import CallError
from dualmode.errors import Code, RpcError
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
from dualmode.http.native import ClientConnection
from dualmode.http.options import Http2Options
from dualmode.rpc.grpc.framing import PREFIX_BYTES, Unframer, frame

#: A program's client pings a server that has been silent for so long while a call waits, and gives it up when that is
#: not answered: servers refuse pings more often than every 5 s.
CLIENT_KEEPALIVE_SECONDS: Final = 6.0
CLIENT_KEEPALIVE_TIMEOUT_SECONDS: Final = 4.0

#: What all calls on a connection may have sent ahead of who reads: the greatest that the protocol knows. Each has a
#: window of its own. A narrower one here would be filled by a few watches that nobody reads, and every other call, and
#: what the reader of such a watch asks before it reads on, would wait for ever.
CLIENT_CONNECTION_WINDOW_BYTES: Final = 2**31 - 1

#: A server that says nothing is asked whether it is there: a watch may wait for days, and a lost machine tells nobody.
OPTIONS: Final = Http2Options(
    connection_window_bytes=CLIENT_CONNECTION_WINDOW_BYTES,
    gathers_responses=True,
    keepalive_interval_seconds=CLIENT_KEEPALIVE_SECONDS,
    keepalive_timeout_seconds=CLIENT_KEEPALIVE_TIMEOUT_SECONDS,
)


class Exchange:
    """One call: the messages that have come, and how it ended. `wake` is called when there is news."""

    __slots__ = (
        "error",
        "fields",
        "http_status",
        "is_ended",
        "messages",
        "owed_bytes",
        "stream_id",
        "unframer",
        "wake",
    )

    def __init__(self, wake: Callable[[], None] | None = None) -> None:
        self.messages: deque[bytes] = deque()
        self.is_ended = False
        self.error: CallError | None = None
        self.wake = wake
        self.stream_id = 0
        self.http_status = 0
        self.fields: Pairs = ()
        self.unframer: Unframer | None = None
        #: Not credited to the server yet: it may send no more than a window ahead of who reads.
        self.owed_bytes = 0

    def end(self, error: CallError | None) -> None:
        """The first end counts."""
        if not self.is_ended:
            self.is_ended = True
            self.error = error
            if self.wake is not None:
                self.wake()

    def only_message(self) -> bytes:
        """The answer of a unary call that has ended. Raises CallError."""
        if self.error is not None:
            raise self.error
        if len(self.messages) != 1:
            raise CallError(Code.INTERNAL, f"a unary call was answered with {len(self.messages)} messages")
        return self.messages[0]

    def take(self, data: bytes) -> None:
        """A piece of the body. Raises RpcError for one that is no gRPC."""
        if self.unframer is None:
            # Nearly always one whole message, not compressed.
            size = len(data) - PREFIX_BYTES
            if size >= 0 and data[0] == 0 and int.from_bytes(data[1:PREFIX_BYTES], "big") == size:
                self.messages.append(data[PREFIX_BYTES:])
                return
            self.unframer = Unframer(None, limits.CLIENT_MESSAGE_BYTES)
        self.unframer.feed(data)
        while (message := self.unframer.take()) is not None:
            self.messages.append(message)
        if not self.unframer.buffered_bytes:
            self.unframer = None


class Session:
    """The calls on one connection. After anything that says something, the owner sends what `take_output` gives."""

    def __init__(self, now: float) -> None:
        self._http = ClientConnection(OPTIONS)
        self._http.start(now)
        self._calls: dict[int, Exchange] = {}
        self._newest_sent = 0
        self._newest = 0
        self.is_over = self._is_leaving = False
        self._reason = "transport is closing"

    @property
    def can_call(self) -> bool:
        """Whether a call may begin now."""
        return not self.is_over and self._http.can_open_stream()

    @property
    def is_full(self) -> bool:
        """Whether a call may begin when another has ended, or when the server has said how many it takes."""
        return not self.is_over and not self._is_leaving and not self._http.can_open_stream()

    def call(self, head: Fields, exchange: Exchange, message: bytes | None) -> None:
        """Begins a call. With a message it is unary; without, messages follow with `send`."""
        if message is None:
            stream_id = self._http.open_stream(head)
        else:
            stream_id = self._http.open_stream(head, frame(message), True)
        exchange.stream_id = self._newest = stream_id
        self._calls[stream_id] = exchange

    def send(self, exchange: Exchange, message: bytes) -> None:
        """A further message of a stream."""
        self._http.send_data(exchange.stream_id, frame(message))

    def end(self, exchange: Exchange) -> None:
        """No further message of a stream."""
        self._http.end_stream(exchange.stream_id)

    def cancel(self, exchange: Exchange) -> None:
        """Gives a call up; the server hears of it."""
        if self._calls.pop(exchange.stream_id, None) is not None:
            self._http.reset_stream(exchange.stream_id, ErrorCode.CANCEL)
        exchange.end(CallError(Code.CANCELLED, "the call was cancelled"))

    def read_on(self, exchange: Exchange) -> None:
        """What has come for a call is consumed."""
        if exchange.owed_bytes:
            self._http.acknowledge(exchange.stream_id, exchange.owed_bytes)
            exchange.owed_bytes = 0

    def take_output(self) -> bytes:
        """Bytes to send now. They count as sent."""
        self._newest_sent = self._newest
        return self._http.take_output()

    def receive(self, data: bytes, now: float) -> None:
        """Bytes from the server; b"" is the end."""
        self._handle(self._http.receive(data, now))
        if not data:
            self.lose(self._reason)

    def tick(self, now: float) -> None:
        """Looks at the timers, about once a second while a call waits."""
        self._handle(self._http.tick(now))

    def lose(self, reason: str) -> None:
        """The connection is gone, and all calls on it."""
        self.is_over = True
        calls, self._calls = self._calls, {}
        for stream_id, exchange in calls.items():
            exchange.end(status.lost(reason, may_have_left=stream_id <= self._newest_sent))

    def _handle(self, events: list[Event]) -> None:
        if not events:
            return
        last = events[-1]
        if type(last) is ResponseReceived and len(events) == 1:  # nearly always
            self._on_response(last)
            return
        if type(last) is ConnectionEnded:
            # Known first, so that the resets before it are seen for what they are.
            self.is_over = True
            self._reason = last.error or self._reason
        for event in events:
            kind = type(event)
            if kind is ResponseReceived:
                self._on_response(event)  # type: ignore[arg-type]
                continue
            match event:
                case DataReceived(stream_id, data, flow_bytes):
                    exchange = self._calls.get(stream_id)
                    if exchange is None:
                        self._http.acknowledge(stream_id, flow_bytes)
                    else:
                        self._take(exchange, data, flow_bytes)
                case StreamEnded(stream_id, trailers):
                    exchange = self._calls.pop(stream_id, None)
                    if exchange is not None:
                        exchange.end(status.from_trailers(exchange.http_status, exchange.fields, trailers))
                    self._http.reset_stream(stream_id, ErrorCode.CANCEL)
                case StreamReset(stream_id, error_code, by_peer):
                    exchange = self._calls.pop(stream_id, None)
                    if exchange is not None:
                        refused = by_peer and error_code == ErrorCode.REFUSED_STREAM
                        may_have_left = not refused and stream_id <= self._newest_sent
                        if self.is_over:
                            exchange.end(status.lost(self._reason, may_have_left))
                        else:
                            exchange.end(status.from_reset(error_code, may_have_left))
                case GoawayReceived(last_stream_id):
                    self._is_leaving = True
                    for stream_id in [number for number in self._calls if number > last_stream_id]:
                        self._calls.pop(stream_id).end(status.lost("the server is going away", may_have_left=False))
                case ConnectionEnded():
                    self.lose(self._reason)

    def _on_response(self, event: ResponseReceived) -> None:
        trailers = event.trailers
        if trailers is None:
            exchange = self._calls.get(event.stream_id)
        else:
            exchange = self._calls.pop(event.stream_id, None)
            self._http.reset_stream(event.stream_id, ErrorCode.CANCEL)  # what we still had to say, if we had
        if exchange is None:
            if event.flow_bytes and trailers is None:
                self._http.acknowledge(event.stream_id, event.flow_bytes)
            return
        exchange.http_status, exchange.fields = event.status, event.fields
        if event.data:
            self._take(exchange, event.data, event.flow_bytes)
        if trailers is not None:
            exchange.end(status.from_trailers(event.status, event.fields, trailers))

    def _take(self, exchange: Exchange, data: bytes, flow_bytes: int) -> None:
        exchange.owed_bytes += flow_bytes
        if exchange.http_status != 200:  # the text of some proxy on the way
            self.read_on(exchange)
            return
        try:
            exchange.take(data)
        except RpcError as error:
            self.cancel(exchange)
            exchange.error = CallError(error.code, error.message)
            return
        if not exchange.messages:
            self.read_on(exchange)  # part of a long message: nothing to consume before it is whole
        elif exchange.wake is not None:
            exchange.wake()
