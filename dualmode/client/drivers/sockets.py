"""Portable non-blocking socket I/O for a session, shared by the blocking and trio drivers."""

from __future__ import annotations

import errno
import socket
from time import monotonic
from typing import Final

from dualmode.client import status
from dualmode.client.core.interruptions import reraise_from_signal_handler
from dualmode.client.core.session import Session

_READ_BYTES: Final = 256 * 1024


class SessionSocket:
    """A connected non-blocking socket that carries a session's bytes. Socket errors end the session."""

    def __init__(self, sock: socket.socket, session: Session) -> None:
        sock.setblocking(False)
        self.socket = sock
        #: Output that the socket has not accepted yet.
        self.unsent: bytes | memoryview = b""
        self._session = session

    def __del__(self) -> None:
        self.socket.close()

    def write(self) -> None:
        """Send as much of the session's output as the socket accepts."""
        data: bytes | memoryview = self._session.take_output()
        if self.unsent:
            data = b"".join((self.unsent, data)) if data else self.unsent
        if not data:
            return
        try:
            sent = self.socket.send(data)
        except OSError as error:
            self._on_error(error)
            sent = 0
        self.unsent = b"" if sent == len(data) else memoryview(data)[sent:]

    def read(self) -> None:
        """Pass the bytes that have arrived to the session."""
        try:
            data = self.socket.recv(_READ_BYTES)
        except OSError as error:
            self._on_error(error)
        else:
            self._session.receive(data, monotonic())
            if data and self._session.has_failed_handshake:
                self.write()  # the TLS alert, from which the server logs the reason

    def _on_error(self, error: OSError) -> None:
        reraise_from_signal_handler(error)
        if not isinstance(error, BlockingIOError):
            self._session.lose(status.describe_failure(error))


def unix_family() -> socket.AddressFamily:
    """Return AF_UNIX. Raises OSError on platforms without Unix sockets."""
    if not hasattr(socket, "AF_UNIX"):
        raise OSError(errno.EAFNOSUPPORT, "this platform has no Unix sockets; use an http:// or https:// endpoint")
    return socket.AF_UNIX
