"""Persistent HTTP/1.1 connections for the requests that a healthy cluster keeps making: lease requests and probes.

A follower forwards every keep-alive of its clients, so this path has to be cheap. A call through httpx costs over 1 ms,
and more the more calls are waiting.

Requests are never pipelined. etcd's peer listener resets its read deadline on every read, which makes Go's HTTP server
stall for 5 s before each request that it has already buffered.
"""

from __future__ import annotations

import re
from typing import Any, Final, NamedTuple

import trio

from dualmode.edge.socket_stream import SocketStream
from dualmode.edge.tls import ClientTls
from dualmode.edge.tls.client_handshake import client_handshake
from dualmode.errors import PeerError, reason_of
from dualmode.peer.dial import Dialer, host_header
from dualmode.urls import Url, parse_url

#: Maximum size of a response head or of a chunk header.
HEAD_BYTES: Final = 16 * 1024

_STATUS: Final = re.compile(rb"HTTP/1\.[01] ([2-5]\d\d)\b")
_LENGTH: Final = re.compile(rb"\r\ncontent-length:[ \t]*(\d{1,18})\b")
_CHUNKED: Final = re.compile(rb"\r\ntransfer-encoding:[ \t]*chunked")
_CHUNK_SIZE: Final = re.compile(rb"[0-9A-Fa-f]{1,15}\b")


class Response(NamedTuple):
    """The status code and body of an HTTP response."""

    status_code: int
    content: bytes


class ClosedError(PeerError):
    """The peer closed or reset the connection."""


class PeerConnection:
    """One connection to a peer, used by one task at a time."""

    def __init__(self, target: Url, stream: SocketStream, writers: list[Any], max_body_bytes: int) -> None:
        """`writers` is the list in which `stream` leaves the function that finishes a partial write."""
        self._host = host_header(target).encode()
        self._stream = stream
        self._writers = writers
        self._max_body_bytes = max_body_bytes
        self._buffer = bytearray()

    async def request(self, method: bytes, path: bytes, body: bytes) -> Response:
        """Send a request and return the response. Raises `PeerError`."""
        head = b"%b %b HTTP/1.1\r\nHost: %b\r\nContent-Type: application/protobuf\r\n" % (method, path, self._host)
        self._stream.send(b"%bContent-Length: %d\r\n\r\n%b" % (head, len(body), body))
        while self._writers:
            await self._writers.pop()()
        return await self._read_response()

    def close(self) -> None:
        """Close the connection immediately."""
        self._stream.abort()

    async def _read_response(self) -> Response:
        head = await self._read_until(b"\r\n\r\n")
        status, fields = _STATUS.match(head), head.lower()
        if status is None:
            raise PeerError(f"the response is not HTTP/1.1: {head[:40]!r}")
        if length := _LENGTH.search(fields):
            return Response(int(status[1]), await self._read_body(int(length[1]), 0))
        if not _CHUNKED.search(fields):
            raise PeerError(f"the {status[1].decode()} response does not specify its length")
        content = bytearray()
        while size_bytes := await self._read_chunk_size():
            content += await self._read_body(size_bytes, len(content))
            await self._read_until(b"\r\n")
        while await self._read_until(b"\r\n"):
            pass  # trailers
        return Response(int(status[1]), bytes(content))

    async def _read_chunk_size(self) -> int:
        size = _CHUNK_SIZE.match(await self._read_until(b"\r\n"))
        if size is None:
            raise PeerError("the response has an invalid chunk header")
        return int(size[0], 16)

    async def _read_until(self, separator: bytes) -> bytes:
        while (end := self._buffer.find(separator)) < 0:
            if len(self._buffer) > HEAD_BYTES:
                raise PeerError(f"the response head exceeds {HEAD_BYTES} bytes")
            await self._receive()
        data = bytes(self._buffer[:end])
        del self._buffer[: end + len(separator)]
        return data

    async def _read_body(self, size_bytes: int, earlier_bytes: int) -> bytes:
        if earlier_bytes + size_bytes > self._max_body_bytes:
            raise PeerError(f"the response exceeds {self._max_body_bytes} bytes")
        while len(self._buffer) < size_bytes:
            await self._receive()
        data = bytes(self._buffer[:size_bytes])
        del self._buffer[:size_bytes]
        return data

    async def _receive(self) -> None:
        try:
            data = await self._stream.receive()
        except (OSError, trio.ClosedResourceError) as error:
            raise ClosedError(reason_of(error)) from None
        if data is None:
            raise ClosedError("the peer closed the connection")
        self._buffer += data


class PeerConnections:
    """A pool of connections to the most recently used peer URL.

    The pool holds as many connections as there have been concurrent calls, so callers must limit their concurrency.
    """

    def __init__(self, tls: ClientTls, dialer: Dialer, max_body_bytes: int) -> None:
        self._tls = tls
        self._dialer = dialer
        self._max_body_bytes = max_body_bytes
        self._idle: list[PeerConnection] = []
        #: The URL and the TLS context of the idle connections. The context changes when certificates are reloaded.
        self._key: tuple[str, object] = ("", None)

    async def request(self, method: bytes, url: str, path: bytes, body: bytes = b"") -> Response:
        """Send a request to the peer at `url` and return the response. Raises `PeerError`.

        The request must be idempotent: it is repeated if the peer closed an idle connection, as etcd does after 5 s.
        """
        key = (url, self._tls.context(trio.current_time()) if url.startswith(("https:", "unixs:")) else None)
        if key != self._key:
            self.close()
            self._key = key
        try:
            while self._idle and key == self._key:
                try:
                    return await self._use(self._idle.pop(), key, method, path, body)
                except ClosedError:
                    continue
            return await self._use(await self._connect(parse_url(url)), key, method, path, body)
        except (PeerError, OSError, ValueError) as error:
            raise PeerError(f"{url}: {reason_of(error)}") from None

    def close(self) -> None:
        """Close the idle connections now, and the others when their calls end."""
        idle, self._idle, self._key = self._idle, [], ("", None)
        for connection in idle:
            connection.close()

    async def _use(
        self, connection: PeerConnection, key: tuple[str, object], method: bytes, path: bytes, body: bytes
    ) -> Response:
        try:
            response = await connection.request(method, path, body)
        except BaseException:
            connection.close()  # the response may still be on its way
            raise
        if key == self._key:
            self._idle.append(connection)
        else:
            connection.close()
        return response

    async def _connect(self, target: Url) -> PeerConnection:
        # Requests are written before responses are read, so the calling task finishes partial writes itself.
        writers: list[Any] = []
        stream = SocketStream(await self._dialer.connect(target), writers.append, lambda: None)
        try:
            if target.is_tls:
                await client_handshake(stream, self._tls, target, wants_http2=False)
        except BaseException:
            stream.abort()
            raise
        return PeerConnection(target, stream, writers, self._max_body_bytes)
