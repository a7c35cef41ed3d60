"""The coalescing of client watches, such that each client receives exactly what it would without sharing.

All watches of one user use one upstream stream. Every client watch begins as its own upstream watch: the member
authorizes it, reports its creation revision R, and sends any older events that were requested. A *group* is an upstream
watch with a given range, filters and flags. A watch that wants only events after R joins the matching group and its own
upstream watch is cancelled; if there is no group, it becomes one. A watch receives the events above its *floor*,
initially R. The group cannot have passed R before the creation was requested, so its responses since then are buffered
and replayed to the joining watch.

A watch that starts at an older revision stays separate until it has reached the same revision as the group or as
another separate watch. Both have then delivered everything up to that revision and can merge. Clients often resume
together, and a copy of the older events for each would delay the whole stream. So while an equal watch is being
created, a new one is only authorized, and then recreated. Those that start near each other share an upstream watch.

A watch that is behind, or starts at a future revision, blocks progress responses for its whole upstream stream. A
client that is kept waiting by this, or that creates such a future watch (`on_future`), is moved to a private stream
with `take_over`. So is a client whose requests a member might refuse for the whole stream (see `watch_service.py`).
A move recreates the client's watches, so it waits while their last known revision is compacted (`upstream_stream.py`).

Responses that the proxy generates itself, such as the cancellation of a shared watch or a duplicate ID error, need the
current revision in their header. The proxy obtains it by creating a watch and cancelling it immediately.

A fragmented response is delivered only once it is complete, with nothing between its fragments. etcd's Go client
reassembles one response per stream, and silently discards events if any other response interrupts it. A response
that does not fit into memory is shared through a spool (`spooled_delivery.py`).

A client that is far behind is *paused*: its watches leave their groups, and are recreated after the last delivered
revision when it reads again. No client delays another, and no event is lost, duplicated or reordered.

When the member is lost, `resend` recreates each upstream watch at another member, from the first revision that any of
its subscribers lacks. For an idle watch that revision may have been compacted, so the proxy requests progress
periodically (`note_progress`). It relies on the second-latest response, because etcd before 3.5.8 may send a progress
response before the events that it covers.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dualmode import limits
from dualmode.api import etcdserverpb
from dualmode.errors import Code, RpcError
from dualmode.proxy.limits import QUEUED_REQUESTS
from dualmode.proxy.observability.containment import contained
from dualmode.proxy.sharing.dispatcher import ResponseDispatcher, ResponseHooks
from dualmode.proxy.sharing.parsed_response import refused
from dualmode.proxy.sharing.spool import Spool
from dualmode.proxy.sharing.spooled_delivery import SpooledDelivery
from dualmode.proxy.sharing.subscriptions import Subscriptions
from dualmode.proxy.sharing.upstream_table import kind_of
from dualmode.proxy.sharing.watch_state import ClientWatch, DownstreamWatches

_DUPLICATE_ID: Final = "mvcc: duplicate watch ID provided on the WatchStream"
_TOO_MANY: Final = "dualmode: too many watches on one stream"


class WatchMultiplexer:
    """The watches of one user. `send` writes a serialized WatchRequest to the upstream stream."""

    def __init__(self, send: Callable[[bytes], None], hooks: ResponseHooks | None = None) -> None:
        self._subscriptions = Subscriptions(send)
        self.responses = ResponseDispatcher(self._subscriptions, hooks or ResponseHooks())
        #: The response that is being spooled. No other response of this stream is handled meanwhile.
        self.spooling: SpooledDelivery | None = None
        #: These operations are delegated unchanged.
        self.open, self.close = self._subscriptions.open, self._subscriptions.close
        self.end_stream = self._subscriptions.end_stream
        self.note_progress = self._subscriptions.note_progress
        self.on_response = self.responses.on_response

    @property
    def upstream_watches(self) -> int:
        """The number of watches at the member."""
        return len(self._subscriptions.upstream.by_id)

    @property
    def unanswered(self) -> int:
        """The number of creations that the member has yet to answer."""
        return len(self._subscriptions.upstream.creating)

    @property
    def client_watches(self) -> int:
        """The number of client watches."""
        return sum(
            watch.upstream is not None or watch in stream.paused
            for stream in self._subscriptions.streams
            for watch in stream.watches.values()
        )

    @property
    def clients(self) -> list[DownstreamWatches]:
        """A copy of the list of client streams."""
        return list(self._subscriptions.streams)

    @property
    def is_empty(self) -> bool:
        """Whether no client is left."""
        return not self._subscriptions.streams

    @property
    def has_one_client(self) -> bool:
        """Whether exactly one client uses the stream."""
        return len(self._subscriptions.streams) == 1

    def oldest(self, stream: DownstreamWatches | None = None) -> tuple[bytes, int] | None:
        """Return the key and the first needed revision of the running watch that a move would set back furthest.

        Only the watches of `stream` count, if it is given. Returns None if there is no such watch.
        """
        needs = (
            (watch.request.key, max(watch.floor, watch.upstream.progress[0]) + 1)
            for client in (self._subscriptions.streams if stream is None else (stream,))
            for watch in client.watches.values()
            if watch.is_confirmed and watch.upstream is not None
        )
        return min(needs, key=lambda need: need[1], default=None)

    def pause_future(self, stream: DownstreamWatches) -> None:
        """Pause a client's watches that start at a future revision until `drained`. They block progress responses."""
        for watch in stream.watches.values():
            upstream, start = watch.upstream, watch.request.start_revision
            if upstream is not None and upstream.is_created and start > max(watch.floor, upstream.made_at + 1):
                self._subscriptions.pause(watch)

    def begin_spooled(self, head: etcdserverpb.WatchResponse, spool: Spool) -> SpooledDelivery | None:
        """Begin a response whose fields before the events are `head`. Return None if its watch has been cancelled."""
        self.responses.seen_revision = max(self.responses.seen_revision, head.header.revision)
        upstream = self._subscriptions.upstream.by_id.get(head.watch_id)
        if upstream is not None:
            # The cache would rather drop its entries than learn of a change late.
            self._subscriptions.interrupt(RpcError(Code.UNAVAILABLE, "a large watch response delays the stream"))
            self.spooling = SpooledDelivery(self._subscriptions, self.responses, upstream, head.header, spool)
        return self.spooling

    def end_spooled(self) -> None:
        """Deliver the response of `begin_spooled`, or discard it if it is incomplete because no client needs it."""
        spooling, self.spooling = self.spooling, None
        if spooling is not None and spooling.response.is_complete:
            spooling.finish()

    @property
    def is_paced(self) -> bool:
        """Whether the stream advances only as fast as clients read, because a large response has no room."""
        return self.spooling is not None and self.spooling.response.spool.is_paced

    def is_within_response(self, stream: DownstreamWatches | None) -> bool:
        """Return whether a move of `stream`, or of all clients, would break off a response that is being spooled."""
        return self.spooling is not None and (stream is None or stream in self.spooling.recipients)

    def interrupt(self, error: RpcError) -> None:
        """Handle the loss of the member: end the streams of the clients that cannot continue at another one."""
        spooling, self.spooling = self.spooling, None
        if spooling is not None:
            spooling.interrupt(error)
        self._subscriptions.interrupt(error)

    def resend(self) -> None:
        """Recreate all watches and pending requests after the member was lost."""
        self.responses.inherit(self.responses)
        self._subscriptions.resend()

    def take_over(self, other: WatchMultiplexer, stream: DownstreamWatches) -> None:
        """Move a client from `other` to this stream, with its watches and pending responses."""
        if other.is_within_response(stream):
            other.end_stream(stream, RpcError(Code.UNAVAILABLE, "dualmode: the stream had to move within a response"))
            return
        self.responses.inherit(other.responses)
        other._subscriptions.release(stream)
        self._subscriptions.take_over_responses(other._subscriptions, stream)
        self._subscriptions.adopt(stream)

    def create(self, stream: DownstreamWatches, request: etcdserverpb.WatchCreateRequest) -> None:
        """Handle a WatchCreateRequest."""
        if request.watch_id and request.watch_id in stream.watches:
            self._subscriptions.respond(stream, request, lambda head: refused(head, _DUPLICATE_ID))
            return
        if len(stream.watches) >= limits.WATCHERS_PER_STREAM:
            self._subscriptions.respond(stream, request, lambda head: refused(head, _TOO_MANY))
            return
        watch_id = request.watch_id or stream.free_id()
        watch = ClientWatch(stream, watch_id, kind_of(request), request)
        stream.watches[watch_id] = watch
        is_history_deferred = request.start_revision > 0 and self._subscriptions.upstream.is_awaited(watch.kind)
        self._subscriptions.begin(watch, 0 if is_history_deferred else request.start_revision)

    def refuse(self, stream: DownstreamWatches, request: etcdserverpb.WatchCreateRequest, error: RpcError) -> None:
        """Refuse a WatchCreateRequest with `error`, in the form that a member uses."""
        self._subscriptions.respond(stream, request, lambda head: refused(head, str(error)))

    def cancel(self, stream: DownstreamWatches, watch_id: int) -> None:
        """Handle a WatchCancelRequest. An unknown ID gets no response."""
        watch = stream.watches.get(watch_id)
        if watch is None:
            return
        if watch.upstream is not None and not watch.upstream.is_created and not watch.is_silent:
            self._subscriptions.cancel_unconfirmed(watch)
            return
        upstream = watch.upstream
        if upstream is not None and upstream.is_created and len(upstream.members) == 1:
            upstream.canceled_for = stream, watch_id
        else:
            self._subscriptions.send_canceled(stream, watch_id, watch.request)
        self._subscriptions.drop(watch)

    def forget(self, stream: DownstreamWatches, watch_id: int) -> None:
        """Cancel a watch without sending its client a response."""
        watch = stream.watches.get(watch_id)
        if watch is not None:
            self._subscriptions.drop(watch)

    def request_progress(self, stream: DownstreamWatches) -> None:
        """Handle a WatchProgressRequest. A stream without watches gets no response."""
        if stream.watches and len(stream.progress_requests) < QUEUED_REQUESTS:
            self._subscriptions.progress.request(stream)

    def retry_progress(self) -> list[DownstreamWatches]:
        """Repeat dropped progress requests, and return the clients waiting since the last call.

        Call this every second.
        """
        return self._subscriptions.progress.retry_progress(self._subscriptions.streams)

    def drained(self, stream: DownstreamWatches) -> None:
        """Recreate the paused watches of a client that is reading again."""
        if stream.client.capacity_bytes < 0:
            return
        paused, stream.paused = stream.paused, {}
        for watch in paused:
            self._subscriptions.restart_watch(watch)
        if paused or stream.is_progress_deferred:  # the paused watches may all have been cancelled
            self._subscriptions.progress.repeat_requests(stream)

    def lost(self, error: RpcError) -> None:
        """End all client streams with `error`, because the upstream stream has ended permanently."""
        self.spooling = None
        streams, self._subscriptions.streams = self._subscriptions.streams, {}
        for stream in streams:
            stream.is_gone = True
            stream.watches.clear()
            with contained():
                stream.client.end(error)
