"""The queue of ReadIndex requests that wait for a quorum to confirm the leader.

Requests are numbered in order of arrival. A heartbeat carries the newest number, and its response confirms all requests
up to that number, so one round of heartbeats serves every request that was waiting when it was sent.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from dualmode.raft.types import Message

_POSITION_BYTES: Final = 8


class ReadQueue:
    """The ReadIndex requests waiting on a leader. The queue is replaced whenever the term or the role changes."""

    __slots__ = ("_acknowledged", "_last_position", "_waiting", "postponed")

    def __init__(self) -> None:
        #: Requests that arrived before the leader's first commit, when it did not yet know the commit index.
        self.postponed: list[Message] = []
        self._waiting: deque[tuple[int, Message]] = deque()
        self._last_position = 0
        self._acknowledged: dict[int, int] = {}

    def add(self, index: int, request: Message) -> None:
        """Queue a request whose response will be `index`."""
        self._waiting.append((index, request))
        self._last_position += 1

    def heartbeat_context(self) -> bytes:
        """Return the context for heartbeats: the newest position, or nothing if no request is waiting."""
        return self._last_position.to_bytes(_POSITION_BYTES, "little") if self._waiting else b""

    def acknowledge(self, node: int, context: bytes) -> None:
        """Record that `node` responded to a heartbeat with `context`. An unknown context is ignored."""
        if len(context) != _POSITION_BYTES:
            return
        position = int.from_bytes(context, "little")
        if position <= self._last_position:
            self._acknowledged[node] = max(position, self._acknowledged.get(node, 0))

    def acknowledge_all(self, node: int) -> None:
        """Record that `node`, the leader itself, confirms all queued requests."""
        self._acknowledged[node] = self._last_position

    @property
    def acknowledged(self) -> dict[int, int]:
        """The position up to which each node has confirmed the requests."""
        return self._acknowledged

    def release(self, position: int) -> list[tuple[int, Message]]:
        """Remove and return the requests up to `position`, oldest first."""
        first = self._last_position - len(self._waiting) + 1
        count = max(min(position, self._last_position) - first + 1, 0)
        return [self._waiting.popleft() for _ in range(count)]
