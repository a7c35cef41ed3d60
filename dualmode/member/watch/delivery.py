"""Conversion of commits into responses for the watchers that they match.

The hub uses it for synced watchers, and catch-up groups for the others. Nothing here waits: messages are queued on
their streams, and a watcher whose stream is full is paused.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from dualmode.member.watch.encoding import Commit, EventBatch, OutgoingEvent, batches, fragments
from dualmode.member.watch.index import EqualWatchers, WatcherGroup, WatchIndex
from dualmode.member.watch.watcher import Watcher, WatchStream
from dualmode.rpc.grpc.framing import PREFIX_BYTES, SharedMessage, frame, frames_around
from dualmode.runtime.memory_budget import (
    SHARED_BYTES,
)

#: An upper bound for the watch ID field plus the gRPC prefix of its message.
_ID_FIELD_BYTES: Final = 16


class _Response(SharedMessage):
    """A batch and its response header. Each watcher's ID field goes between the two."""

    __slots__ = ("batch", "is_queued", "shared_on")

    def __init__(self, header: bytes, batch: EventBatch) -> None:
        super().__init__(header, batch.body)
        self.batch = batch
        #: Whether a stream has queued the events by reference, and the last one that can do so again at no cost.
        self.is_queued = False
        self.shared_on: WatchStream | None = None


