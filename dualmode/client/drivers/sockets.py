"""Does: connects a blocking socket to a server, and shakes hands where it speaks TLS."""

from __future__ import annotations

import socket
import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from dualmode.client.core.link import Server


def connected(server: Server, timeout_seconds: float) -> socket.socket:
    """Raises OSError, PeerError, StartError."""
    url = server.url
    if url.is_unix:
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            sock.settimeout(timeout_seconds)
            sock.connect(url.path)
        except BaseException:
            sock.close()
            raise
    else:
        # As bytes: for a text Python loads the rules of international names.
        host = url.host.encode() if url.host.isascii() else url.host
        sock = socket.create_connection((host, url.port), timeout_seconds)  # type: ignore[arg-type]
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if server.tls is None:
        return sock
    try:
        name = server.tls.settings.server_name or url.host or "localhost"
        return server.tls.context(time.monotonic()).wrap_socket(sock, server_hostname=name)
    except BaseException:
        sock.close()
        raise
