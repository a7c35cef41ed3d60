"""WebSockets (RFC 6455) for the routes of the JSON gateway, so that web pages can watch.

An upgrade request becomes one POST. Each incoming message is the next object of its body, and each line of the response
is a text message. The socket closes when the response ends, and closing the socket cancels the call.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

from wsproto.connection import Connection, ConnectionState, ConnectionType
from wsproto.events import CloseConnection, Event, Message, Ping, TextMessage
from wsproto.frame_protocol import CloseReason
from wsproto.utilities import LocalProtocolError, RemoteProtocolError, generate_accept_token

from dualmode import limits
from dualmode.http.interface import STREAMED, ErrorCode, Fields, Pairs, RequestHead
from dualmode.http.routing import Link, PeerIdentity, Route, Sink, innermost
from dualmode.rpc.gateway.websocket_handshake import BAD_HANDSHAKE, accepted, as_post, is_whole
from dualmode.runtime.memory_budget import Claim

#: The size limit for a message on a streaming call: JSON_SIZE_FACTOR times the default request limit, rounded up.
WEBSOCKET_MESSAGE_BYTES: Final = 4 * 1024 * 1024
#: Reading from the client pauses while the call has more than this left to consume.
WEBSOCKET_HELD_BYTES: Final = 256 * 1024

_KEY: Final = b"sec-websocket-key"


class WebSocketRoute:
    """The route that upgrades a request to a WebSocket and passes its messages to another route."""

    body_limit = STREAMED

    def __init__(self, route: Route) -> None:
        self._route = route

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        if not is_whole(head):
            link.respond(stream_id, *BAD_HANDSHAKE)
            return None
        key = head.get(_KEY) or b""
        link.start_response(stream_id, accepted(head, generate_accept_token(key)))
        return WebSocket(link, stream_id, as_post(head), self._route).begin()

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        """Respond with 400. This is not expected to be called, because the body is streamed."""
        link.respond(stream_id, *BAD_HANDSHAKE)


class WebSocket:
    """An adapter between WebSocket frames and JSON: the Sink of the client's data, and the Link of the inner route."""

    def __init__(self, link: Link, stream_id: int, head: RequestHead, route: Route) -> None:
        self.peer: PeerIdentity = link.peer
        self._link = link
        self._stream_id = stream_id
        self._head = head
        self._route = route
        self._frames = Connection(ConnectionType.SERVER)
        self._message_limit = WEBSOCKET_MESSAGE_BYTES if route.body_limit == STREAMED else route.body_limit
        #: The charge for a message beyond the server's own limit, which a proxy allows because its members may.
        self._claim: Claim | None = None
        #: The Sink of the inner call, or None before it starts and after it ends.
        self._sink: Sink | None = None
        #: Whether a fragmented message has been started.
        self._is_fragmented = False
        self._has_called = False
        self._is_over = False
        self._chunks: list[bytes] = []
        self._chunk_bytes = 0
        #: Message bytes that the call has not consumed, and received bytes that have not been credited to the client.
        self._held_bytes = 0
        self._owed_bytes = 0

    def begin(self) -> Sink | None:
        """Start the call, unless it needs its first message as the body.

        Return the Sink, or None if the call is over.
        """
        if self._route.body_limit == STREAMED or self._route.body_limit == 0:
            self._call(b"")
        return None if self._is_over else self

    def _call(self, body: bytes) -> None:
        self._has_called = True
        sink = self._route.serve(self, self._stream_id, self._head, body)
        if not self._is_over:
            self._sink = sink

    # --- routing.Sink ----------------------------------------------------------------------------------------

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        """Process WebSocket frames, which may be split anywhere."""
        self._owed_bytes += flow_bytes
        if self._is_over:
            return
        try:
            self._frames.receive_data(data)
            for event in self._frames.events():
                if not self._handle(event):
                    return
        except RemoteProtocolError as error:
            hint = error.event_hint
            self._close(hint.code if isinstance(hint, CloseConnection) else CloseReason.PROTOCOL_ERROR)
            return
        self._credit()

    def _handle(self, event: Event) -> bool:
        """Handle one WebSocket event, and return whether the socket is still open."""
        if isinstance(event, Message):
            self._take(event)
        elif isinstance(event, Ping):
            self._send(event.response())
        elif isinstance(event, CloseConnection):
            self._close(event.code)
        return not self._is_over

    def _take(self, event: Message[Any]) -> None:
        """Handle a fragment of a message. As in etcd, binary messages are treated as text."""
        data = event.data
        chunk = data.encode() if isinstance(data, str) else bytes(data)
        self._chunk_bytes += len(chunk)
        if self._chunk_bytes > self._message_limit:
            self._close(CloseReason.MESSAGE_TOO_BIG)
            return
        if not self._charge_message():
            self._close(CloseReason.TRY_AGAIN_LATER)
            return
        if chunk:
            self._chunks.append(chunk)
        if not event.message_finished:
            return
        message = b"".join(self._chunks)
        self._chunks.clear()
        self._chunk_bytes = 0
        if self._route.body_limit == STREAMED:
            if self._sink is not None:
                self._held_bytes += len(message)
                self._sink.on_data(message, len(message))
        elif not self._has_called:  # a unary call takes only one request
            self._call(message)

    def _charge_message(self) -> bool:
        """Charge an oversized unary request until its stream ends. Return False if there is no memory for it."""
        account = self.peer.account
        if account is None or not 0 < innermost(self._route).body_limit < self._chunk_bytes:
            return True
        if self._claim is None:
            self._claim = account.standing.take(0)
            self.hold(self._stream_id, self._claim)
        return self._claim.try_resize(max(self._chunk_bytes, self._claim.size_bytes))

    def on_end(self, trailers: Pairs) -> None:
        """Do nothing: this is only the end of the upgrade request's empty body."""

    def on_drained(self) -> None:
        self._credit()
        if self._sink is not None:
            self._sink.on_drained()

    def on_reset(self, error_code: int) -> None:
        """Cancel the call because the connection has closed."""
        self._is_over = True
        self._end_call(error_code)

    # --- routing.Link ----------------------------------------------------------------------------------------

    def respond(self, stream_id: int, head: Fields, body: bytes, trailers: Fields | None = None) -> None:
        """Send the body and close the socket. The status is not sent, because an error body describes itself."""
        self._send_lines(body)
        self._sink = None
        self._close(CloseReason.NORMAL_CLOSURE)

    def start_response(self, stream_id: int, head: Fields) -> None:
        """Do nothing: a WebSocket has no response head."""

    def send_data(self, stream_id: int, data: bytes, end: bool = False) -> None:
        """Send each line as a message. Data without a final newline is a fragment of one large message."""
        if data.endswith(b"\n"):
            self._is_fragmented = False
            self._send_lines(data)
        else:
            self._is_fragmented = True
            self._send(TextMessage(data=data.decode(), message_finished=False))
        if end:
            self.end_stream(stream_id)

    def end_stream(self, stream_id: int, trailers: Fields | None = None) -> None:
        if self._is_fragmented:
            self._send(TextMessage(data=""))
        self._sink = None
        self._close(CloseReason.NORMAL_CLOSURE)

    def reset_stream(self, stream_id: int, error_code: int) -> None:
        """Close the socket with INTERNAL_ERROR."""
        self._sink = None
        self._close(CloseReason.INTERNAL_ERROR)

    def acknowledge(self, stream_id: int, flow_bytes: int) -> None:
        self._held_bytes -= flow_bytes
        self._credit()

    def unsent_bytes(self, stream_id: int) -> int:
        return self._link.unsent_bytes(self._stream_id)

    def queued_bytes(self, stream_id: int) -> int:
        return self._link.queued_bytes(self._stream_id)

    def attach(self, stream_id: int, sink: Sink) -> None:
        if self._is_over:
            sink.on_reset(ErrorCode.CANCEL)
        else:
            self._sink = sink

    def hold(self, stream_id: int, claim: Claim) -> None:
        self._link.hold(self._stream_id, claim)

    def is_awaited(self, stream_id: int) -> bool:
        return not self._is_over

    def spawn(self, function: Callable[..., Awaitable[Any]], *args: Any) -> None:
        self._link.spawn(function, *args)

    # --- Helpers ---------------------------------------------------------------------------------------------

    def _send_lines(self, body: bytes) -> None:
        for line in body.split(b"\n"):
            if line:
                self._send(TextMessage(data=line.decode()))

    def _send(self, event: Event) -> None:
        if self._frames.state in (ConnectionState.OPEN, ConnectionState.REMOTE_CLOSING) and not self._is_over:
            self._link.send_data(self._stream_id, self._frames.send(event))

    def _credit(self) -> None:
        """Credit the client, unless the call or the client is not reading. A client can request any number of pongs."""
        if self._held_bytes > WEBSOCKET_HELD_BYTES or self.unsent_bytes(0) > limits.STREAM_UNSENT_BYTES:
            return
        owed, self._owed_bytes = self._owed_bytes, 0
        if owed:
            self._link.acknowledge(self._stream_id, owed)

    def _close(self, code: int) -> None:
        """Send a close frame, cancel any call in progress, and end the stream."""
        if self._is_over:
            return
        try:
            self._send(CloseConnection(code=code))
        except LocalProtocolError:  # the client's close frame had no code that can be echoed
            self._send(CloseConnection(code=CloseReason.NORMAL_CLOSURE))
        self._is_over = True
        self._end_call(ErrorCode.CANCEL)
        self._link.end_stream(self._stream_id)

    def _end_call(self, error_code: int) -> None:
        sink, self._sink = self._sink, None
        if sink is not None:
            sink.on_reset(error_code)
