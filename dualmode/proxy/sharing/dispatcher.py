"""The handling of a member's watch responses: confirmations, group joins, events and cancellations.

Each client receives the events it has not seen, exactly once. The watch of a client that is not reading is paused.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from dualmode.api import etcdserverpb
from dualmode.errors import Code, RpcError
from dualmode.proxy.sharing.parsed_response import CANCELED, NO_WATCH, ParsedResponse, id_field
from dualmode.proxy.sharing.subscriptions import Subscriptions
from dualmode.proxy.sharing.watch_state import ClientWatch, DownstreamWatches, UpstreamWatch, WatchBatch

#: The maximum size of a `watch_id` field plus the gRPC frame header.
_ID_FIELD_BYTES: Final = 16
_floor_of: Final = attrgetter("floor")


@dataclass(frozen=True, slots=True, kw_only=True)
class ResponseHooks:
    """The functions through which the owner of an upstream stream takes part in handling its responses."""

    #: May modify each response before it is delivered.
    on_message: Callable[[etcdserverpb.WatchResponse], None] | None = None
    #: Called for a client that watches from a future revision; None on a private stream.
    on_future: Callable[[DownstreamWatches], None] | None = None
    #: Called with the key of any watch that the member confirms below `ResponseDispatcher.inherited_revision`.
    on_behind: Callable[[bytes], None] | None = None


class ResponseDispatcher:
    """Dispatches the responses of one upstream stream."""

    def __init__(self, subscriptions: Subscriptions, hooks: ResponseHooks) -> None:
        self._subscriptions = subscriptions
        self._hooks = hooks
        #: The highest revision that any member has reported on this stream.
        self.seen_revision = 0
        #: The highest revision of the upstream calls that carried these clients before. Every position that a watch has
        #: brought along is valid only in a cluster that has reached it.
        self.inherited_revision = 0
        #: The serialized header field of the latest progress response.
        self._progress_head = b""

    @property
    def fragment_bytes(self) -> int:
        """The size of the fragments that are held for the response that is arriving."""
        upstream = self._subscriptions.upstream.fragmented
        return 0 if upstream is None else upstream.fragment_bytes

    def inherit(self, earlier: ResponseDispatcher) -> None:
        """Record that watches continue here from the positions that they reached on `earlier`."""
        self.inherited_revision = max(self.inherited_revision, earlier.inherited_revision, earlier.seen_revision)

    def take_fragments(self, upstream: UpstreamWatch) -> list[ParsedResponse]:
        """Remove and return the fragments that are held for a watch."""
        fragments, upstream.fragments, upstream.fragment_bytes = upstream.fragments, [], 0
        return fragments

    def copies_of(self, start: etcdserverpb.WatchResponse) -> int:
        """Return how many watches may need their own copy of the response whose next message has this start."""
        upstream = self._subscriptions.upstream.by_id.get(start.watch_id)
        if upstream is None or not start.events:
            return 0
        oldest = upstream.fragments[0].oldest if upstream.fragments else start.events[0].kv.mod_revision
        # Missed events come in bulk, and a WebSocket copies even a response that it needs as a whole.
        return sum(oldest <= max(watch.floor, upstream.made_at) for watch in upstream.members)

    def parse(self, data: bytes) -> etcdserverpb.WatchResponse:
        """Return a serialized WatchResponse as clients see it. Raises `DecodeError`, and any error of `on_message`."""
        message = etcdserverpb.WatchResponse.FromString(data)
        if self._hooks.on_message is not None:
            self._hooks.on_message(message)
        return message

    def on_response(self, data: bytes) -> None:
        """Handle a serialized WatchResponse. Raises the errors of `parse`."""
        message = self.parse(data)
        response = ParsedResponse(message)
        self.seen_revision = max(self.seen_revision, response.revision)
        if message.created:
            self._on_created(message, response)
        elif message.watch_id == NO_WATCH and not message.canceled:
            self._progress_head = response.head
            self._subscriptions.progress.on_progress_response(response, list(self._subscriptions.streams))
        elif (
            message.canceled
            and (upstream := self._subscriptions.upstream.ending.pop(message.watch_id, None)) is not None
        ):
            self._on_requested_cancel(upstream, response)
        elif (upstream := self._subscriptions.upstream.by_id.get(message.watch_id)) is not None:
            if message.canceled:
                self.on_canceled(upstream, response)
            elif message.fragment:
                upstream.fragments.append(response)
                upstream.fragment_bytes += len(data)
                self._subscriptions.upstream.fragmented = upstream
            else:
                self._on_events(upstream, response)

    def report_progress(self) -> None:
        """Tell the watches that accept progress notifications the revision after which the proxy would resume them.

        Their clients are about to do that instead, and the last revision that a quiet watch has seen may be compacted.
        """
        notification = etcdserverpb.WatchResponse.FromString(self._progress_head)
        for watch, revision in self._unreported_progress():
            if watch.request.progress_notify:
                notification.watch_id, notification.header.revision = watch.watch_id, revision
                watch.stream.client.send_now(notification.SerializeToString())

    def can_report_progress(self) -> bool:
        """Return whether `report_progress` would reach every watch that needs it."""
        return all(watch.request.progress_notify for watch, _ in self._unreported_progress())

    def _unreported_progress(self) -> list[tuple[ClientWatch, int]]:
        return [
            (watch, upstream.progress[0])
            for upstream in self._subscriptions.upstream.by_id.values()
            for watch in upstream.members
            if upstream.progress[0] > watch.bookmark
        ]

    def _on_created(self, message: etcdserverpb.WatchResponse, response: ParsedResponse) -> None:
        upstream = self._subscriptions.upstream.take_created(message.watch_id, message.canceled)
        if upstream is None:
            return
        if not message.canceled:
            self._subscriptions.upstream.confirmed_revision = response.revision
            if response.revision < self.inherited_revision and self._hooks.on_behind is not None:
                self._hooks.on_behind(upstream.request.key)
        if upstream.on_head is not None:
            self._subscriptions.upstream.forget(upstream)
            upstream.on_head(response.head)
            return
        upstream.made_at = response.revision
        upstream.earlier_progress_requests = self._subscriptions.progress.requests_sent
        watch = min(upstream.members, key=lambda member: member.floor, default=None)
        if message.canceled:
            self._subscriptions.upstream.forget(upstream)
            if upstream.is_resumed or (watch is not None and watch.is_silent):
                # The token may have expired. Clients can obtain a new one and recreate their watches.
                for stream in {watch.stream for watch in upstream.members}:
                    self._subscriptions.end_stream(
                        stream, RpcError(Code.UNAVAILABLE, f"the endpoint was lost: {message.cancel_reason}")
                    )
            elif watch is not None:
                self._end(watch, response.addressed(message.watch_id if message.watch_id < 0 else watch.watch_id))
        elif upstream.is_resumed:
            self._subscriptions.upstream.confirm_resumed(upstream)
        else:
            upstream.is_created = True
            upstream.position = response.revision
            if watch is None:
                self._subscriptions.upstream.cancel(upstream)  # its client has left
            else:
                self._place(upstream, watch, response)
        self._subscriptions.upstream.forget_recent(upstream.kind)

    def _place(self, upstream: UpstreamWatch, watch: ClientWatch, response: ParsedResponse) -> None:
        is_known = watch.is_silent  # a future revision then only means that this member lags
        start = watch.floor + 1 if is_known else watch.request.start_revision
        if not watch.is_silent:
            watch.stream.client.send_now(response.addressed(watch.watch_id))
            watch.floor = start - 1 if start else response.revision
        for member in upstream.members:  # There are several only if all are behind.
            member.is_silent, member.is_confirmed = False, True
        if watch.is_cancel_requested:
            upstream.canceled_for = watch.stream, watch.watch_id
            upstream.drop_all()
            watch.upstream = None
            self._subscriptions.drop(watch)
            self._subscriptions.upstream.await_end(upstream)
            return
        group = self._subscriptions.upstream.groups.get(upstream.kind)
        if start and start != response.revision + 1:
            upstream.position = start - 1  # the older events have not arrived yet
            self._subscriptions.upstream.mark_ungrouped(upstream)
            if start > response.revision + 1 and self._hooks.on_future is not None and not is_known:
                self._hooks.on_future(watch.stream)
            if not upstream.start_revision and watch.upstream is upstream:  # it has only been authorized
                self._subscriptions.restart_watch(watch)
        elif group is not None and group.resumed_after > response.revision:
            self._subscriptions.upstream.mark_ungrouped(upstream)  # this member lags behind the group's previous member
        elif group is None and start and not is_known:  # a future start would block progress responses
            self._subscriptions.restart_watch(watch)
        elif group is None:
            self._subscriptions.upstream.groups[upstream.kind] = upstream
        else:
            self._join(watch, upstream, group)

    def _join(self, watch: ClientWatch, upstream: UpstreamWatch, group: UpstreamWatch) -> None:
        upstream.drop_all()
        self._subscriptions.upstream.cancel(upstream)
        group.take(watch)
        watch.upstream = group
        for response in group.recent:
            self._hand(watch, response)
            if watch in watch.stream.paused:  # it must resume before this response
                break

    def _on_events(self, upstream: UpstreamWatch, response: ParsedResponse) -> None:
        if not response.newest:
            upstream.position = max(upstream.position, response.revision)
            for watch in upstream.members:  # a progress notification
                client = watch.stream.client
                if watch.bookmark <= response.revision and client.capacity_bytes >= 0:
                    client.send_now(response.addressed(watch.watch_id))
                    watch.reported = response.revision
            return
        if upstream.fragments:
            response.complete(self.take_fragments(upstream))
        kind = upstream.kind
        is_group = self._subscriptions.upstream.groups.get(kind) is upstream
        if is_group and self._subscriptions.upstream.is_awaited(kind):
            self._subscriptions.upstream.keep_recent(upstream, response)
        self._deliver(upstream.batches(), response)
        upstream.position = response.newest
        self._subscriptions.upstream.meet(upstream)

    def _deliver(self, batches: list[WatchBatch], response: ParsedResponse) -> None:
        """Send `response` to each batch, in one write unless any of its watches needs individual handling."""
        shared, oldest = response.shared, response.oldest
        is_small = not response.fragments and not response.is_large
        size_bytes = len(shared.head) + _ID_FIELD_BYTES + len(shared.tail)
        for batch in batches:
            client, watches = batch.stream.client, batch.watches
            is_batched = is_small and max(map(_floor_of, watches)) < oldest
            if is_batched and size_bytes * len(watches) <= client.capacity_bytes:
                for watch in watches:
                    watch.floor = response.newest
                client.send_frames(shared.frames_for(batch.ids), len(watches))
            else:
                for watch in watches:
                    self._hand(watch, response)

    def _hand(self, watch: ClientWatch, response: ParsedResponse) -> None:
        """Send `response` to one watch, or pause the watch if its client is not reading."""
        client, floor = watch.stream.client, watch.floor
        is_reading = client.capacity_bytes >= 0
        if response.is_large and floor < response.oldest and (is_reading or response.shared_on is client):
            watch.floor = response.newest
            for part in (*response.fragments, response):
                response.shared_on = client if client.send_shared(part.shared, id_field(watch.watch_id)) else None
        elif is_reading:
            watch.floor = max(floor, response.newest)
            for message in response.addressed_above(watch.watch_id, floor):
                client.send_now(message)
        else:
            watch.floor = max(floor, response.oldest - 1)  # it has missed nothing before this response
            self._subscriptions.pause(watch)

    def on_canceled(self, upstream: UpstreamWatch, response: ParsedResponse) -> None:
        """End the subscribers of a cancelled watch, and recreate those that a compaction has taken nothing from."""
        self._subscriptions.upstream.forget(upstream)
        if response.compacted:  # until cancelled, it stays at the member and blocks progress responses
            self._subscriptions.upstream.send_cancel(upstream)
        for watch in list(upstream.members):
            reached = max(watch.floor, watch.resumable_after)
            if 0 < response.compacted <= reached + 1:  # only revisions that the watch has passed were compacted
                watch.floor = max(watch.floor, response.compacted - 1)
                watch.is_silent = True
                self._subscriptions.begin(watch, watch.floor + 1)
            else:
                self._end(watch, response.addressed(watch.watch_id), is_id_free=not response.compacted)

    def _on_requested_cancel(self, upstream: UpstreamWatch, response: ParsedResponse) -> None:
        assert upstream.canceled_for is not None, "a client requested the cancellation"
        stream, watch_id = upstream.canceled_for
        if not stream.is_gone:
            stream.client.send_now(response.head + id_field(watch_id) + CANCELED)

    def _end(self, watch: ClientWatch, message: bytes, is_id_free: bool = True) -> None:
        """End a watch that the member has cancelled.

        As in etcd, the ID of a compacted watch stays in use until its client cancels it.
        """
        watch.upstream = None
        watch.is_confirmed, watch.is_ended = False, True
        if is_id_free:
            watch.stream.watches.pop(watch.watch_id, None)
        watch.stream.client.send_now(message)
