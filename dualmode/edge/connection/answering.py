"""Does: the state of a connection, and what routes say on it: the `Link` that they are given with each call."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final

from dualmode import limits
from dualmode.edge.connection.host import Host
from dualmode.edge.flusher import FlusherMember
from dualmode.edge.handshake import Handshake
from dualmode.edge.socket_stream import SocketStream
from dualmode.edge.streams import Streams
from dualmode.http.interface import ErrorCode, Fields, HttpServerConnection
from dualmode.http.routing import PeerIdentity, Sink
from dualmode.runtime.waking import Signal

if TYPE_CHECKING:
    import socket

    from dualmode.http.h1 import Http1ServerConnection
    from dualmode.http.native import ServerConnection as Http2ServerConnection

#: Answers of this length are handed to the kernel one by one, shorter ones leave together.
LONG_ANSWER_BYTES: Final = 64 * 1024


class Answering(FlusherMember):
    """Every call but `acknowledge` ends or may end a stream's answer; a sink that has answered hears no more."""

    __slots__ = (
        "_deadline",
        "_flusher",
        "_handshake",
        "_http",
        "_http1",
        "_left_at_deadline",
        "_server",
        "_socket_stream",
        "_streams",
        "_unsent_bytes",
        "_wanted",
        "is_ending",
        "peer",
    )

    def __init__(
        self, server: Host, sock: socket.socket, address: str, allows_plain: bool, allows_tls: bool, now: float
    ) -> None:
        super().__init__()
        self._server = server
        self._flusher = server.flusher
        self._socket_stream = SocketStream(sock, server.start_task, self._sent_all)
        self._handshake: Handshake | None = Handshake(
            self._socket_stream, address, server.options.tls, server.now, allows_plain, allows_tls
        )
        #: Mostly ours for HTTP/2: where that is said, compiled code calls it without looking its methods up.
        self._http: Http2ServerConnection | HttpServerConnection | None = None
        #: The same engine when it is HTTP/1.1, which has two wishes more: see `_pause` and `flush`.
        self._http1: Http1ServerConnection | None = None
        self._wanted = Signal()
        self._streams = Streams(server.options.on_reset)
        #: Above so much of it nothing is read.
        self._unsent_bytes = server.options.unsent_bytes
        #: When the connection is cut unless it has got on by then; None while it may live for ever.
        self._deadline: float | None = now + server.options.handshake_timeout_seconds
        self._left_at_deadline = 0
        self.peer: PeerIdentity = self._handshake.peer
        self.is_ending = False

    def respond(self, stream_id: int, head: Fields, body: bytes, trailers: Fields | None = None) -> None:
        self._http.respond(stream_id, head, body, trailers)  # type: ignore[union-attr]
        if self._streams.sinks:
            self._streams.sinks.pop(stream_id, None)
        if len(body) >= LONG_ANSWER_BYTES:
            self.send_now()  # gathering is for short answers: a hundred of these would be copied together in vain
        if not self.is_dirty:
            self._flusher.mark(self)

    def start_response(self, stream_id: int, head: Fields) -> None:
        self._http.start_response(stream_id, head)  # type: ignore[union-attr]
        if not self.is_dirty:
            self._flusher.mark(self)

    def send_data(self, stream_id: int, data: bytes, end: bool = False) -> None:
        self._http.send_data(stream_id, data, end)  # type: ignore[union-attr]
        if end:
            self._streams.sinks.pop(stream_id, None)
        if not self.is_dirty:
            self._flusher.mark(self)

    def end_stream(self, stream_id: int, trailers: Fields | None = None) -> None:
        self._http.end_stream(stream_id, trailers)  # type: ignore[union-attr]
        self._streams.sinks.pop(stream_id, None)
        if not self.is_dirty:
            self._flusher.mark(self)

    def reset_stream(self, stream_id: int, error_code: int) -> None:
        self._http.reset_stream(stream_id, error_code)  # type: ignore[union-attr]
        self._streams.sinks.pop(stream_id, None)
        if not self.is_dirty:
            self._flusher.mark(self)

    def acknowledge(self, stream_id: int, flow_bytes: int) -> None:
        self._http.acknowledge(stream_id, flow_bytes)  # type: ignore[union-attr]
        if not self.is_dirty:
            self._flusher.mark(self)

    def unsent_bytes(self, stream_id: int) -> int:
        """See routing.Link. Counts what waits in the socket's queue too, when anything does."""
        return self._http.unsent_bytes(stream_id) + self._socket_stream.unsent_bytes  # type: ignore[union-attr]

    def attach(self, stream_id: int, sink: Sink) -> None:
        if self._is_open(stream_id):
            self._streams.sinks[stream_id] = sink
        else:
            sink.on_reset(ErrorCode.CANCEL)

    def is_awaited(self, stream_id: int) -> bool:
        if not self._is_open(stream_id):
            return False
        return self._http1 is None or not self._socket_stream.has_been_left(limits.USUAL_ANSWER_SECONDS)

    def _is_open(self, stream_id: int) -> bool:
        http = self._http
        return http is not None and not self._socket_stream.is_closed and http.is_awaited(stream_id, self._server.now())

    def spawn(self, function: Callable[..., Awaitable[Any]], *args: Any) -> None:
        self._streams.spawn(self, self._server.start_task, function, args)

    def _sent_all(self) -> None:
        """The peer reads again: those who held back because of `unsent_bytes` may go on."""
        self._go_on()
        with self._flusher:
            self._streams.drained(self)

    def _go_on(self) -> None:
        """There may be room for requests that were held back."""
        if self._http1 is not None:
            with self._flusher:
                self._flusher.mark(self)