class Delivery:
    """The sender of events to watchers.

    `header_field(revision)` returns field 1 of a response. `pause(watcher, revision)` receives a watcher whose stream
    is full and that has missed everything from `revision` on. Responses of `fragment_bytes` or more are split for
    watchers that requested fragments.
    """

    __slots__ = ("_response_bytes", "events", "fragment_bytes", "header_field", "pause", "sent_bytes", "turn")

    def __init__(
        self,
        header_field: Callable[[int], bytes],
        pause: Callable[[Watcher, int], None],
        fragment_bytes: int,
        response_bytes: int,
    ) -> None:
        self.header_field = header_field
        self.pause = pause
        self.fragment_bytes = fragment_bytes
        self._response_bytes = response_bytes
        #: Identifies the event-loop iteration. The caller increments it before delivering.
        self.turn = 0
        #: The number of events sent and the size of their responses, for the metrics.
        self.events = 0
        self.sent_bytes = 0

    def deliver(self, index: WatchIndex, commits: Iterable[Commit], covered_revision: int) -> None:
        """Send the matching events of `commits` to the watchers in `index`.

        Afterwards each watcher that was not paused has all events up to `covered_revision`. That revision goes into the
        header of its last response, which clients treat as their progress.
        """
        addressed: list[WatchStream] = []
        touched: list[WatcherGroup] = []
        matching = index.matching
        for commit in commits:
            for change in commit.changes:
                groups = matching(change.key)
                if groups:
                    event = OutgoingEvent(commit.revision, change)
                    for group in groups:
                        if not group.events:
                            touched.append(group)
                        group.events.append(event)
        # Output is worth gathering per stream only if several groups have events.
        at_once = len(touched) == 1
        for group in touched:
            events, group.events = group.events, []
            self._deliver_to_group(group, events, covered_revision, addressed, at_once)
        for stream in addressed:
            stream.send_outgoing()

    def _deliver_to_group(
        self,
        group: WatcherGroup,
        events: list[OutgoingEvent],
        covered_revision: int,
        addressed: list[WatchStream],
        at_once: bool,
    ) -> None:
        """Send events to a group's watchers, or queue them on their streams and add those to `addressed`."""
        first_revision = events[0].revision
        prepared: dict[int, tuple[list[_Response], int]] = {}
        # Iterate over a copy, because a pause or a stream that closes during a write removes watchers.
        for equal in tuple(group.equal_watchers.values()):
            wants = equal.wants
            if wants not in prepared:
                responses = self._prepare(events, wants, covered_revision)
                prepared[wants] = responses, _size_bytes(responses)
            responses, size_bytes = prepared[wants]
            stream, needed_bytes = equal.stream, size_bytes * len(equal.watchers)
            if (
                equal.from_revision > first_revision
                or equal.wants_fragments
                or size_bytes > SHARED_BYTES
                or not (needed_bytes <= stream.capacity or self._refresh_capacity(stream, needed_bytes))
            ):
                addressed.append(stream)
                for watcher in tuple(equal.watchers):
                    own = responses
                    if watcher.from_revision > first_revision:
                        new_events = [event for event in events if event.revision >= watcher.from_revision]
                        own = self._prepare(new_events, wants, covered_revision)
                    self._send_to_one(watcher, own)
            elif responses:
                if not at_once and not stream.outgoing:
                    addressed.append(stream)
                self._send_to_all(equal, responses, at_once)

    def _refresh_capacity(self, stream: WatchStream, needed_bytes: int) -> bool:
        """Recompute the stream's capacity, and return whether `needed_bytes` fit."""
        return not stream.is_full(self.turn) and needed_bytes <= stream.capacity

    def _send_to_all(self, equal: EqualWatchers, responses: list[_Response], at_once: bool) -> None:
        """Send responses to equal watchers as one byte string each. This is the hot path."""
        stream, count = equal.stream, len(equal.watchers)
        for response in responses:
            data = response.frames_for(equal.ids)
            stream.capacity -= len(data)
            self.sent_bytes += len(data)
            if at_once:
                stream.output.send_frames(data, count)
            else:
                stream.outgoing.append(data)
                stream.outgoing_count += count
            self.events += len(response.batch.events) * count
        for watcher in equal.notified:
            watcher.is_quiet = False

    def _send_to_one(self, watcher: Watcher, responses: list[_Response]) -> None:
        """Queue responses for one watcher, and pause it as soon as its stream is full."""
        stream = watcher.stream
        for response in responses:
            batch = response.batch
            size_bytes = len(response.head) + len(watcher.id_field) + len(batch.body)
            is_large = len(batch.body) > SHARED_BYTES
            is_split = watcher.wants_fragments and len(batch.events) > 1 and size_bytes >= self.fragment_bytes
            is_free = response.shared_on is stream and not is_split
            if (not is_free and stream.capacity < 0 and stream.is_full(self.turn)) or (
                is_large
                and (is_split or not response.is_queued or stream.may_copy_events)
                and stream.waits_for_memory(size_bytes)
            ):
                self.pause(watcher, batch.first_revision)
                return
            messages: list[bytes] = []
            if is_large and not is_split:
                stream.send_outgoing()
                response.is_queued = True
                response.shared_on = stream if stream.output.send_shared(response, watcher.id_field) else None
                stream.capacity -= size_bytes
                self.sent_bytes += size_bytes
            elif is_split:
                parts = fragments(response.head + watcher.id_field, batch.events, self.fragment_bytes)
                messages = [frame(part) for part in parts]
            else:
                messages = [frames_around(response.head, [watcher.id_field], batch.body)]
            for message in messages:
                stream.capacity -= len(message) - PREFIX_BYTES
                self.sent_bytes += len(message) - PREFIX_BYTES
                stream.outgoing.append(message)
            stream.outgoing_count += len(messages)
            if is_large:
                stream.send_outgoing()
                stream.release_memory()
            watcher.is_quiet = False
            self.events += len(batch.events)

    def _prepare(self, events: list[OutgoingEvent], wants: int, covered_revision: int) -> list[_Response]:
        found = batches(events, wants, self._response_bytes)
        if not found:
            return []
        header_field = self.header_field
        responses = [_Response(header_field(batch.last_revision), batch) for batch in found[:-1]]
        responses.append(_Response(header_field(covered_revision), found[-1]))
        return responses


def _size_bytes(responses: list[_Response]) -> int:
    """Return an upper bound for the bytes that `responses` take per watcher."""
    return sum(len(response.head) + _ID_FIELD_BYTES + len(response.tail) for response in responses)
