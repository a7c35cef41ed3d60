"""The choice of the client watches that receive a spooled response, and of when they begin.

Normally they begin once the response is complete. Until then nothing has changed for them, so the response can be
discarded, and is requested again if its member is lost.

A response that outgrows its file and the spare memory advances only as its clients read it, so they begin *early*. If
it then cannot be completed, their streams end with UNAVAILABLE. They discard the response and resume before it.
"""

from __future__ import annotations

import time
from collections import deque
from dataclasses import dataclass, field
from typing import Final

from dualmode.api import etcdserverpb
from dualmode.errors import Code, RpcError
from dualmode.proxy.sharing.dispatcher import ResponseDispatcher
from dualmode.proxy.sharing.parsed_response import ParsedResponse
from dualmode.proxy.sharing.spool import Spool
from dualmode.proxy.sharing.spooled_response import SpooledResponse
from dualmode.proxy.sharing.subscriptions import Subscriptions
from dualmode.proxy.sharing.watch_state import DownstreamWatches, Kind, UpstreamWatch
from dualmode.runtime import log
from dualmode.runtime.log_limiter import LogLimiter

_REMEMBERED_REFUSALS: Final = 1024

_log = log.get("proxy")


@dataclass
class Refusals:
    """The responses that broke off at an event too large for this process. Their clients resume and ask again."""

    #: The cluster ID, the hash of the watch's kind, and the revision of the last event before that one.
    recent: deque[tuple[int, int, int]] = field(default_factory=lambda: deque(maxlen=_REMEMBERED_REFUSALS))
    warnings: LogLimiter = field(default_factory=LogLimiter)

    def repeats(self, header: etcdserverpb.ResponseHeader, kind: Kind, floor: int) -> bool:
        """Return whether a watch that needs the events above `floor` would reach such an event again."""
        watched = header.cluster_id, hash(kind)
        return any(one[:2] == watched and floor < one[2] <= header.revision for one in self.recent)


class SpooledDelivery:
    """One response for `upstream`, from its first event until its last one has arrived. It takes over `spool`."""

    def __init__(
        self,
        subscriptions: Subscriptions,
        dispatcher: ResponseDispatcher,
        upstream: UpstreamWatch,
        header: etcdserverpb.ResponseHeader,
        spool: Spool,
    ) -> None:
        self._subscriptions = subscriptions
        self._dispatcher = dispatcher
        self._upstream = upstream
        self._header = header
        # Only another response of this stream could add a subscriber or change its floor.
        self.response = SpooledResponse(spool, (watch.floor for watch in upstream.members))
        #: The fragments that were gathered before the response turned out to be large.
        self.earlier_fragments = dispatcher.take_fragments(upstream)
        #: The clients that have been given positions.
        self.recipients: dict[DownstreamWatches, None] = {}

    @property
    def is_wanted(self) -> bool:
        """Whether any client needs the rest. One that has begun does, even if it has cancelled its watch."""
        is_live = self._upstream.id in self._subscriptions.upstream.by_id
        return bool(self.response.positions or (is_live and self._upstream.members))

    def begin_early(self, refusals: Refusals) -> None:
        """Let the clients read the incomplete response, unless they already do or it is known to break off."""
        if self.recipients or not self.is_wanted:
            return
        if refusals.repeats(self._header, self._upstream.kind, min(watch.floor for watch in self._upstream.members)):
            self._cancel()
        else:
            self._hand_out()

    def finish(self) -> None:
        """Deliver the response, which is now complete."""
        upstream, newest = self._upstream, self.response.newest
        if not self.recipients:
            self._hand_out()
        for watch in upstream.members:
            watch.floor = max(watch.floor, newest)
        upstream.position = newest
        self._subscriptions.upstream.meet(upstream)

    def _hand_out(self) -> None:
        """Give each subscriber a position, or take it off the upstream watch."""
        subscriptions, upstream, response = self._subscriptions, self._upstream, self.response
        if subscriptions.upstream.is_awaited(upstream.kind):  # The response is not replayed to a watch that joins.
            subscriptions.upstream.ungroup(upstream)
        for batch in upstream.batches():
            stream, floors = batch.stream, dict[int, int]()
            is_reading = stream.client.capacity_bytes >= 0
            for watch in batch.watches:
                if response.is_complete and watch.floor >= response.newest:
                    continue
                if is_reading and (response.is_complete or not floors):  # A client can pass through a window only once.
                    floors[watch.watch_id] = watch.floor
                else:
                    watch.floor = max(watch.floor, response.oldest - 1)  # it has missed nothing before this response
                    subscriptions.pause(watch)
            if floors:
                self.recipients[stream] = None
                stream.client.send_spooled(response, floors)

    def interrupt(self, error: RpcError) -> None:
        """End the streams of the clients that have begun the response, which cannot be completed."""
        for stream in self.recipients:
            self._subscriptions.end_stream(stream, error)

    def refuse(self, refusals: Refusals, most_bytes: int) -> None:
        """Cancel the watches, because the next event exceeds `most_bytes`.

        The cancellation is reported as a compaction, after which clients read the keys again.
        """
        if refusals.warnings.take(time.monotonic()) is not None:  # etcd's client does not show the reason
            _log.warning("cannot pass on a large watch event; raise the proxy's memory limit", most_bytes=most_bytes)
        if self.recipients:
            # Nothing can follow an incomplete response, so a watch is cancelled when its client resumes it.
            refusals.recent.append((self._header.cluster_id, hash(self._upstream.kind), self.response.newest))
            self.interrupt(RpcError(Code.UNAVAILABLE, "dualmode: a watch event is too large for this proxy's memory"))
        elif self.is_wanted:
            self._cancel()

    def _cancel(self) -> None:
        """Report the revisions as compacted, the one cancellation after which clients read the keys again."""
        revision = self._header.revision
        reason = (
            f"dualmode: the watch was cancelled because an event up to revision {revision} is too large for this "
            "proxy; read the keys again and watch from that read, or raise the proxy's memory limit"
        )
        message = etcdserverpb.WatchResponse(
            header=self._header, canceled=True, compact_revision=revision + 1, cancel_reason=reason
        )
        self._dispatcher.on_canceled(self._upstream, ParsedResponse(message))
