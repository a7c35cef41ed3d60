"""Serialization of watch events and responses by concatenation, without protobuf.

A change is encoded once, as an element of `WatchResponse.events`, however many watchers receive it. A response is

    header (field 1) | watch_id (2) | events (11) ...

The header is shared by all responses of a revision, the ID field is stored in each watcher, and the events are shared
by all watchers of an interval. Each additional watcher therefore costs one concatenation.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final, Protocol

from dualmode.runtime.varints import varint
from dualmode.storage.mvcc import keyvalue

#: The size limit of a response with events of several revisions. The events of one revision stay together.
WATCH_RESPONSE_BYTES: Final = 512 * 1024

#: The option bits of a watcher, which select the encoding of an event or filter it out.
WITH_PREVIOUS: Final = 1
WITHOUT_PUTS: Final = 2
WITHOUT_DELETES: Final = 4

#: The watch_id of responses that belong to no watcher: refused creations and stream-wide progress.
NO_WATCH: Final = -1

CREATED: Final = b"\x18\x01"
CANCELED: Final = b"\x20\x01"
FRAGMENT: Final = b"\x38\x01"
_WATCH_ID: Final = b"\x10"
_COMPACT_REVISION: Final = b"\x28"
_CANCEL_REASON: Final = b"\x32"
_EVENTS: Final = b"\x5a"
_KV: Final = b"\x12"
#: The type DELETE, followed by the tag of the record. proto3 omits the type PUT.
_DELETED_KV: Final = b"\x08\x01" + _KV
_PREVIOUS_KV: Final = b"\x1a"


class Change(Protocol):
    """A change of one key at one revision (`storage.mvcc.Change`). Records are serialized `mvccpb.KeyValue`s."""

    #: The previous record, or None if there was none, it has been compacted, or it has not been looked up.
    previous: bytes | None

    @property
    def key(self) -> bytes: ...

    @property
    def kv(self) -> bytes:
        """The new record. For a delete, it has only the key and mod_revision."""

    @property
    def is_delete(self) -> bool: ...


class Commit(Protocol):
    """All changes of one revision (`storage.mvcc.Commit`)."""

    @property
    def revision(self) -> int: ...

    @property
    def changes(self) -> Sequence[Change]: ...


#: Returns the record that a key had before a revision, or None if it did not exist or is compacted.
LookBack = Callable[[bytes, int], bytes | None]


def previous_record(change: Change, revision: int, look_back: LookBack) -> bytes | None:
    """Return the previous record for a change that was read from history, and therefore lacks it."""
    # A put that creates its key has no previous record, even if the same transaction deleted the key first.
    if not change.is_delete and keyvalue.number_of(change.kv, keyvalue.CREATE_REVISION_TAG) == revision:
        return None
    return look_back(change.key, revision)


class OutgoingEvent:
    """A change that is being delivered, encoded when the first watcher needs it."""

    __slots__ = ("_change", "_plain", "_with_previous", "revision", "without")

    def __init__(self, revision: int, change: Change) -> None:
        self.revision = revision
        self._change = change
        #: The filter bit that excludes this event.
        self.without = WITHOUT_DELETES if change.is_delete else WITHOUT_PUTS
        self._plain: bytes | None = None
        self._with_previous: bytes | None = None

    def encoded(self, wants: int) -> bytes:
        """Return the event as an element of `events`, for a watcher with the option bits `wants`."""
        if wants & WITH_PREVIOUS:
            encoded = self._with_previous
            if encoded is None:
                encoded = self._with_previous = _event(self._change, self._change.previous)
            return encoded
        encoded = self._plain
        if encoded is None:
            encoded = self._plain = _event(self._change, None)
        return encoded


def _event(change: Change, previous: bytes | None) -> bytes:
    """Return an element of `events`. The records may be large, so they are copied only once."""
    kv = change.kv
    start = (_DELETED_KV if change.is_delete else _KV) + varint(len(kv))
    size = len(start) + len(kv)
    if previous is None:
        return b"".join([_EVENTS, varint(size), start, kv])
    middle = _PREVIOUS_KV + varint(len(previous))
    return b"".join([_EVENTS, varint(size + len(middle) + len(previous)), start, kv, middle, previous])


class EventBatch:
    """The events of one response, from one or more revisions."""

    __slots__ = ("body", "events", "first_revision", "last_revision")

    def __init__(self, first_revision: int, last_revision: int, events: list[bytes]) -> None:
        self.first_revision = first_revision
        self.last_revision = last_revision
        self.events = events
        self.body = events[0] if len(events) == 1 else b"".join(events)


def batches(
    events: Iterable[OutgoingEvent], wants: int, response_bytes: int = WATCH_RESPONSE_BYTES
) -> list[EventBatch]:
    """Group events, given in revision order, into batches of up to `response_bytes`.

    The events of one revision always stay together. The result is empty if the filters exclude every event.
    """
    found: list[EventBatch] = []
    gathered: list[bytes] = []
    size = first_revision = last_revision = 0
    for event in events:
        if wants & event.without:
            continue
        encoded = event.encoded(wants)
        if gathered and size + len(encoded) > response_bytes and event.revision != last_revision:
            found.append(EventBatch(first_revision, last_revision, gathered))
            gathered, size = [], 0
        if not gathered:
            first_revision = event.revision
        gathered.append(encoded)
        size += len(encoded)
        last_revision = event.revision
    if gathered:
        found.append(EventBatch(first_revision, last_revision, gathered))
    return found


def fragments(head: bytes, events: list[bytes], fragment_bytes: int) -> list[bytes]:
    """Return the responses that carry `events` to a watcher that requested fragments.

    A response of `fragment_bytes` or more is split into parts of at least one event, and all but the last are marked as
    fragments. `head` is the header and the ID field.
    """
    if len(events) < 2 or len(head) + sum(map(len, events)) < fragment_bytes:
        return [head + b"".join(events)]
    parts: list[list[bytes]] = []
    size = fragment_bytes
    for event in events:
        if size + len(event) >= fragment_bytes:
            parts.append([])
            size = len(head) + len(FRAGMENT)
        parts[-1].append(event)
        size += len(event)
    last = parts.pop()
    return [head + FRAGMENT + b"".join(part) for part in parts] + [head + b"".join(last)]


def watch_id_field(watch_id: int) -> bytes:
    """Return field 2 of a response, which proto3 omits for the ID 0."""
    return _WATCH_ID + varint(watch_id) if watch_id else b""


def refused(header_field: bytes, reason: str) -> bytes:
    """Return the response that refuses a creation. It is marked both created and canceled, and has the reason."""
    text = reason.encode()
    return header_field + watch_id_field(NO_WATCH) + CREATED + CANCELED + _CANCEL_REASON + varint(len(text)) + text


def canceled(header_field: bytes, id_field: bytes, reason: str) -> bytes:
    """Return the response that cancels a watch. `reason` may be empty."""
    text = reason.encode()
    return header_field + id_field + CANCELED + (_CANCEL_REASON + varint(len(text)) + text if text else b"")


def compacted(header_field: bytes, id_field: bytes, compact_revision: int) -> bytes:
    """Return the response that cancels a watcher whose next revision has been compacted."""
    return header_field + id_field + CANCELED + _COMPACT_REVISION + varint(compact_revision)
