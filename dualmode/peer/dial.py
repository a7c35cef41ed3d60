"""Connecting to a peer, with the source address and the TLS settings for that, and opening a stream from it.

A stream is an HTTP/1.1 GET whose response never ends. It uses h11 and a raw socket instead of an HTTP client library,
so that the poller can read the body directly (see `inbound_stream`).
"""

from __future__ import annotations

import datetime
import ipaddress
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import trio

from dualmode import limits
from dualmode.config.settings import TlsSettings
from dualmode.edge.socket_stream import SocketStream
from dualmode.edge.tls import ClientTls, ClientTlsOptions
from dualmode.edge.tls.client_handshake import client_handshake
from dualmode.errors import NoResponseError, PeerError, UnreachableError, reason_of
from dualmode.http.interface import Pairs
from dualmode.peer.chunked_body import ChunkedBody
from dualmode.peer.inbound_stream import BodyDecoder
from dualmode.peer.interface import PEER_BODY_BYTES
from dualmode.runtime import periodic
from dualmode.runtime.frozen import frozen
from dualmode.runtime.lazy_imports import lazily
from dualmode.urls import Url

if TYPE_CHECKING:
    import h11
else:
    h11 = lazily("h11")

#: How often an open stream's server is checked against the TLS files.
_TRUST_CHECK_SECONDS: Final = 2.0


class RefusedConnectionError(UnreachableError):
    """The host is reachable, but no process listens on the port."""


@frozen
class Dialer:
    """The way in which a member connects to its peers."""

    election_seconds: float = 1.0
    #: The source address of TCP connections, or None for the system's default.
    local_address: str | None = None
    #: Raises `OSError` for a target to which this member must not connect. None allows every target.
    check_target: Callable[[Url], Awaitable[None]] | None = None

    @property
    def timeout_seconds(self) -> float:
        """The time allowed for resolving a name and connecting."""
        return limits.PEER_DIAL_SECONDS + self.election_seconds

    @property
    def call_seconds(self) -> float:
        """The time allowed for a unary request, including its connection."""
        return max(limits.PEER_CALL_SECONDS, 2 * self.timeout_seconds)

    async def connect(self, target: Url) -> socket.socket:
        """Open a connection to `target`. Raises `UnreachableError`."""
        try:
            with trio.fail_after(self.timeout_seconds):
                if self.check_target is not None:
                    await self.check_target(target)
                if target.is_unix:
                    stream = await trio.open_unix_socket(target.path)
                else:
                    stream = await trio.open_tcp_stream(
                        target.socket_host, target.port, local_address=self.local_address
                    )
        except trio.TooSlowError:
            raise UnreachableError(
                f"no connection to {target.address} within {self.timeout_seconds:g} s: its machine is down, a firewall "
                "drops the packets, or DNS or the network is slow and needs a longer --election-timeout"
            ) from None
        except OSError as error:
            kind = RefusedConnectionError if _is_refused(error) else UnreachableError
            raise kind(f"no connection to {target.address}: {reason_of(error)}") from None
        return socket.socket(fileno=stream.socket.detach())


DEFAULT_DIALER: Final = Dialer()


def host_header(target: Url) -> str:
    """Return the value of the Host header for a request to `target`."""
    return "localhost" if target.is_unix else target.address


class _H11Body:
    """A response body that is not chunked, decoded by h11."""

    def __init__(self, connection: h11.Connection) -> None:
        self._connection = connection
        self.is_over = False

    def feed(self, data: bytes) -> bytes:
        """Return the body bytes contained in `data` and in h11's buffer. Raises `PeerError`."""
        if data:
            self._connection.receive_data(data)
        chunks: list[bytes] = []
        while not self.is_over and (event := _next(self._connection)) is not h11.NEED_DATA:
            if type(event) is h11.Data:
                chunks.append(bytes(event.data))
            else:
                self.is_over = True
        return b"".join(chunks)


class OpenedStream:
    """A peer's response to a stream request, with its headers read and its body still in the socket."""

    def __init__(self, socket_stream: SocketStream, connection: h11.Connection, response: h11.Response) -> None:
        self.socket_stream = socket_stream
        self.status = response.status_code
        self.fields: Pairs = tuple((bytes(name).lower(), bytes(value)) for name, value in response.headers)
        is_chunked = self.status == 200 and self.get(b"transfer-encoding") is not None  # h11 allows only "chunked".
        self.body: BodyDecoder = ChunkedBody() if is_chunked else _H11Body(connection)
        #: Data that arrived with the headers and has not been fed to `body`.
        self.buffered = connection.trailing_data[0] if is_chunked else b""

    def get(self, name: bytes) -> bytes | None:
        """Return the first value of the header `name`, which must be in lower case."""
        return next((value for key, value in self.fields if key == name), None)

    async def read_all(self) -> bytes:
        """Read the short body of an error response. Raises `PeerError`, `OSError` or `trio.TooSlowError`."""
        content = self.body.feed(self.buffered)
        with trio.fail_after(limits.PEER_READ_SECONDS):
            while len(content) < PEER_BODY_BYTES and not self.body.is_over:
                data = await self.socket_stream.receive()
                if data is None:
                    break
                content += self.body.feed(data)
        return content


