"""The client's side of the TLS handshake on an outgoing connection."""

from __future__ import annotations

import trio

from dualmode.edge.socket_stream import SocketStream
from dualmode.edge.tls import ClientTls
from dualmode.errors import PeerError
from dualmode.urls import Url


async def client_handshake(socket_stream: SocketStream, tls: ClientTls | None, target: Url, wants_http2: bool) -> bytes:
    """Perform the handshake and return any plaintext that arrived with it. Raises PeerError naming the server."""
    if tls is None:
        raise PeerError(f"{target}: https needs TLS settings")
    session = tls.session(trio.current_time(), "localhost" if target.is_unix else target.host)
    socket_stream.start_tls(session, is_client=True)
    data: bytes | None = b""
    while not session.is_established:
        try:
            data = await socket_stream.receive()
        except PeerError as error:
            raise PeerError(f"{target}: {error}") from error
        if data is None:
            raise PeerError(f"{target}: closed during the TLS handshake")
    if wants_http2 and session.alpn != "h2":
        raise PeerError(f"{target}: the server did not choose HTTP/2 (ALPN h2)")
    return data or b""
