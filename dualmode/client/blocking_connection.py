"""Does: one connection of a blocking client: a socket and its session, read and written by the thread that has it."""

from __future__ import annotations

import contextlib
import os
import select
import socket
import struct
import time
from collections.abc import Callable
from typing import Any, Final

from dualmode import limits
from dualmode.client.core.interruptions import let_through
from dualmode.client.core.link import Server
from dualmode.client.core.session import Session
from dualmode.client.drivers.sockets import connected
from dualmode.client.readiness import wait_readable
from dualmode.client.status import lost, reason_lost
from dualmode.errors import PeerError

_READ_BYTES: Final = 256 * 1024
#: While it waits, a connection looks at its timers this often.
_SLICE_SECONDS: Final = 1.0
#: What is readable on a TLS connection may be nothing for us (a ticket for a later session): it is not waited for.
_GLANCE_SECONDS: Final = 0.001
#: More than this may take longer to send than a slice, where Python's timeout is in force for sending too.
_SHORT_BYTES: Final = 16 * 1024


class Connection:
    """One socket and its session. Of one thread at a time; only `cut` may be called by others."""

    def __init__(self, server: Server, timeout: float) -> None:
        """Connects. Raises CallError."""
        try:
            self._socket = connected(server, timeout)
            if server.tls is None:
                self._socket.settimeout(None)
        except (OSError, PeerError) as error:
            let_through(error)
            raise lost(f"connection error: {server.url}: {reason_lost(error)}", may_have_left=False) from None
        self._is_tls = server.tls is not None
        #: Sockets of eventlet and gevent never wait in the kernel, where all their green threads would wait with them.
        self._waits_in_kernel = not self._is_tls and os.get_blocking(self._socket.fileno())
        self._slice_seconds = 0.0
        self._poll = _poll_of(self._socket)
        self.session = Session(time.monotonic())
        #: A call has been answered on it.
        self.is_settled = False

    def is_ready(self) -> bool:
        """Whether a call may begin: what has come since the last one may say that the server is gone."""
        try:
            while self._poll(0):
                self._read(_GLANCE_SECONDS if self._is_tls else _SLICE_SECONDS)
                if self.session.is_over:
                    return False
            return self.session.can_call
        except OSError as error:
            let_through(error)
            return False

    def flush(self) -> None:
        """Sends what there is to send. What fails here is told by the next read."""
        data = self.session.take_output()
        if data:
            try:
                if not self._waits_in_kernel and len(data) > _SHORT_BYTES:
                    self._set_timeout(limits.CLIENT_CALL_SECONDS)
                    self._slice_seconds = 0.0
                self._socket.sendall(data)
            except OSError as error:
                let_through(error)
                self.session.lose(reason_lost(error))

    def read(self, deadline: float) -> bool:
        """Waits for bytes and hands them in. False when the time is over, which is a time of `time.monotonic`."""
        now = time.monotonic()
        if now >= deadline:
            return False
        try:
            self._read(min(deadline - now, _SLICE_SECONDS))
        except OSError as error:
            let_through(error)
            self.session.lose(reason_lost(error))
        return True

    def _read(self, timeout: float) -> None:
        if timeout != self._slice_seconds:
            self._slice_seconds = timeout
            self._set_timeout(timeout)
        try:
            data = self._socket.recv(_READ_BYTES)
        except (BlockingIOError, TimeoutError) as error:
            let_through(error)
            self.session.tick(time.monotonic())
            self.flush()
            return
        self.session.receive(data, time.monotonic())

    def _set_timeout(self, seconds: float) -> None:
        """The kernel's own timeout saves Python's poll before every read; TLS needs the latter."""
        if not self._waits_in_kernel:
            self._socket.settimeout(seconds)
        else:
            whole = int(seconds)
            value = struct.pack("ll", whole, max(1, int((seconds - whole) * 1_000_000)))
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, value)

    def cut(self) -> None:
        """Now; who reads hears of it."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """After the last use. In a forked child this leaves the parent's connection alone."""
        self._socket.close()

    def __del__(self) -> None:
        """Who cuts a connection cannot close it: another thread may read from it yet."""
        if (sock := getattr(self, "_socket", None)) is not None:
            sock.close()


def _poll_of(sock: socket.socket) -> Callable[[int], Any]:
    """Says whether there is something to read: a poll that is made once, where the program has one (`readiness.py`)."""
    if not hasattr(select, "poll"):
        return lambda timeout: wait_readable(sock.fileno(), timeout)
    poller = select.poll()
    poller.register(sock, select.POLLIN)
    return poller.poll
