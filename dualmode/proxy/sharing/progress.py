"""Progress requests of several clients on one upstream watch stream.

A member drops a progress request while any watch is behind, so responses cannot be matched to requests exactly. They do
keep their order: the n-th response answers the n-th request or a later one. A client receives a response that answers
its own request or a later one. A request that is unanswered after a second counts as dropped; otherwise each dropped
request would delay all later ones. If its response was only late, a client can receive it for a later request. It is
still true, but may name a revision from before that request.

A response covers only the watches that the member had created before it, and etcd's confirmation of a watch can
overtake an earlier response. A client therefore waits for a response that certainly covers all its watches. That
decision does not rely on the guess that a request was dropped.

After a failover, the member may lag behind what a client has already received. Its response is then withheld, and the
request is repeated like a dropped one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from dualmode.api import etcdserverpb
from dualmode.proxy.sharing.parsed_response import NO_WATCH, ParsedResponse
from dualmode.proxy.sharing.watch_state import ClientWatch, DownstreamWatches


class ProgressRequests:
    """The progress requests of one upstream stream. `send` writes a serialized WatchRequest to it."""

    def __init__(self, send: Callable[[bytes], None]) -> None:
        self._send = send
        self.requests_sent = self._responses_received = 0
        #: The number of requests that count as answered or dropped.
        self._requests_settled = 0
        #: The number of the last request that had been sent at the previous `retry_progress`.
        self._previous_request = 0
        #: The revision of the latest response. All events up to it have been received.
        self.revision = 0

    def request(self, stream: DownstreamWatches) -> None:
        """Forward a client's progress request, or defer it while the client has paused watches."""
        if stream.paused:
            stream.is_progress_deferred = True
            return
        stream.is_progress_deferred = False
        self._send_request()
        stream.progress_requests.append(self.requests_sent)

    def repeat_requests(self, stream: DownstreamWatches) -> None:
        """Resend a client's pending request after its watches were recreated.

        A response to the earlier request could arrive before the events that those watches still have to deliver.
        """
        if stream.progress_requests or stream.is_progress_deferred:
            stream.progress_requests.clear()
            self.request(stream)

    def retry_progress(self, streams: Iterable[DownstreamWatches]) -> list[DownstreamWatches]:
        """Repeat a request that the member may have dropped. Call this every second.

        Returns the clients that have been waiting since the previous call.
        """
        waiting = [stream for stream in streams if stream.progress_requests]
        kept_waiting = [stream for stream in waiting if stream.progress_requests[0] <= self._previous_request]
        self._requests_settled = max(self._requests_settled, self._previous_request)
        if waiting:
            self._send_request()
        self._previous_request = self.requests_sent
        return kept_waiting

    def request_internally(self) -> None:
        """Request progress for the proxy's own use, unless a request is already in flight."""
        if self._requests_settled == self.requests_sent:
            self._send_request()

    def _send_request(self) -> None:
        self.requests_sent += 1
        request = etcdserverpb.WatchRequest(progress_request=etcdserverpb.WatchProgressRequest())
        self._send(request.SerializeToString())

    def on_progress_response(self, response: ParsedResponse, streams: Iterable[DownstreamWatches]) -> None:
        """Send a progress response to each client whose request it answers."""
        self._requests_settled = min(self._requests_settled + 1, self.requests_sent)
        self._responses_received += 1
        self.revision = response.revision
        is_inconclusive = False
        for stream in streams:
            progress_requests = stream.progress_requests
            if not progress_requests or progress_requests[0] > self._requests_settled:
                continue
            if stream.paused:
                progress_requests.clear()
                stream.is_progress_deferred = True
                continue
            if stream.awaits_watches:
                continue
            if not all(map(self._covers, stream.watches.values())):
                is_inconclusive = True
                continue
            if any(watch.is_confirmed and watch.bookmark > response.revision for watch in stream.watches.values()):
                continue
            while progress_requests and progress_requests[0] <= self._requests_settled:
                progress_requests.popleft()
            if stream.watches:
                stream.client.send_now(response.addressed(NO_WATCH))
            for watch in stream.watches.values():
                watch.reported = max(watch.reported, response.revision)
        if is_inconclusive:  # This ends once the responses outnumber the requests that preceded the watches.
            self._send_request()

    def _covers(self, watch: ClientWatch) -> bool:
        """Return whether a confirmed watch certainly has all events up to the latest response."""
        upstream = watch.upstream
        return (
            upstream is None
            or self.revision <= max(watch.floor, upstream.position)
            or self.revision > upstream.made_at
            or self._responses_received > upstream.earlier_progress_requests
        )
