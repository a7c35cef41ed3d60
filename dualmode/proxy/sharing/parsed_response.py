"""The encoding of one upstream watch response for many client watches.

The shared parts are serialized once. Each client's message is the header, its own `watch_id`, and the remaining fields.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dualmode.api import etcdserverpb
from dualmode.rpc.grpc.framing import SharedMessage
from dualmode.runtime.memory_budget import SHARED_BYTES
from dualmode.runtime.varints import varint
from dualmode.runtime.wire_format import field_at

#: The tags of a WatchResponse.
_HEADER: Final = b"\x0a"
_WATCH_ID: Final = b"\x10"
_CANCEL_REASON: Final = b"\x32"
_FRAGMENT: Final = b"\x38\x01"

CREATED: Final = b"\x18\x01"
CANCELED: Final = b"\x20\x01"
#: The `watch_id` of a response that belongs to no watch.
NO_WATCH: Final = -1


class ParsedResponse:
    """A parsed WatchResponse. `oldest` and `newest` are the revisions of its events, or 0 if it has none."""

    __slots__ = ("compacted", "fragments", "head", "is_large", "newest", "oldest", "revision", "shared", "shared_on")

    def __init__(self, message: etcdserverpb.WatchResponse) -> None:
        """Take over `message`, which loses its header."""
        self.revision: int = message.header.revision
        #: The compaction revision if a compaction cancelled the watch, otherwise 0.
        self.compacted: int = message.compact_revision
        revisions = [event.kv.mod_revision for event in message.events]
        self.oldest = min(revisions, default=0)
        self.newest = max(revisions, default=0)
        header = message.header.SerializeToString()
        #: The serialized header field.
        self.head: bytes = _HEADER + varint(len(header)) + header
        # The parsed message is not kept, because it takes several times the memory that is charged for it.
        watch_id = message.watch_id
        message.ClearField("header")
        message.ClearField("watch_id")
        #: The serialized response, split around the position of `watch_id`.
        self.shared = SharedMessage(self.head, message.SerializeToString())
        message.watch_id = watch_id
        #: Whether clients queue it by reference. One large fragment decides for a whole response.
        self.is_large = len(self.shared.tail) > SHARED_BYTES
        #: The last client stream that can queue the response again without a copy.
        self.shared_on: object = None
        #: The earlier fragments of the response, if this is its last one.
        self.fragments: Sequence[ParsedResponse] = ()

    def complete(self, fragments: Sequence[ParsedResponse]) -> None:
        """Make this last fragment stand for the whole response, which began with `fragments`."""
        self.fragments = fragments
        self.oldest, self.is_large = fragments[0].oldest, any(part.is_large for part in (*fragments, self))

    def addressed(self, watch_id: int) -> bytes:
        """Return the serialized response with the given `watch_id`."""
        return self.head + id_field(watch_id) + self.shared.tail

    def addressed_above(self, watch_id: int, floor: int) -> list[bytes]:
        """Return the response's messages, one per fragment, with only the events above `floor`."""
        return [part._above(watch_id, floor) for part in (*self.fragments, self) if part.newest > floor]

    def _above(self, watch_id: int, floor: int) -> bytes:
        tail = self.shared.tail  # It is sliced, because parsing it again would take three more copies.
        first = start = len(_FRAGMENT) if tail.startswith(_FRAGMENT) else 0
        while floor >= self.oldest and _revision_of(tail[start : (end := field_at(tail, start)[2])]) <= floor:
            start = end
        return b"".join((self.head, id_field(watch_id), tail[:first], memoryview(tail)[start:]))


def _revision_of(event_field: bytes) -> int:
    return etcdserverpb.WatchResponse.FromString(event_field).events[0].kv.mod_revision


def id_field(watch_id: int) -> bytes:
    """Return the serialized `watch_id` field, which is empty for 0."""
    return _WATCH_ID + varint(watch_id) if watch_id else b""


def refused(head: bytes, reason: str) -> bytes:
    """Return a serialized response that refuses the creation of a watch for `reason`."""
    text = reason.encode()
    return head + id_field(NO_WATCH) + CREATED + CANCELED + _CANCEL_REASON + varint(len(text)) + text
