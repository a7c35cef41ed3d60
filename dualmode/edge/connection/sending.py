"""Does: sends what a connection's engine has, looks at its timers, and ends it, politely or at once."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from dualmode import limits
from dualmode.edge.connection.answering import Answering
from dualmode.runtime import log

if TYPE_CHECKING:
    from dualmode.http.h1 import Http1ServerConnection

#: Answers to them that leave together: up to this many times `LONG_ANSWER_BYTES` is held for it.
PIPELINED_PER_SEND: Final = 16

_log = log.get("edge")


class Sending(Answering):
    """What the flusher and the server call."""

    __slots__ = ()

    def send_now(self) -> None:
        """Sends what the engine has, and does nothing else: nobody is served and nothing ends before `flush`."""
        if self._flusher.is_silent:
            return
        try:
            data = self._http.take_output()  # type: ignore[union-attr]
            if data:
                self._socket_stream.send(data)
        except Exception:
            _log.exception("connection ended by a fault in dualmode itself, please report it", peer=self.peer.address)
            self.cut()

    def flush(self) -> None:
        """Sends what the engine has, and does what follows from that; called by the flusher."""
        if self._flusher.is_silent:
            return
        self.is_dirty = False
        http = self._http
        assert http is not None
        try:
            if self._http1 is not None:
                self._advance(self._http1)
            self.send_now()
            if self._streams.are_over or http.is_finished:
                if self._streams.sinks:  # the engine has given the peer up while something was sent
                    self._streams.handle(self, http.tick(self._server.now()))
                self._end()
        except Exception:
            _log.exception("connection ended by a fault in dualmode itself, please report it", peer=self.peer.address)
            self.cut()

    def _advance(self, http1: Http1ServerConnection) -> None:
        """An answer may have made room for a request that is here already, or for more input."""
        served = 0
        while http1.has_more and self._has_room:
            events = http1.tick(self._server.now())
            if not events:
                break
            self._streams.handle(self, events)
            served += 1
            if served % PIPELINED_PER_SEND == 0:
                self.send_now()
        self._wanted.set()

    @property
    def _has_room(self) -> bool:
        """Whether the peer reads what it was answered. Until it does, requests that it has pipelined wait too."""
        return self._socket_stream.unsent_bytes <= self._unsent_bytes

    @property
    def is_urgent(self) -> bool:
        """It has a deadline, so it is looked at in every tick."""
        return self._deadline is not None

    def tick(self, now: float) -> None:
        """Looks at the timers; the server calls it, and flushes afterwards."""
        if self._deadline is not None:
            if now >= self._deadline and not self._is_still_sending(now):
                self.cut()
        elif self._http is not None:
            http1 = self._http1
            try:
                events = self._http.tick(now) if http1 is None else http1.tick(now, self._has_room)
                self._streams.handle(self, events)
            except Exception:
                _log.exception(
                    "connection ended by a fault in dualmode itself, please report it", peer=self.peer.address
                )
                self.cut()
            self._flusher.mark(self)

    def close(self) -> None:
        """Orderly: calls in flight may finish, new ones are refused, then the connection ends."""
        if self._http is None:
            self.cut()
        elif not self.is_ending:
            self._http.close()
            self._flusher.mark(self)

    def leave(self) -> None:
        """After `close`, again and again: goes on without an answer of the peer's. It hears which calls were taken
        (others are safe to repeat elsewhere), and once it has been told everything the connection is cut."""
        if self.is_ending:
            if not self._socket_stream.unsent_bytes:
                self.cut()
        elif self._http is not None and self._http1 is None:
            self.tick(self._server.now() + limits.HTTP2_GOAWAY_GRACE_SECONDS)

    def cut(self) -> None:
        """Ends it now: nobody may wait for this connection any longer."""
        if self._socket_stream.is_closed:
            return
        self.is_ending = self.is_dirty = True  # dirty for ever: nothing is marked any more
        self._wanted.set()
        self._server.polling.forget(self._socket_stream.sock, is_closing=True)
        self._socket_stream.abort()
        if self._http is not None and not self._streams.are_over:
            try:
                self._streams.handle(self, self._http.receive(b"", self._server.now()))
            except Exception:
                _log.exception(
                    "a connection was not ended in order, by a fault in dualmode itself, please report it",
                    peer=self.peer.address,
                )
        self._streams.cut(self)
        self._server.forget(self)

    def _end(self) -> None:
        """The polite end: what is queued leaves, then our half is shut."""
        if self.is_ending:
            return
        self.is_ending = True
        self._left_at_deadline = self._socket_stream.unsent_bytes
        self._deadline = self._server.now() + self._server.options.linger_seconds
        self._socket_stream.discard()  # a peer that says goodbye has mostly closed already
        self._socket_stream.finish()

    def _is_still_sending(self, now: float) -> bool:
        """A last answer may be long and its reader slow: while it gets shorter, the deadline moves."""
        left = self._socket_stream.unsent_bytes
        if left >= self._left_at_deadline:
            return False
        self._left_at_deadline = left
        self._deadline = now + self._server.options.linger_seconds
        return True
