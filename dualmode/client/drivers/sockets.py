"""Portable non-blocking socket I/O for a session, shared by the blocking and trio drivers."""

from __future__ import annotations

import errno
import select
import socket
from time import monotonic
from typing import Final

from dualmode.client import status
from dualmode.client.core.interruptions import reraise_from_signal_handler
from dualmode.client.core.session import ConnectionSession

_READ_BYTES: Final = 256 * 1024


class SessionSocket:
    """A connected non-blocking socket that carries a session's bytes. Socket errors end the session."""

    def __init__(self, sock: socket.socket, session: ConnectionSession) -> None:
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


class CloseDetector:
    """A check whether the server has closed a connection, which does not have to read what the server sent before.

    An event loop that was busy has not seen that yet. A write that it sent would fail with an unknown outcome, whereas
    one that it holds back fails as not sent once the loop reads the end of the connection, and is retried.
    """

    def __init__(self, descriptor: int) -> None:
        # Windows and eventlet have no `poll`. macOS has no POLLRDHUP, and reports POLLHUP to a reader instead.
        self._poller = select.poll() if hasattr(select, "poll") else None
        if self._poller is not None:
            self._poller.register(descriptor, getattr(select, "POLLRDHUP", select.POLLIN))

    def is_closed(self) -> bool:
        """Return whether the connection is known to be closed or reset."""
        found = self._poller is not None and self._poller.poll(0)
        return bool(found and found[0][1] & ~select.POLLIN)


def unix_family() -> socket.AddressFamily:
    """Return AF_UNIX. Raises OSError on platforms without Unix sockets."""
    if not hasattr(socket, "AF_UNIX"):
        raise OSError(errno.EAFNOSUPPORT, "this platform has no Unix sockets; use an http:// or https:// endpoint")
    return socket.AF_UNIX
