"""A watch response whose events are in a spool, and the position of each client watch in it.

A client receives the member's own messages, one for each fragment, so a revision is never divided.

gRPC announces a message's length first. If a client begins a message that is still arriving, only an upper bound is
known, because a namespace shortens each event. The difference is filled with repetitions of `created = false`, which
every protobuf parser accepts.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from dualmode.api import etcdserverpb
from dualmode.proxy.sharing.spool import Spool
from dualmode.runtime.waking import Signal

#: The events that are parsed in one event-loop iteration, unless a single one is larger.
STEP_BYTES: Final = 64 * 1024

#: `created = false` in two and in three bytes. Together they fill any length but 1.
_PADDING: Final = b"\x18\x00"
_ODD_PADDING: Final = b"\x18\x80\x00"


class Step(NamedTuple):
    """Consecutive serialized events, and the revisions of the first and the last. All are empty for mere padding."""

    data: bytes = b""
    oldest: int = 0
    newest: int = 0

    @classmethod
    def of(cls, part: etcdserverpb.WatchResponse) -> Step:
        """Return the step for a message that has no field other than events."""
        if not part.events:
            return cls()
        return cls(part.SerializeToString(), part.events[0].kv.mod_revision, part.events[-1].kv.mod_revision)

    def bytes_above(self, floor: int) -> int:
        """Return the size of the events above the revision `floor`, which are the last ones."""
        if floor < self.oldest:
            return len(self.data)
        part = etcdserverpb.WatchResponse.FromString(self.data)
        del part.events[: sum(event.kv.mod_revision <= floor for event in part.events)]
        return part.ByteSize()


@dataclass(slots=True)
class _Message:
    """One of the member's messages: its other fields, its events' offsets in the spool, and what has yet to arrive."""

    head: etcdserverpb.WatchResponse
    start: int
    end: int
    left_bytes: int


class SpooledResponse:
    """A response, with all its fragments, for watches with the given `floors`.

    It owns `spool`, and closes it after `end_writing` once every position has been closed.
    """

    def __init__(self, spool: Spool, floors: Iterable[int]) -> None:
        self.spool = spool
        self.messages: list[_Message] = []
        #: The revisions of the first event and of the latest one so far.
        self.oldest = self.newest = 0
        self.is_complete = False
        #: The offset of the first event above each floor, and the floors that have none yet, highest first.
        self.starts: dict[int, int] = {}
        self._unreached_floors = sorted(set(floors), reverse=True)
        #: The offsets of the steps that are converted to JSON in one piece: a large event, or a whole message.
        self.indivisible: list[range] = []
        self.positions: set[Position] = set()
        self._is_writing = True
        #: Set when a step has been appended, and when a position no longer needs the window.
        self.grown = Signal()
        self.window_passed = Signal()

    async def append(self, head: etcdserverpb.WatchResponse, step: Step, left_bytes: int) -> None:
        """Add a step of the message that began with `head`, and of which the member has yet to send `left_bytes`."""
        floors, start = self._unreached_floors, self.spool.size_bytes
        if step.data and (self.starts or (floors and floors[-1] < step.newest)):
            await self.spool.append(step.data)
        end = self.spool.size_bytes
        while floors and floors[-1] < step.newest:
            floor = floors.pop()
            self.starts[floor] = end - step.bytes_above(floor)
        if not self.messages or not self.messages[-1].left_bytes:
            self.messages.append(_Message(head, start, end, left_bytes))
        message = self.messages[-1]
        message.end, message.left_bytes = end, left_bytes
        if end - start > STEP_BYTES or (message.start == start < end and not left_bytes):
            self.indivisible.append(range(start, end))
        self.oldest, self.newest = self.oldest or step.oldest, max(self.newest, step.newest)
        self.is_complete = not left_bytes and not head.fragment
        self.grown.set()

    async def free_window(self) -> None:
        """Wait until every position has passed the window, and drop it."""
        while any(position.offset < self.spool.size_bytes for position in self.positions):
            await self.window_passed.wait()
        self.spool.drop_window()

    def end_writing(self) -> None:
        """Record that no step and no position will be added."""
        self._is_writing = False
        self._close_if_unused()

    def remove(self, position: Position) -> None:
        """Forget a position that needs no more of the response."""
        self.positions.discard(position)
        self.window_passed.set()
        self._close_if_unused()

    def _close_if_unused(self) -> None:
        if not self._is_writing and not self.positions:
            self.spool.close()


class Position:
    """How far one client watch, which needs the events above `floor`, has read a response. It must be closed."""

    def __init__(self, response: SpooledResponse, watch_id: int, floor: int) -> None:
        self.response = response
        self._watch_id = watch_id
        self._floor = floor
        self._read_until = 0
        #: The message that has been begun, and what remains of its announced length.
        self._message: _Message | None = None
        self._left_bytes = 0
        response.positions.add(self)

    @property
    def offset(self) -> int:
        """The offset in the spool of the next byte that the watch needs."""
        return self._read_until or self.response.starts.get(self._floor, self.response.spool.size_bytes)

    async def has_more(self) -> bool:
        """Wait until `take` has a part and return True, or return False at the end of the response."""
        response = self.response
        while self.offset == response.spool.size_bytes and (self._message is None or self._message.left_bytes):
            if response.is_complete:
                return False
            await response.grown.wait()
        return True

    def json_part_bytes(self, wanted_bytes: int) -> int:
        """Return the size nearest to `wanted_bytes` at which the next part divides no indivisible step."""
        steps, offset = self.response.indivisible, self.offset
        index = bisect_right(steps, offset, key=lambda step: step.stop)
        if index == len(steps):
            return wanted_bytes
        return steps[index].stop - offset if offset in steps[index] else min(wanted_bytes, steps[index].start - offset)

    def take(self, most_bytes: int) -> tuple[bytes, int]:
        """Return the next part of a message, and how many bytes of the message follow it. Raises OSError."""
        response, offset, message, head = self.response, self.offset, self._message, b""
        if message is None:
            message = response.messages[bisect_right(response.messages, offset, key=lambda one: one.end)]
            head = etcdserverpb.WatchResponse(
                header=message.head.header, watch_id=self._watch_id, fragment=message.head.fragment
            ).SerializeToString()
            self._left_bytes = message.end - offset + (message.left_bytes and message.left_bytes + len(_PADDING))
        if offset < message.end:
            data = response.spool.read(offset, min(most_bytes, message.end - offset))
            self._read_until = offset + len(data)
            if self._read_until == response.spool.size_bytes:
                response.window_passed.set()
        elif self._left_bytes % 2:
            data = _ODD_PADDING
        else:
            data = _PADDING * ((min(self._left_bytes, most_bytes) + 1) // 2)
        self._left_bytes -= len(data)
        self._message = message if self._left_bytes else None
        return head + data, self._left_bytes

    def close(self) -> None:
        """Give up the position. Calling this twice is harmless."""
        self.response.remove(self)
