"""Byte I/O on one connected socket, with or without TLS.

Sending never waits. Data that the kernel does not accept is queued, and a task writes it as the peer makes room. The
task exits when the queue is empty, so a connection whose peer keeps up has none. Only one task or callback may receive.

`finish` closes gracefully: it shuts down the write side after the last byte, and the reader continues until the peer
closes. Closing with unread input would make the kernel send a reset, which can overtake the response. `abort` closes
immediately, and a waiting reader gets `trio.ClosedResourceError`.
"""

from __future__ import annotations

import contextlib
import socket
from collections import deque
from collections.abc import Awaitable, Callable
from itertools import islice
from typing import Any, Final

import trio

from dualmode import limits
from dualmode.edge.tls.session import TlsSession
from dualmode.errors import PeerError
from dualmode.runtime import platform
from dualmode.runtime.waking import Signal

#: Buffers passed to one sendmsg call. This is below IOV_MAX on every system.
CHUNKS_PER_SEND: Final = 64
#: Queued buffers are joined up to this size, because copying them costs less than keeping them apart.
SMALL_CHUNK_BYTES: Final = 4 * 1024
_TLS_RECORD_BYTES: Final = 16 * 1024


def _encrypted(tls: TlsSession, data: bytes) -> bytes:
    """Encrypt `data` one record at a time, because OpenSSL's buffer keeps its largest size. Raises PeerError."""
    if len(data) <= _TLS_RECORD_BYTES:
        tls.send(data)
        return tls.take_output()
    starts = range(0, len(data), _TLS_RECORD_BYTES)
    return b"".join([_encrypted(tls, data[start : start + _TLS_RECORD_BYTES]) for start in starts])


