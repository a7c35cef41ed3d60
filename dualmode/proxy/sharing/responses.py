"""The encoding of one upstream watch response for many client watches.

The shared parts are serialized once. Each client's message is the header, its own `watch_id`, and the remaining fields.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dualmode.api import etcdserverpb
from dualmode.rpc.grpc.framing import SharedMessage
from dualmode.runtime.varints import varint

CREATED: Final = b"\x18\x01"
CANCELED: Final = b"\x20\x01"
#: The `watch_id` of a response that belongs to no watch.
NO_WATCH: Final = -1


class ParsedResponse:
    """A parsed WatchResponse. `oldest` and `newest` are the revisions of its events, or 0 if it has none."""

    __slots__ = ("_head", "_message", "_shared", "compacted", "fragments", "newest", "oldest", "revision", "shared_on")

    def __init__(self, message: etcdserverpb.WatchResponse) -> None:
        self.revision: int = message.header.revision
        #: The compaction revision if a compaction cancelled the watch, otherwise 0.
        self.compacted: int = message.compact_revision
        revisions = [event.kv.mod_revision for event in message.events]
        self.oldest = min(revisions, default=0)
        self.newest = max(revisions, default=0)
        header = message.header.SerializeToString()
        self._head: bytes = b"\x0a" + varint(len(header)) + header
        self._message = message
        self._shared: SharedMessage | None = None
        #: The last client stream that can queue the response again without a copy.
        self.shared_on: object = None
        #: The earlier fragments of the response, if this is its last one.
        self.fragments: Sequence[ParsedResponse] = ()

    def complete(self, fragments: Sequence[ParsedResponse]) -> None:
        """Make this last fragment stand for the whole response, which began with `fragments`."""
        self.fragments = fragments
        self.oldest = fragments[0].oldest

    def split(self, revision: int) -> tuple[ParsedResponse, ParsedResponse]:
        """Divide a fragment into a last fragment with the events before `revision`, and one with the others."""
        before, after = etcdserverpb.WatchResponse(), etcdserverpb.WatchResponse(fragment=True)
        for part in (before, after):
            part.header.CopyFrom(self._message.header)
        for event in self._message.events:
            (before if event.kv.mod_revision < revision else after).events.append(event)
        return ParsedResponse(before), ParsedResponse(after)

    @property
    def shared(self) -> SharedMessage:
        """The serialized response, split around the position of `watch_id`."""
        if self._shared is None:
            rest = etcdserverpb.WatchResponse()
            rest.CopyFrom(self._message)
            rest.ClearField("header")
            rest.ClearField("watch_id")
            self._shared = SharedMessage(self._head, bytes(rest.SerializeToString()))
        return self._shared

    def addressed(self, watch_id: int) -> bytes:
        """Return the serialized response with the given `watch_id`."""
        return self._head + id_field(watch_id) + self.shared.tail

    def addressed_above(self, watch_id: int, floor: int) -> list[bytes]:
        """Return the response's messages, one per fragment, with only the events above `floor`."""
        return [part._above(watch_id, floor) for part in (*self.fragments, self) if part.newest > floor]

    def _above(self, watch_id: int, floor: int) -> bytes:
        if floor < self.oldest:
            return self.addressed(watch_id)
        kept = etcdserverpb.WatchResponse()
        kept.CopyFrom(self._message)
        kept.watch_id = watch_id
        del kept.events[:]
        kept.events.extend(event for event in self._message.events if event.kv.mod_revision > floor)
        return bytes(kept.SerializeToString())

    @property
    def head(self) -> bytes:
        """The serialized header field."""
        return self._head


def id_field(watch_id: int) -> bytes:
    """Return the serialized `watch_id` field, which is empty for 0."""
    return b"\x10" + varint(watch_id) if watch_id else b""


def refused(head: bytes, reason: str) -> bytes:
    """Return a serialized response that refuses the creation of a watch for `reason`."""
    text = reason.encode()
    return head + id_field(NO_WATCH) + CREATED + CANCELED + b"\x32" + varint(len(text)) + text
