"""The charges for a connection's unsent output, and the decisions to refuse or drop output when memory is short.

The HTTP engine charges its own queues, where streams can share data. What the socket has not taken is a private copy,
and is charged here.
"""

from __future__ import annotations

from typing import Final

from dualmode.edge.socket_stream import SocketStream
from dualmode.http.interface import HttpServerConnection
from dualmode.runtime.memory_budget import Account

#: The queued data that is written at a time. Slices are small when memory is short, because they are copied.
_SLICE_BYTES: Final = 128 * 1024
_SMALL_SLICE_BYTES: Final = 8 * 1024


class OutputMemory:
    """The part of `responses` that one connection holds."""

    __slots__ = ("_account", "_share", "_socket_stream", "charged_bytes")

    def __init__(self, account: Account, socket_stream: SocketStream) -> None:
        self._account = account
        self._share = account.responses
        self._socket_stream = socket_stream
        #: The charge for the socket's send queue.
        self.charged_bytes = 0

    @property
    def slice_bytes(self) -> int:
        """How much queued data to move to the socket at a time."""
        pool = self._share.pool
        return _SLICE_BYTES if pool.used_bytes < pool.limit_bytes + pool.reserve_bytes else _SMALL_SLICE_BYTES

    def charge_send_queue(self) -> None:
        """Adjust the charge to what the socket has not taken."""
        change_bytes = self._socket_stream.unsent_bytes - self.charged_bytes
        self.charged_bytes += change_bytes
        self._share.is_socket_full = self.charged_bytes > 0
        self._share.moved_bytes += max(-change_bytes, 0)
        self._share.change(change_bytes)

    def note_written(self, http: HttpServerConnection) -> None:
        """Tell the budget how large a new response could leave immediately, although other output is still queued.

        That is possible when the queued streams only lack credit. A load balancer carries many clients on one
        connection, and withholds the credit of just those that do not read. They must not hold up the others.
        """
        has_written_all_it_may = not self._socket_stream.unsent_bytes and not http.can_write
        self._share.let_pass(http.new_stream_window if has_written_all_it_may else 0)

    def refuses(self, http: HttpServerConnection, stream_id: int, data: bytes) -> bool:
        """Count a refusal and return True if there is no memory for `data`, which could not be made to wait."""
        pool = self._share.pool
        if not pool.is_overflowing or id(data) in pool.buffers:
            return False
        if http.unsent_bytes(stream_id):  # This stream is one of the paused ones.
            self._share.let_pass(0)
        return self._account.refuses_output(stream_id, len(data))

    def must_drop_unread(self, http: HttpServerConnection, now: float) -> bool:
        """Count refusals and return True if the client has stopped reading and its memory is needed. Call regularly."""
        share = self._share
        stream_ids = http.queued_streams() if share.held_bytes else []
        unread_bytes = self._socket_stream.unsent_bytes + sum([http.unsent_bytes(one) for one in stream_ids])
        if not share.must_yield(max(unread_bytes, share.held_bytes) if unread_bytes else 0, now):
            return False
        share.pool.refusals += max(len(stream_ids), 1)
        return True
