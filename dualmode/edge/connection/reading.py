"""Does: reads a connection: finds out what the peer speaks, then gives each read to the engine and answers at once."""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable
from functools import partial

import trio

from dualmode.edge.connection.sending import Sending
from dualmode.edge.sniff import Speech
from dualmode.errors import PeerError
from dualmode.http.interface import RequestHead
from dualmode.http.routing import Mux, PeerIdentity
from dualmode.runtime import log

_log = log.get("edge")


class Connection(Sending):
    """One accepted connection, open from `begin` until it calls `Host.forget`. Nothing here waits but tasks."""

    __slots__ = ()

    def begin(self) -> None:
        """From here on it is called when there is something to read."""
        try:
            self._server.polling.watch(self._socket_stream.sock, self._on_readable)
        except (OSError, trio.ClosedResourceError):
            self.cut()  # the kernel watches no more of them, or the server has ended

    def _on_readable(self) -> None:
        """Reads once and answers what can be answered. Never raises."""
        try:
            if self._http1 is not None and not self._wants_input and not self.is_ending:
                self._wait_in_task(self._pause)  # what it has sent before comes before what it sends now, or its end
                return
            if not self.is_ending:
                data = self._socket_stream.receive_now()
                if self._http is None:
                    self._open(data)
                elif data != b"":  # TLS may have given nothing yet
                    self._take_in(data)
            if self.is_ending:
                self._linger()
            elif not self._wants_input:
                self._wait_in_task(self._pause)
        except PeerError as error:
            if self._handshake is not None:
                self._handshake.tell_refusal(str(error), isinstance(error.__cause__, ssl.SSLEOFError))
            else:
                _log.debug("connection ended by a fault of the peer", peer=self.peer.address, error=str(error))
            self._socket_stream.finish()
            self.cut()
        except OSError:
            self.cut()  # the peer has reset it
        except Exception:
            _log.exception("connection ended by a fault in dualmode itself, please report it", peer=self.peer.address)
            self.cut()

    def _open(self, data: bytes | None) -> None:
        """Sets the engine up as soon as it is known what the peer speaks."""
        handshake, options = self._handshake, self._server.options
        assert handshake is not None
        speech = Speech.UNKNOWN if data is None else handshake.take(data)
        if speech is Speech.UNDECIDED:
            if handshake.names:
                self._wait_in_task(self._check_names)
            return
        if speech is Speech.UNKNOWN:
            self._end()
            return
        self.peer = handshake.peer
        self._handshake = None
        classify = partial(_classify, self._server.mux, self.peer)
        if speech is Speech.HTTP2:
            http = options.http2(classify)
        else:
            scheme = b"https" if self.peer.is_tls else b"http"
            http = self._http1 = options.http1(classify, scheme)
        self._http = http
        self._deadline = None  # from here on the engine's own timers hold
        http.start(self._server.now())
        if handshake.received:
            self._take_in(handshake.received)
        else:  # TLS has given nothing yet, but we may begin
            self._flusher.mark(self)

    def _take_in(self, data: bytes | None) -> None:
        """Everything that these bytes bring (None: the peer's half has ended) is handled, and leaves in one write."""
        http, flusher = self._http, self._flusher
        assert http is not None
        flusher.reader = self
        with flusher:
            events = http.receive(data or b"", self._server.now())
            self._streams.handle(self, events)
            if self._http1 is not None and self._server.polling.has_peer_ended:
                self._server.options.on_reset()  # it has asked, and may be gone: whoever begins with it looks
            is_answered = self.is_dirty
            flusher.mark(self)
        if len(events) == 1 and (is_answered or not self._streams.sinks):
            self._server.polling.answered += 1
        if data is None and (self._http1 is None or self._http1.is_finished):
            self._end()

    @property
    def _wants_input(self) -> bool:
        """Whether reading may go on: a peer that does not read our answers is not read from either."""
        if self._http1 is not None and not self._http1.wants_input:
            return False
        return self._has_room

    def _wait_in_task(self, wait: Callable[[], Awaitable[None]]) -> None:
        """What takes waiting has a task; until it is over nothing is read."""
        self._server.polling.forget(self._socket_stream.sock)
        self._server.start_task(wait)

    async def _check_names(self) -> None:
        """A member is let in once DNS has said that its certificate is for the address it calls from."""
        assert self._handshake is not None
        await self._handshake.check_names()
        if not self._socket_stream.is_closed:
            self.begin()
            self._on_readable()

    async def _pause(self) -> None:
        """Waits until the peer reads our answers; HTTP/1.1 has no flow control but not reading, so there also while a
        body or pipelined requests pile up."""
        while not self._wants_input and not self.is_ending:
            if not self._has_room:
                await self._socket_stream.wait_for_room()
                self._go_on()
            else:
                await self._wanted.wait()
        if not self._socket_stream.is_closed:
            self.begin()

    def _linger(self) -> None:
        """Throws away what the peer still sends until it ends its half; `tick` cuts it when that takes too long."""
        if self._socket_stream.discard():
            return
        if self._socket_stream.unsent_bytes:
            self._wait_in_task(self._send_rest)
        else:
            self.cut()

    async def _send_rest(self) -> None:
        await self._socket_stream.wait_until_sent()
        self.cut()


def _classify(mux: Mux, peer: PeerIdentity, head: RequestHead) -> int:
    """The engine's Classifier: resolves the route, once per head."""
    route = head.route
    if route is None:
        route = head.route = mux.resolve(head, peer)
    limit: int = route.body_limit
    return limit