class SocketStream:
    """The owner of a connected socket. TCP_NODELAY must already be set, as trio and the listeners do.

    `start_task` starts a task that does not outlive the owner, like a nursery's `start_soon`. `on_sent` is called when
    a send queue has been written completely.
    """

    __slots__ = (
        "_capacity",
        "_has_peer_ended",
        "_is_known_to_trio",
        "_on_sent",
        "_start_task",
        "_unsent",
        "is_broken",
        "is_closed",
        "is_finishing",
        "sock",
        "tls",
        "unsent_bytes",
    )

    def __init__(
        self,
        sock: socket.socket,
        start_task: Callable[[Callable[[], Awaitable[Any]]], object],
        on_sent: Callable[[], None],
    ) -> None:
        sock.setblocking(False)
        self.sock = sock
        self.tls: TlsSession | None = None
        self._start_task = start_task
        self._on_sent: Callable[[], None] | None = on_sent
        #: Data that the kernel has not accepted, kept as views to avoid copying. None if there is no backlog.
        self._unsent: deque[memoryview] | None = None
        #: The size of `_unsent`.
        self.unsent_bytes = 0
        self._capacity = Signal()
        #: Whether sending has failed because the peer is gone. The reader finds that out separately.
        self.is_broken = False
        self.is_finishing = False
        self.is_closed = False
        self._has_peer_ended = False
        #: Whether a task has waited on the socket, in which case trio must be notified before it is closed.
        self._is_known_to_trio = False

    # --- Receiving -------------------------------------------------------------------------------------------

    async def receive(self) -> bytes | None:
        """Wait for data and return it, or None at end of file. With TLS, b"" means that no record is complete yet.

        Raises PeerError for a TLS error, OSError after a reset, and trio.ClosedResourceError after `abort`.
        """
        return self._opened(await self._receive_raw())

    def receive_now(self) -> bytes | None:
        """Return data like `receive`, without waiting. Returns b"" if there is none."""
        try:
            data = self.sock.recv(limits.RECEIVE_BYTES)
        except BlockingIOError:
            return b""
        return self._opened(data)

    def _opened(self, data: bytes) -> bytes | None:
        return data or None if self.tls is None else self.decrypt(data)

    def has_input(self, size_bytes: int) -> bool:
        """Return whether at least `size_bytes` are ready to be read. Raises OSError after a reset."""
        try:
            return len(self.sock.recv(size_bytes, socket.MSG_PEEK)) == size_bytes
        except BlockingIOError:
            return False

    def has_been_left(self, timeout_seconds: float) -> bool:
        """Return whether the peer has half-closed and has sent nothing for `timeout_seconds`.

        Such a peer could still be reading, but is usually gone. The kernel is asked, so the result is right even if
        this process was stalled or has not read the end of file.
        """
        idle_seconds = platform.half_closed_idle_seconds(self.sock)
        return idle_seconds is not None and idle_seconds >= timeout_seconds

    def discard(self) -> bool:
        """Read and drop available input. Return False at end of file or after a reset."""
        if self._has_peer_ended:
            return False
        try:
            if self.sock.recv(limits.RECEIVE_BYTES):
                return True
        except BlockingIOError:
            return True
        except OSError:
            pass  # reset
        self._has_peer_ended = True
        return False

    async def _receive_raw(self) -> bytes:
        """Wait for bytes from the socket and return them, or b"" at end of file."""
        self._is_known_to_trio = True
        while True:
            if self.is_closed:
                raise trio.ClosedResourceError
            await trio.lowlevel.wait_readable(self.sock)
            try:
                return self.sock.recv(limits.RECEIVE_BYTES)
            except BlockingIOError:
                continue  # a spurious wake-up

    def start_tls(self, session: TlsSession, is_client: bool = False) -> None:
        """Pass all further data through `session`. A client sends its first handshake message immediately."""
        self.tls = session
        if is_client:
            session.start()
            self._send_raw(session.take_output())

    def decrypt(self, data: bytes) -> bytes | None:
        """Feed ciphertext to the TLS session, send its handshake messages or alerts, and return the plaintext."""
        tls = self.tls
        assert tls is not None
        try:
            plaintext = tls.receive(data)
        finally:
            self._send_raw(tls.take_output())
        return None if tls.is_closed_by_peer and not plaintext else plaintext

    # --- Sending ---------------------------------------------------------------------------------------------

    def send(self, data: bytes) -> None:
        """Send as much as the kernel accepts and queue the rest. Does nothing after `finish` or a failure."""
        if self.is_finishing or self.is_broken:
            return
        if self.tls is not None:
            try:
                data = _encrypted(self.tls, data)
            except PeerError:
                self._break()
                return
        self._send_raw(data)

    async def wait_for_capacity(self) -> None:
        """Wait until at most half of CONNECTION_UNSENT_BYTES is unsent, or the connection has failed."""
        await self._wait_until_unsent(limits.CONNECTION_UNSENT_BYTES // 2)

    async def wait_until_sent(self) -> None:
        """Wait until everything has been sent, or the connection has failed."""
        await self._wait_until_unsent(0)

    async def _wait_until_unsent(self, at_most_bytes: int) -> None:
        while self.unsent_bytes > at_most_bytes and not self.is_broken:
            await self._capacity.wait()

    def _send_raw(self, data: bytes) -> None:
        if not data or self.is_broken:
            return
        if self._unsent is not None:
            self._queue(self._unsent, memoryview(data))
            return
        try:
            sent = self.sock.send(data)
        except BlockingIOError:
            sent = 0
        except OSError:
            self._break()
            return
        if sent < len(data):
            self._unsent = deque()
            self._queue(self._unsent, memoryview(data)[sent:])
            self._start_task(self._write)

    def _queue(self, unsent: deque[memoryview], chunk: memoryview) -> None:
        self.unsent_bytes += len(chunk)
        if unsent and len(unsent[-1]) + len(chunk) <= SMALL_CHUNK_BYTES:
            # Thousands of small responses to a peer that is not reading should not cost an object each.
            unsent[-1] = memoryview(b"".join((unsent[-1], chunk)))
        else:
            unsent.append(chunk)

    async def _write(self) -> None:
        """Write the queue as the peer makes room."""
        unsent = self._unsent
        self._is_known_to_trio = True
        try:
            while unsent and not self.is_closed:
                await trio.lowlevel.wait_writable(self.sock)
                with contextlib.suppress(BlockingIOError):
                    self._send_some(unsent)
                self._wake_reader()
        except (OSError, trio.ClosedResourceError):
            self._break()
        self._unsent = None
        self.unsent_bytes = 0
        if self.is_finishing:
            self._shut()
        elif self._on_sent is not None and not self.is_broken:
            self._on_sent()

    def _send_some(self, unsent: deque[memoryview]) -> None:
        """Write several queued buffers in one call. Raises BlockingIOError if the kernel accepts nothing."""
        sent = self.sock.sendmsg(list(islice(unsent, CHUNKS_PER_SEND)))
        self.unsent_bytes -= sent
        while sent:
            chunk = unsent.popleft()
            if sent < len(chunk):
                unsent.appendleft(chunk[sent:])
                return
            sent -= len(chunk)

    # --- Ending ----------------------------------------------------------------------------------------------

    def finish(self) -> None:
        """Send what is queued, then shut down the write side. Keep reading until end of file, with a deadline."""
        if self.is_finishing:
            return
        if self.tls is not None:
            self.tls.close()
            self._send_raw(self.tls.take_output())
        self.is_finishing = True
        if self._unsent is None:
            self._shut()

    def abort(self) -> None:
        """Close the socket immediately."""
        if self.is_closed:
            return
        self._break()
        self._on_sent = None  # break the reference cycle with the owner
        self.is_closed = True
        if self._is_known_to_trio:
            trio.lowlevel.notify_closing(self.sock)
        self.sock.close()

    def _shut(self) -> None:
        if self._has_peer_ended:
            return  # the reader is about to close the socket
        with contextlib.suppress(OSError):  # the peer may be gone already
            self.sock.shutdown(socket.SHUT_WR)

    def _break(self) -> None:
        self.is_broken = True
        if self._unsent is not None:
            self._unsent.clear()
        self.unsent_bytes = 0
        self._wake_reader()

    def _wake_reader(self) -> None:
        self._capacity.set()