@asynccontextmanager
async def opened_stream(
    target: Url,
    tls: ClientTls | None,
    path: str,
    fields: list[tuple[str, str]],
    start_task: Callable[..., Any],
    read_seconds: float,
    dialer: Dialer,
) -> AsyncIterator[OpenedStream]:
    """Connect, send the request and yield the response, whose headers must arrive within `read_seconds`.

    Raises `PeerError` or `OSError`.
    """
    socket_stream = SocketStream(await dialer.connect(target), start_task, lambda: None)
    try:
        connection = h11.Connection(h11.CLIENT)
        try:
            with trio.fail_after(read_seconds):
                if target.is_tls:
                    rest = await client_handshake(socket_stream, tls, target, wants_http2=False)
                    if rest:
                        connection.receive_data(rest)
                request = h11.Request(method="GET", target=path, headers=[("host", host_header(target)), *fields])
                socket_stream.send(connection.send(request) or b"")
                socket_stream.send(connection.send(h11.EndOfMessage()) or b"")
                response = await _response(socket_stream, connection)
        except trio.TooSlowError:
            raise NoResponseError(
                f"{target.address} accepted the connection but did not respond within {read_seconds:g} s: the member "
                "is hung or waiting for its disk, or another program listens on that port"
            ) from None
        if target.is_tls:
            start_task(_shut_when_distrusted, socket_stream)
        yield OpenedStream(socket_stream, connection, response)
    finally:
        socket_stream.abort()


def shut_if_distrusted(socket_stream: SocketStream) -> None:
    """End a connection to a peer that the TLS files no longer trust. The next handshake reports the reason."""
    if socket_stream.tls is not None and socket_stream.tls.distrust():
        with suppress(OSError):  # Unlike closing the socket, this wakes its reader.
            socket_stream.sock.shutdown(socket.SHUT_RDWR)


async def _shut_when_distrusted(socket_stream: SocketStream) -> None:
    def check() -> bool:
        if not socket_stream.is_closed:
            shut_if_distrusted(socket_stream)
        return socket_stream.is_closed

    if not check():
        await periodic.until(_TRUST_CHECK_SECONDS, check)


def _is_refused(error: BaseException) -> bool:
    """Return whether every address that trio tried refused the connection."""
    if isinstance(error, BaseExceptionGroup):
        return all(_is_refused(one) for one in error.exceptions)
    return isinstance(error, ConnectionRefusedError) or (error.__cause__ is not None and _is_refused(error.__cause__))


async def _response(socket_stream: SocketStream, connection: h11.Connection) -> h11.Response:
    while True:
        event = _next(connection)
        if isinstance(event, h11.Response):
            return event
        if event is not h11.NEED_DATA and not isinstance(event, h11.InformationalResponse):
            raise PeerError("the peer closed the connection without responding")
        if event is h11.NEED_DATA and not await _feed(socket_stream, connection):
            raise PeerError("the peer closed the connection without responding")


def _next(connection: h11.Connection) -> Any:
    try:
        return connection.next_event()
    except h11.RemoteProtocolError as error:
        raise PeerError(f"not HTTP/1.1: {error}") from None


async def _feed(socket_stream: SocketStream, connection: h11.Connection) -> bool:
    """Feed h11 the next data from the socket. Return False at the end of the connection."""
    data = await socket_stream.receive()
    while data == b"":  # The TLS record is incomplete.
        data = await socket_stream.receive()
    try:
        connection.receive_data(data or b"")
    except h11.RemoteProtocolError as error:
        raise PeerError(f"not HTTP/1.1: {error}") from None
    return bool(data)


def local_address(advertised: Iterable[Url]) -> str | None:
    """Return the first advertised IP address that is neither loopback nor unspecified, or None.

    On a machine with several addresses, the routing table would choose. Peers check a member's certificate against its
    source address, and firewalls may filter on it, so the member uses the address that it advertises.
    """
    for url in advertised:
        try:
            address = ipaddress.ip_address(url.socket_host)
        except ValueError:
            continue
        if not address.is_loopback and not address.is_unspecified:
            return str(address)
    return None


def peer_client_tls(
    group: TlsSettings, fixtures: Path, urls: Iterable[Url], report: Callable[[str], None], server_name: str = ""
) -> tuple[ClientTls, ClientTls]:
    """Return separate TLS configurations for streams and for calls, because httpx modifies its context's ALPN.

    With automatic TLS, peers are not verified, as in etcd. Raises StartError if a file is unusable.
    """
    cert_file = group.client_cert_file or group.cert_file
    key_file = group.client_key_file or group.key_file
    automatic = group.is_automatic and not group.cert_file
    if automatic and any(url.is_tls for url in urls):
        from dualmode.edge.tls.self_signed import self_signed_pair  # Slow to import.

        hosts = [url.host for url in urls if url.is_tls and not url.is_unix]
        now = datetime.datetime.now(datetime.UTC)
        cert_file, key_file = self_signed_pair(fixtures, hosts, now, group.self_signed_validity_years)
    settings = ClientTlsOptions(
        trusted_ca_file=group.trusted_ca_file,
        cert_file=cert_file,
        key_file=key_file,
        crl_file=group.crl_file,
        server_name=server_name,
        insecure_skip_verify=automatic,
        min_version=group.min_version or "TLS1.2",
        max_version=group.max_version,
        cipher_suites=group.cipher_suites,
        protocols=("http/1.1",),
    )
    return ClientTls(settings, report), ClientTls(settings, report)
