"""The hot path of a stream from a peer: from a readable socket to the replica, in one callback."""

from __future__ import annotations

from typing import Protocol

import trio

from dualmode.edge.polling import Polling
from dualmode.edge.socket_stream import SocketStream
from dualmode.errors import PeerError
from dualmode.peer.append_stream import AppendDecoder
from dualmode.peer.chunked_body import ChunkedBody
from dualmode.peer.interface import RaftReceiver
from dualmode.peer.message_stream import MessageDecoder
from dualmode.peer.peer_counters import PeerCounters


class BodyDecoder(Protocol):
    """A decoder for the framing of an HTTP response body."""

    is_over: bool

    def feed(self, data: bytes) -> bytes:
        """Return the body bytes contained in `data`. Raises `PeerError` for invalid framing."""


class InboundStream:
    """An established stream, whose messages are passed to `receiver` as soon as they have been read."""

    def __init__(
        self,
        socket_stream: SocketStream,
        body: ChunkedBody | BodyDecoder,
        decoder: AppendDecoder | MessageDecoder,
        receiver: RaftReceiver,
        counters: PeerCounters,
        polling: Polling,
    ) -> None:
        self._socket_stream = socket_stream
        self._body = body
        self._decoder = decoder
        self._receiver = receiver
        self._counters = counters
        self._polling = polling
        self._received_at = trio.current_time()
        self._ended = trio.Event()
        self._error: Exception | None = None

    async def run(self, buffered: bytes, timeout_seconds: float) -> None:
        """Deliver messages until the peer ends the stream. `buffered` is the data that arrived with the headers.

        Raises `trio.TooSlowError` if the peer is silent for `timeout_seconds`, and `PeerError` or `OSError` if the
        connection fails.
        """
        sock = self._socket_stream.sock
        self._polling.watch(sock, self._on_readable, is_urgent=True)
        try:
            self._deliver(buffered)
            while not self._ended.is_set():
                received_at = self._received_at
                with trio.move_on_at(received_at + timeout_seconds):
                    await self._ended.wait()
                if not self._ended.is_set():
                    self._read(trio.current_time())  # If this process was stalled, data is waiting in the socket.
                if self._received_at == received_at and not self._ended.is_set():
                    raise trio.TooSlowError
        finally:
            self._polling.forget(sock)
        if self._error is not None:
            raise self._error

    def _on_readable(self) -> None:
        self._read(self._polling.now)

    def _read(self, now: float) -> None:
        try:
            data = self._socket_stream.receive_now()
            if data is None:
                raise PeerError("the peer closed the connection")
            if data:
                self._received_at = now
                self._deliver(data)
        except Exception as error:  # A polling callback must not raise, so `run` raises it.
            self._error = error
            self._end()

    def _deliver(self, data: bytes) -> None:
        content = self._body.feed(data)
        if content:
            self._counters.received_bytes += len(content)
            for message in self._decoder.feed(content):
                self._receiver.receive(message)
        if self._body.is_over:
            self._end()

    def _end(self) -> None:
        self._polling.forget(self._socket_stream.sock)
        self._ended.set()
