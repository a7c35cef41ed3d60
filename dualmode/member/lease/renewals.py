"""Keep-alives that cannot be served immediately: one queue for the member, and the response order of each stream.

A follower must ask the leader, and a leader must sometimes confirm its leadership first. In both cases the keep-alives
of all streams are queued here and renewed in batches on a few lanes (`peer.renewal_lane`). A batch holds
whatever has accumulated when a round of reads ends and a lane is idle, so batching adds no delay. Renewing is
idempotent, so a failed batch is retried until its requests time out, and clients do not notice a leader change.

Retries form batches of their own and take turns with new keep-alives. The leader waits for its disk only for a batch in
which no lease can be renewed without it, so a lease that it does not know yet delays no other.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

from dualmode import limits
from dualmode.edge.flusher import Flusher
from dualmode.edge.polling import Polling
from dualmode.errors import RpcError
from dualmode.member.lease.keep_alive_responses import KeepAliveResponse
from dualmode.peer.renewal_batches import MAX_LEASES, RETRY
from dualmode.peer.renewal_lane import RenewalLane
from dualmode.rpc.calls import ServerStream
from dualmode.runtime.waking import Signal, WakeUp

#: Batches in flight. One would not be enough, because an etcd leader delays its response for an expired lease until
#: that lease is revoked.
CONCURRENT_BATCHES: Final = 8
#: Unfinished renewals per member, and unsent responses per stream. Beyond these limits, streams are not read and flow
#: control makes their clients wait.
MEMBER_RENEWALS: Final = 32_768
STREAM_RENEWALS: Final = 2048


class Renewal:
    """One queued keep-alive request."""

    __slots__ = ("deadline", "has_timed_out", "header_field", "response", "stream", "ttl_seconds")

    def __init__(
        self, stream: StreamRenewals, response: KeepAliveResponse, header_field: bytes, deadline: float
    ) -> None:
        self.stream = stream
        self.response = response
        #: Taken before renewing, as in etcd: a response must not name a revision at which the lease was already gone.
        self.header_field = header_field
        self.deadline = deadline
        self.ttl_seconds = RETRY
        self.has_timed_out = False


class RenewalQueue:
    """The member's unfinished renewals.

    `renew` completes the batches of a lane. If it returns or raises `RpcError` during a batch, that is retried.
    `timeout_error` returns the error for a renewal that has timed out.
    """

    def __init__(
        self,
        renew: Callable[[RenewalLane], Awaitable[None]],
        timeout_error: Callable[[], RpcError],
        flusher: Flusher,
        polling: Polling,
        timeout_seconds: float,
        max_renewals: int = MEMBER_RENEWALS,
    ) -> None:
        self.timeout_seconds = timeout_seconds
        self.timeout_error = timeout_error
        #: How many more renewals may be added.
        self.capacity = max_renewals
        self._renew = renew
        self._flusher = flusher
        self._waiting: deque[Renewal] = deque()
        #: Renewals that are pausing before their next attempt, and those whose pause is over.
        self._failed: list[Renewal] = []
        self._has_failed = WakeUp()
        self._retries: deque[Renewal] = deque()
        #: Whether the last batch consisted of retries.
        self._was_retry = False
        self._finished = Signal()
        self._can_dispatch = WakeUp()
        #: The batch of each busy lane.
        self._batches: dict[RenewalLane, list[Renewal]] = {}
        self._lanes = [RenewalLane(polling, self._on_results) for _ in range(CONCURRENT_BATCHES)]

    def add(self, renewal: Renewal) -> None:
        """Queue a renewal. The caller has checked `capacity`."""
        if not self._waiting:
            self._dispatch_soon()
        self._waiting.append(renewal)
        self.capacity -= 1

    async def wait_for_capacity(self) -> None:
        """Wait until a renewal may be added."""
        while self.capacity <= 0:
            await self._finished.wait()

    async def run(self) -> None:
        """Renew batches until cancelled."""
        async with trio.open_nursery() as nursery:
            for lane in self._lanes:
                nursery.start_soon(self._work, lane)
            nursery.start_soon(self._schedule_retries)
            while True:
                await self._can_dispatch.wait()
                self._dispatch()

    def _dispatch_soon(self) -> None:
        if not self._flusher.read_rounds.call_at_end(self._dispatch):
            self._can_dispatch.set()

    def _dispatch(self) -> None:
        """Load the idle lanes in order, so that few of them need a connection."""
        for lane in self._lanes:
            if not self._waiting and not self._retries:
                return
            if lane in self._batches:
                continue
            is_retry = bool(self._retries) and not (self._was_retry and self._waiting)
            self._was_retry = is_retry
            queue = self._retries if is_retry else self._waiting
            batch = self._batches[lane] = [queue.popleft() for _ in range(min(len(queue), MAX_LEASES))]
            lane.load([renewal.response.lease_id for renewal in batch], min([renewal.deadline for renewal in batch]))

    async def _work(self, lane: RenewalLane) -> None:
        while True:
            await lane.wait_for_batch()
            with suppress(RpcError):
                await self._renew(lane)
            if lane.lease_ids:
                lane.complete([RETRY] * len(lane.lease_ids))

    async def _schedule_retries(self) -> None:
        while True:
            await self._has_failed.wait()
            failed, self._failed = self._failed, []
            await trio.sleep(limits.LEADER_RETRY_SECONDS)
            self._retries.extend(failed)
            self._dispatch_soon()

    def _on_results(self, lane: RenewalLane, results: list[int]) -> None:
        batch = self._batches.pop(lane)
        for position, renewal in enumerate(batch):
            renewal.ttl_seconds = results[position]
        unfinished = self._finish(batch)
        if unfinished:
            self._failed += unfinished
            self._has_failed.set()
        if self._waiting or self._retries:
            self._dispatch_soon()

    def _finish(self, batch: list[Renewal]) -> list[Renewal]:
        """Send the responses that are ready and return the renewals to retry."""
        now = trio.current_time()
        unfinished: list[Renewal] = []
        for renewal in batch:
            if renewal.ttl_seconds != RETRY:
                continue
            if now >= renewal.deadline:
                renewal.has_timed_out = True
            elif renewal.stream.is_open:
                unfinished.append(renewal)
        with self._flusher:
            for renewal in batch:
                renewal.stream.send_ready()
        if len(unfinished) < len(batch):
            self.capacity += len(batch) - len(unfinished)
            self._finished.set()
        return unfinished


class StreamRenewals:
    """The queued keep-alives of one stream, whose responses are sent in request order."""

    __slots__ = ("_max_renewals", "_queue", "_sent", "_stream", "unsent")

    def __init__(self, stream: ServerStream, queue: RenewalQueue, max_renewals: int = STREAM_RENEWALS) -> None:
        self._stream = stream
        self._queue = queue
        self._max_renewals = max_renewals
        self._sent = Signal()
        self.unsent: deque[Renewal] = deque()

    @property
    def is_open(self) -> bool:
        """Whether the client can still receive responses."""
        return self._stream.is_open

    def try_add(self, response: KeepAliveResponse, header_field: bytes) -> bool:
        """Queue a keep-alive, or return False if the stream or the member is at its limit."""
        queue = self._queue
        if queue.capacity <= 0 or len(self.unsent) >= self._max_renewals:
            return False
        renewal = Renewal(self, response, header_field, trio.current_time() + queue.timeout_seconds)
        self.unsent.append(renewal)
        queue.add(renewal)
        return True

    async def wait_for_capacity(self) -> None:
        """Wait until `try_add` would succeed."""
        while len(self.unsent) >= self._max_renewals:
            await self._sent.wait()
        await self._queue.wait_for_capacity()

    async def wait_until_sent(self) -> None:
        """Wait until every queued keep-alive has its response."""
        while self.unsent:
            await self._sent.wait()

    def send_ready(self) -> None:
        """Send the responses that no unfinished renewal precedes. End the stream at the first one that timed out."""
        unsent = self.unsent
        frames: list[bytes] = []
        while unsent and unsent[0].ttl_seconds != RETRY:
            renewal = unsent.popleft()
            frames.append(renewal.response.frame(renewal.header_field, renewal.ttl_seconds))
        if frames:
            self._stream.send_frames(b"".join(frames), len(frames))
            self._sent.set()
        if unsent and unsent[0].has_timed_out:
            unsent.clear()
            self._stream.end(self._queue.timeout_error())
            self._sent.set()
