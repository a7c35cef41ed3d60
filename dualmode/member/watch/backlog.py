"""The output of a watch stream on which a large revision is being sent.

Nothing may interrupt a message, nor the fragments of a response: etcd's Go client silently discards fragments that
another response interrupts. So a large revision takes its place in a queue, and all later output waits behind it. The
stream's messages keep the order in which the hub produced them, and its watchers stay synced while the queue is short.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from dualmode.member.watch.transfer import Transfer
from dualmode.member.watch.watcher import WatchStream
from dualmode.rpc.grpc.framing import SharedMessage, frame


class _HeldOutput(NamedTuple):
    """Output that waits behind a transfer: the data that it keeps in memory, and the call that sends it."""

    data: bytes
    send: Callable[[], object]


class Backlog:
    """The queue of one stream. It is the stream's `watcher.Output` from its creation until it is empty.

    `unsent_bytes` is the size of the output that waits behind the transfers.
    """

    def __init__(self, stream: WatchStream) -> None:
        self.stream = stream
        self.unsent_bytes = 0
        #: Whether a chunk was sent since the last tick, and the time of the last tick at which the client kept up.
        self.has_advanced = True
        self.advanced_at = 0.0
        #: The large revisions in order, each with the output that waits behind it.
        self._queue: deque[tuple[Transfer, list[_HeldOutput]]] = deque()
        self._share = None if stream.account is None else stream.account.responses
        stream.output = self

    @property
    def first(self) -> Transfer | None:
        """The transfer whose turn it is, or None if the queue is empty."""
        return self._queue[0][0] if self._queue else None

    @property
    def holds_output(self) -> bool:
        """Whether any output waits behind a transfer. Its memory is released only when that transfer ends."""
        return any(waiting for _, waiting in self._queue)

    def add(self, transfer: Transfer) -> None:
        """Queue a large revision."""
        self._queue.append((transfer, []))
        self.stream.queued_revisions += 1

    def send_now(self, message: bytes) -> None:
        self.send_frames(frame(message), 1)

    def send_frames(self, data: bytes, count: int) -> None:
        self._hold(data, partial(self.stream.transport.send_frames, data, count))

    def send_shared(self, message: SharedMessage, id_field: bytes) -> bool:
        self._hold(message.tail, partial(self.stream.transport.send_shared, message, id_field))
        return False

    def _hold(self, data: bytes, send: Callable[[], object]) -> None:
        _, waiting = self._queue[-1]
        waiting.append(_HeldOutput(data, send))
        self.unsent_bytes += len(data)
        if self._share is not None:
            self._share.pin(data)

    def pop(self) -> Transfer:
        """Remove and return the first transfer, and send the output that waited for it unless the stream is closed."""
        transfer, waiting = self._queue.popleft()
        self.stream.queued_revisions -= 1
        for held in waiting:
            if not self.stream.is_closed:
                held.send()
            self.unsent_bytes -= len(held.data)
            if self._share is not None:
                self._share.unpin(held.data)
        if not self._queue:
            self.stream.output = self.stream.transport
        return transfer
