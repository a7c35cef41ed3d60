"""The output of a watch stream on which a large revision is being sent.

Nothing may interrupt a message, nor the fragments of a response: etcd's Go client silently discards fragments that
another response interrupts. So a large revision takes its place in a queue, and all later output waits behind it. The
stream's messages keep the order in which the hub produced them, and its watchers stay synced while the queue is short.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from dualmode.member.watch.encoding import FRAGMENT
from dualmode.member.watch.large_revision import EventsBody, LargeRevision
from dualmode.member.watch.watcher import Watcher, WatchStream
from dualmode.rpc.grpc.framing import SharedMessage, frame

#: The number of queued revisions that make a stream full.
_QUEUED_REVISIONS: Final = 16


class PartialResponse:
    """A response in progress: `head`, and then the chunks of `body` from `position` to `end`."""

    __slots__ = ("body", "end", "head", "is_started", "left_bytes", "position", "watcher")

    def __init__(self, watcher: Watcher, body: EventsBody, start: int, head: bytes, fragment_bytes: int) -> None:
        """Plan the response that begins with the chunk `start`. `head` is the header and the watcher's ID field."""
        self.watcher = watcher
        self.body = body
        self.position = start
        self.is_started = False
        chunks = body.chunks
        self.end, self.left_bytes = len(chunks), body.size_bytes
        if watcher.wants_fragments and len(head) + body.size_bytes >= fragment_bytes:
            room_bytes = fragment_bytes - len(head) - len(FRAGMENT)
            self.end, self.left_bytes = start + 1, chunks[start].size_bytes
            while self.end < len(chunks) and self.left_bytes + chunks[self.end].size_bytes < room_bytes:
                self.left_bytes += chunks[self.end].size_bytes
                self.end += 1
        self.head = head + FRAGMENT if self.end < len(chunks) else head


class Transfer:
    """A large revision for some watchers of one stream, which receive it one after another."""

    __slots__ = ("header", "large", "message", "watchers")

    def __init__(self, large: LargeRevision, header: bytes, watchers: list[Watcher]) -> None:
        self.large = large
        self.header = header
        self.watchers = deque(watchers)
        self.message: PartialResponse | None = None

    def next_message(self, fragment_bytes: int) -> PartialResponse | None:
        """Return the unfinished response, or None if all are sent. The revision must be measured."""
        message = self.message
        if message is not None and message.position < message.end:
            return message
        if message is not None and message.end < len(message.body.chunks):
            watcher, body, start = message.watcher, message.body, message.end
        else:
            while self.watchers and not self.large.body_of(self.watchers[0]).chunks:
                self.watchers.popleft()
            if not self.watchers:
                return None
            watcher, start = self.watchers.popleft(), 0
            body = self.large.body_of(watcher)
        self.message = PartialResponse(watcher, body, start, self.header + watcher.id_field, fragment_bytes)
        return self.message


class _Held:
    """Output that waits: `count` framed messages in `data`, or `shared` with the ID field `middle`."""

    __slots__ = ("count", "data", "middle", "shared")

    def __init__(self, data: bytes, count: int, shared: SharedMessage | None = None, middle: bytes = b"") -> None:
        self.data = data
        self.count = count
        self.shared = shared
        self.middle = middle


class Backlog:
    """The queue of one stream. It is the stream's `watcher.Output` from its creation until it is empty.

    `unsent_bytes` counts what waits in the queue. The stream is full above `limit_bytes` of it.
    """

    def __init__(self, stream: WatchStream, limit_bytes: int) -> None:
        self.stream = stream
        self.unsent_bytes = 0
        #: Whether a chunk was sent since the last tick, and the time of the last tick at which the client kept up.
        self.has_advanced = True
        self.advanced_at = 0.0
        #: The large revisions in order, each with the output that waits behind it.
        self._queue: deque[tuple[Transfer, list[_Held]]] = deque()
        self._transfer_bytes = limit_bytes // _QUEUED_REVISIONS + 1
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
        self.unsent_bytes += self._transfer_bytes

    def send_now(self, message: bytes) -> None:
        self._hold(_Held(frame(message), 1))

    def send_frames(self, data: bytes, count: int) -> None:
        self._hold(_Held(data, count))

    def send_shared(self, message: SharedMessage, middle: bytes) -> bool:
        self._hold(_Held(message.tail, 1, message, middle))
        return False

    def _hold(self, held: _Held) -> None:
        self._queue[-1][1].append(held)
        self.unsent_bytes += len(held.data)
        if self._share is not None:
            self._share.pin(held.data)

    def pop(self) -> Transfer:
        """Remove and return the first transfer, and send the output that waited for it unless the stream is closed."""
        transfer, waiting = self._queue.popleft()
        self.unsent_bytes -= self._transfer_bytes
        transport = self.stream.stream
        for held in waiting:
            if self.stream.is_closed:
                pass
            elif held.shared is None:
                transport.send_frames(held.data, held.count)
            else:
                transport.send_shared(held.shared, held.middle)
            self.unsent_bytes -= len(held.data)
            if self._share is not None:
                self._share.unpin(held.data)
        if not self._queue:
            self.stream.output = transport
        return transfer
