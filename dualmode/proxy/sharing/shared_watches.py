"""Decides: which client watches ride on which upstream watch, so that each client hears exactly what it would alone.

All watches of one user go over one upstream stream. A client's watch always begins as an upstream watch of its own: the
member checks it, says at which revision it was made (R), and sends what is older if that was asked for. When the watch
wants the events behind R and nothing older, and there is a **group** (an upstream watch with the same range, filters
and flags) it joins the group and its own upstream watch is cancelled; without one it becomes the group. It hears of
events above its **floor**, R at first. The group cannot have passed R before this creation was asked for, so what it
brought since then is kept, and what of that is above the floor is handed to the one who joins.

A watch that starts in the past stays on its own until it and the group, or another one on its own, have both ended with
the same revision: then both have brought everything up to there.

A watch that is behind, or whose start is still to come, holds back the member's answers to questions of progress, for
all of its stream. So who is kept waiting goes on with all its watches on a stream of its own (`take_over`), and so does
a client with a watch whose start is still to come, which `on_future` is told of.

What the proxy answers by itself (a cancel while others ride on, an id that is taken) has the revision of now in its
header, as the member's own answer would: it asks by making a watch and cancelling it at once.

A client that does not read is **paused**: its watches leave their groups, and begin again behind what it was sent when
it reads on. So nobody is held up by another, and nothing is lost, doubled or out of order.

When the member is lost everything goes on at another one (`begin_again`): each upstream watch once, for all who ride on
it, from the first revision that one of them has not heard. Where nothing happened for long that may have been compacted
since: so members are asked now and then how far everything is (`note_progress`), and the answer before the last one
counts. (Not the last one: etcd before 3.5.8 may give it before the events that it speaks of.)
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from dualmode import limits
from dualmode.errors import RpcError
from dualmode.proxy.sharing.responses import refused
from dualmode.proxy.sharing.subscriptions import Subscriptions
from dualmode.proxy.sharing.upstream_responses import UpstreamResponses
from dualmode.proxy.sharing.upstream_table import kind_of
from dualmode.proxy.sharing.watches import ClientStream, ClientWatch

_DUPLICATE_ID: Final = "mvcc: duplicate watch ID provided on the WatchStream"
_TOO_MANY: Final = "dualmode: too many watches on one stream"


class SharedWatches:
    """The watches of one user. `send` takes WatchRequests for the upstream stream. `on_message` may change a
    WatchResponse before anybody sees it."""

    def __init__(self, send: Callable[[bytes], None], on_message: Callable[[Any], None] | None = None) -> None:
        self._subscriptions = Subscriptions(send)
        self.answers = UpstreamResponses(self._subscriptions, on_message)
        #: A client's stream is opened, closed, moved; the member is lost, and there is another one.
        self.open, self.close = self._subscriptions.open, self._subscriptions.close
        self.interrupt, self.resend = self._subscriptions.interrupt, self._subscriptions.resend
        self.note_progress = self._subscriptions.note_progress
        self.on_response = self.answers.on_response

    @property
    def upstream_watches(self) -> int:
        """How many the member has for us."""
        return len(self._subscriptions.upstream.by_id)

    @property
    def client_watches(self) -> int:
        """How many the clients have."""
        return sum(
            watch.upstream is not None or watch in stream.paused
            for stream in self._subscriptions.streams
            for watch in stream.watches.values()
        )

    @property
    def is_empty(self) -> bool:
        """Whether no client is left."""
        return not self._subscriptions.streams

    @property
    def has_one_client(self) -> bool:
        """Whether nobody shares anything here."""
        return len(self._subscriptions.streams) == 1

    def take_over(self, other: SharedWatches, stream: ClientStream) -> None:
        """A client goes on here, with its watches and all that it waits for."""
        other._subscriptions.release(stream)
        self._subscriptions.take_over_answers(other._subscriptions, stream)
        self._subscriptions.adopt(stream)

    def create(self, stream: ClientStream, request: Any) -> None:
        """Does a WatchCreateRequest."""
        if request.watch_id and request.watch_id in stream.watches:
            self._subscriptions.answer(stream, request, lambda head: refused(head, _DUPLICATE_ID))
            return
        if len(stream.watches) >= limits.WATCHERS_PER_STREAM:
            self._subscriptions.answer(stream, request, lambda head: refused(head, _TOO_MANY))
            return
        watch_id = request.watch_id or stream.free_id()
        watch = ClientWatch(stream, watch_id, kind_of(request), request)
        stream.watches[watch_id] = watch
        self._subscriptions.begin(watch, request.start_revision)

    def refuse(self, stream: ClientStream, request: Any, error: RpcError) -> None:
        """Answers a WatchCreateRequest as a member does that refuses the caller."""
        self._subscriptions.answer(stream, request, lambda head: refused(head, str(error)))

    def cancel(self, stream: ClientStream, watch_id: int) -> None:
        """Does a WatchCancelRequest; one for an unknown id is not answered."""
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

    def forget(self, stream: ClientStream, watch_id: int) -> None:
        """Ends a watch whose client wants no answer to that."""
        watch = stream.watches.get(watch_id)
        if watch is not None:
            self._subscriptions.drop(watch)

    def request_progress(self, stream: ClientStream) -> None:
        """Does a WatchProgressRequest: answered when the member says how far everything is; a stream without watches is
        not answered."""
        if stream.watches and len(stream.progress_requests) < limits.PROXY_WATCH_REQUESTS:
            self._subscriptions.progress.ask(stream)

    def retry_progress(self) -> list[ClientStream]:
        """To be called every second: a member may have dropped a question of progress. Gives those who have waited for
        an answer since the last time."""
        return self._subscriptions.progress.retry_progress(self._subscriptions.streams)

    def drained(self, stream: ClientStream) -> None:
        """A client reads on: its paused watches begin again behind what it was sent."""
        if stream.client.unsent_bytes > limits.WATCH_STREAM_UNSENT_BYTES:
            return
        paused, stream.paused = stream.paused, {}
        for watch in paused:
            self._subscriptions.restart_watch(watch)
        if paused or stream.is_progress_deferred:  # what was paused may have been cancelled since
            self._subscriptions.progress.repeat_requests(stream)

    def lost(self, error: RpcError) -> None:
        """The upstream stream is over for good: so are the clients', who begin again wherever they get a connection."""
        streams, self._subscriptions.streams = self._subscriptions.streams, {}
        for stream in streams:
            stream.is_gone = True
            stream.watches.clear()
            stream.client.end(error)
