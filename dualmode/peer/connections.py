"""Persistent HTTP/1.1 connections for the requests that a healthy cluster keeps making: lease requests and probes.

A follower forwards every keep-alive of its clients, so this path has to be cheap. A call through httpx costs over 1 ms,
and more the more calls are waiting.

Requests are never pipelined. etcd's peer listener resets its read deadline on every read, which makes Go's HTTP server
stall for 5 s before each request that it has already buffered.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Generator
from typing import Any, Final, NamedTuple, TypeVar

import trio

from dualmode.edge.socket_stream import SocketStream
from dualmode.edge.tls import ClientTls
from dualmode.edge.tls.client_handshake import client_handshake
from dualmode.errors import PeerError, reason_of
from dualmode.peer import renewal_batches
from dualmode.peer.dial import Dialer, host_header, shut_if_distrusted
from dualmode.peer.renewal_lane import RenewalLane
from dualmode.runtime.waking import WakeUp
from dualmode.urls import Url, parse_url

#: Maximum size of a response head or of a chunk header.
HEAD_BYTES: Final = 16 * 1024

_STATUS: Final = re.compile(rb"HTTP/1\.[01] ([2-5]\d\d)\b")
_LENGTH: Final = re.compile(rb"\r\ncontent-length:[ \t]*(\d{1,18})\b")
_CHUNKED: Final = re.compile(rb"\r\ntransfer-encoding:[ \t]*chunked")
_CHUNK_SIZE: Final = re.compile(rb"[0-9A-Fa-f]{1,15}\b")

Result = TypeVar("Result")


class Response(NamedTuple):
    """The status code and body of an HTTP response."""

    status_code: int
    content: bytes


def lease_error(url: str, response: Response) -> PeerError:
    """Return the error for a response that refuses a lease request or is malformed."""
    text = response.content[:200].decode(errors="replace").strip()
    return PeerError(f"{url}: unexpected response to a lease request: {response.status_code} {text}")


class ClosedError(PeerError):
    """The peer closed or reset the connection."""


class PeerConnection:
    """One connection to a peer, used by one task at a time."""

    def __init__(self, target: Url, stream: SocketStream, writers: list[Any], max_body_bytes: int) -> None:
        """`writers` is the list in which `stream` leaves the function that finishes a partial write."""
        self._host = host_header(target).encode()
        self.stream = stream
        self._writers = writers
        self._max_body_bytes = max_body_bytes
        self._buffer = bytearray()
        #: The parser of the awaited response, or None if no request is in flight.
        self._parser: Generator[None, None, Response] | None = None

    async def request(self, method: bytes, path: bytes, body: bytes) -> Response:
        """Send a request and return the response. Raises `PeerError`."""
        self.send(method, path, body)
        await self.finish_sending()
        while True:
            try:
                response = self.parse(await self.stream.receive())
            except (OSError, trio.ClosedResourceError) as error:
                raise ClosedError(reason_of(error)) from None
            if response is not None:
                return response

    def send(self, method: bytes, path: bytes, body: bytes) -> None:
        """Send as much of a request as the socket takes."""
        shut_if_distrusted(self.stream)
        head = b"%b %b HTTP/1.1\r\nHost: %b\r\nContent-Type: application/protobuf\r\n" % (method, path, self._host)
        self.stream.send(b"%bContent-Length: %d\r\n\r\n%b" % (head, len(body), body))
        self._parser = self._read_response()

    async def finish_sending(self) -> None:
        """Send the rest of the request, if there is any."""
        while self._writers:
            await self._writers.pop()()

    def parse(self, data: bytes | None) -> Response | None:
        """Take received data, or None at its end, and return the response once it is complete. Raises `PeerError`."""
        if data is None:
            raise ClosedError("the peer closed the connection")
        if self._parser is None:
            if data:
                raise PeerError("the peer sent a response without a request")
            return None
        self._buffer += data
        try:
            next(self._parser)
        except StopIteration as end:
            self._parser = None
            response: Response = end.value
            return response
        return None

    def close(self) -> None:
        """Close the connection immediately."""
        self.stream.abort()

    def _read_response(self) -> Generator[None, None, Response]:
        """Parse one response from the buffer, yielding whenever more data is needed."""
        head = yield from self._read_until(b"\r\n\r\n")
        status, fields = _STATUS.match(head), head.lower()
        if status is None:
            raise PeerError(f"the response is not HTTP/1.1: {head[:40]!r}")
        if length := _LENGTH.search(fields):
            return Response(int(status[1]), (yield from self._read_body(int(length[1]), 0)))
        if not _CHUNKED.search(fields):
            raise PeerError(f"the {status[1].decode()} response does not specify its length")
        content = bytearray()
        while size_bytes := (yield from self._read_chunk_size()):
            content += yield from self._read_body(size_bytes, len(content))
            yield from self._read_until(b"\r\n")
        while (yield from self._read_until(b"\r\n")):
            pass  # trailers
        return Response(int(status[1]), bytes(content))

    def _read_chunk_size(self) -> Generator[None, None, int]:
        size = _CHUNK_SIZE.match((yield from self._read_until(b"\r\n")))
        if size is None:
            raise PeerError("the response has an invalid chunk header")
        return int(size[0], 16)

    def _read_until(self, separator: bytes) -> Generator[None, None, bytes]:
        while (end := self._buffer.find(separator)) < 0:
            if len(self._buffer) > HEAD_BYTES:
                raise PeerError(f"the response head exceeds {HEAD_BYTES} bytes")
            yield
        data = bytes(self._buffer[:end])
        del self._buffer[: end + len(separator)]
        return data

    def _read_body(self, size_bytes: int, earlier_bytes: int) -> Generator[None, None, bytes]:
        if earlier_bytes + size_bytes > self._max_body_bytes:
            raise PeerError(f"the response exceeds {self._max_body_bytes} bytes")
        while len(self._buffer) < size_bytes:
            yield
        data = bytes(self._buffer[:size_bytes])
        del self._buffer[:size_bytes]
        return data


class _Attachment:
    """A connection while it carries the batches of a lane. `is_current` returns whether it may still be used."""

    def __init__(self, connection: PeerConnection, lane: RenewalLane, is_current: Callable[[], bool]) -> None:
        self._connection = connection
        self._lane = lane
        self._is_current = is_current
        self._has_renewed = False
        #: What has ended the attachment.
        self._outcome: Response | Exception | None = None
        self._wake = WakeUp()

    async def run(self) -> Response | None:
        """Return the first response that has no results, or None if the connection has closed after good use."""
        lane, sock = self._lane, self._connection.stream.sock
        lane.polling.watch(sock, self._on_readable, is_urgent=True)
        try:
            lane.send = self._send
            self._send()
            while (outcome := self._outcome) is None:
                await self._wake.wait()
                await self._connection.finish_sending()
        finally:
            lane.send = None
            lane.polling.forget(sock)
        if isinstance(outcome, Response):
            return outcome
        if isinstance(outcome, ClosedError) and self._has_renewed:
            self._connection.close()
            return None
        raise outcome

    def _send(self) -> None:
        if self._outcome is not None:
            return  # The task is about to find the batch.
        if not self._is_current():
            self._end(ClosedError("the certificates have changed"))
            return
        self._connection.send(b"POST", renewal_batches.PATH, renewal_batches.encode(self._lane.lease_ids))
        if self._connection.stream.unsent_bytes:
            self._wake.set()

    def _on_readable(self) -> None:
        try:
            response = self._connection.parse(self._connection.stream.receive_now())
            if response is None:
                return
            results = renewal_batches.decode(response.content) if response.status_code == 200 else None
            if results is None or len(results) != len(self._lane.lease_ids):
                self._end(response)
            else:
                self._has_renewed = True
                self._lane.complete(results)
        except OSError as error:
            self._end(ClosedError(reason_of(error)))
        except Exception as error:  # A polling callback must not raise.
            self._end(error)

    def _end(self, outcome: Response | Exception) -> None:
        self._outcome = outcome
        self._lane.polling.forget(self._connection.stream.sock)
        self._wake.set()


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
        return await self._with_connection(url, lambda connection: connection.request(method, path, body))

    async def renew_batches(self, url: str, lane: RenewalLane) -> Response | None:
        """Complete the lane's batch and its later ones at the leader at `url`. Raises `PeerError`.

        Returns the response that refuses a batch, or None if the connection closes while the lane is idle.
        """
        refusal = None
        while refusal is None and lane.lease_ids:
            refusal = await self._attach(url, lane)
        return refusal

    async def _attach(self, url: str, lane: RenewalLane) -> Response | None:
        key = self._key_of(url)

        def is_current() -> bool:
            return key == self._key_of(url)

        return await self._with_connection(url, lambda connection: _Attachment(connection, lane, is_current).run())

    def _key_of(self, url: str) -> tuple[str, object]:
        return url, self._tls.context(trio.current_time()) if url.startswith(("https:", "unixs:")) else None

    async def _with_connection(self, url: str, call: Callable[[PeerConnection], Awaitable[Result]]) -> Result:
        key = self._key_of(url)
        if key != self._key:
            self.close()
            self._key = key
        try:
            while self._idle and key == self._key:
                try:
                    return await self._use(self._idle.pop(), key, call)
                except ClosedError:
                    continue
            return await self._use(await self._connect(parse_url(url)), key, call)
        except (PeerError, OSError, ValueError, trio.ClosedResourceError) as error:
            raise PeerError(f"{url}: {reason_of(error)}") from None

    def close(self) -> None:
        """Close the idle connections now, and the others when their calls end."""
        idle, self._idle, self._key = self._idle, [], ("", None)
        for connection in idle:
            connection.close()

    async def _use(
        self, connection: PeerConnection, key: tuple[str, object], call: Callable[[PeerConnection], Awaitable[Result]]
    ) -> Result:
        try:
            response = await call(connection)
        except BaseException:
            connection.close()  # the response may still be on its way
            raise
        if key == self._key and not connection.stream.is_closed:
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
