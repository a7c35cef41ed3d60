"""The division of a large revision into the responses of one stream."""

from __future__ import annotations

from collections import deque

from dualmode.member.watch.encoding import FRAGMENT
from dualmode.member.watch.large_revision import EventsBody, LargeRevision
from dualmode.member.watch.watcher import Watcher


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
