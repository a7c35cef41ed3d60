"""A fair queue for the reads that would make one event-loop iteration too long, or pile up unread.

Each read is small enough to be served inline, but one round of socket reads or one read index can release thousands of
them. Once a round has spent its time, further reads wait here and are served in slices, round-robin among users and
their connections. The reads of a connection that is not consuming its responses wait here too.

A delayed read is still linearizable, because it sees a later state and is responded to later.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from time import perf_counter
from typing import Final

import trio

from dualmode import errors, limits
from dualmode.edge.flusher import Flusher
from dualmode.member.replica.reads import Read
from dualmode.rpc.calls import ClientCall, UnaryCall
from dualmode.rpc.large_response import READER_TIMEOUT_SECONDS, UNREAD
from dualmode.rpc.step_scheduler import StepScheduler
from dualmode.runtime.fair_queue import FairQueue, Party
from dualmode.runtime.waking import WakeUp

#: The time that the reads of one round may take before the rest are queued.
ROUND_SECONDS: Final = 0.01
#: The time for which queued reads are served in one step.
STEP_SECONDS: Final = 0.002
#: A connection's reads wait while it has left more than this unread. With one more response, that must stay below the
#: amount at which its socket is no longer read, or one user's queue would shut out the other users of a proxy.
UNREAD_BYTES: Final = limits.CONNECTION_UNSENT_BYTES // 2
#: A smaller response is not worth asking the connection for its unread bytes, nor timing a single-key read.
NOTABLE_BYTES: Final = 4 * 1024
#: The interval at which stalled connections are checked again. It doubles while no read can be served.
_SHORTEST_PAUSE_SECONDS: Final = 0.001
_LONGEST_PAUSE_SECONDS: Final = 0.02
_PARTY: Final = Party("", "reads")


class _QueuedRead(Read):
    __slots__ = ("call", "unread_bytes")

    def __init__(self, respond: Callable[[], None], call: UnaryCall, deadline: float) -> None:
        super().__init__(respond, call, deadline)
        self.call = call
        #: What the connection had left unread at the previous check.
        self.unread_bytes = call.unread_bytes

    def is_overdue(self, now: float, served_at: float) -> bool:
        """Return whether the client has read nothing for too long. A response at `served_at` replaced what it read."""
        unread_bytes = self.call.unread_bytes
        if unread_bytes < self.unread_bytes:
            self.deadline = now + READER_TIMEOUT_SECONDS
        self.unread_bytes = unread_bytes
        return now >= max(self.deadline, served_at + READER_TIMEOUT_SECONDS)


class ReadQueue:
    """The queued reads of a member. While `is_active` is true, a read must first be offered to `defers`."""

    def __init__(self, flusher: Flusher, scheduler: StepScheduler, party_of: Callable[[ClientCall], Party]) -> None:
        self._flusher = flusher
        self._scheduler = scheduler
        self._party_of = party_of
        self.is_active = False
        self._round = 0
        self._spent_seconds = 0.0
        self._is_serving = False
        #: The reads of each party. Every party with a line is either ready or stalled.
        self._lines: dict[Party, deque[_QueuedRead]] = {}
        #: When a read of each line was last served.
        self._served_at: dict[Party, float] = {}
        self._ready: FairQueue[Party] = FairQueue()
        self._stalled: list[Party] = []
        self._pause_seconds = _SHORTEST_PAUSE_SECONDS
        self._wake = WakeUp()

    def charge(self, call: UnaryCall, seconds: float, size_bytes: int) -> None:
        """Count a read that took `seconds`, and whose response has `size_bytes`."""
        flusher = self._flusher
        if self._is_serving or not flusher.is_gathering:
            return  # Only a batch of reads can be long.
        if self._round != flusher.rounds:
            self._round, self._spent_seconds = flusher.rounds, 0.0
        self._spent_seconds += seconds
        if self._spent_seconds > ROUND_SECONDS or (size_bytes >= NOTABLE_BYTES and call.unread_bytes > UNREAD_BYTES):
            self.is_active = True
            self._wake.set()

    def defers(self, call: UnaryCall, respond: Callable[[], None]) -> bool:
        """Queue `respond` and return True, unless the read may be served now. Raises TOO_MANY_REQUESTS."""
        if self._is_serving:
            return False
        if self._spent_seconds <= ROUND_SECONDS and not self._ready and call.unread_bytes <= UNREAD_BYTES:
            return False
        party = self._party_of(call)
        line = self._lines.get(party)
        if line is None:
            line = self._lines[party] = deque()
            self._ready.add(party, party)
            self._wake.set()
        elif len(line) >= limits.HTTP2_CONCURRENT_STREAMS:
            raise errors.TOO_MANY_REQUESTS
        line.append(_QueuedRead(respond, call, trio.current_time() + READER_TIMEOUT_SECONDS))
        return True

    async def run(self) -> None:
        """Serve queued reads until cancelled, and then fail the rest with STOPPED."""
        try:
            while True:
                await self._wait_for_work()
                await self._scheduler.step(_PARTY)
                with self._flusher:
                    self._serve_slice()
        finally:
            for line in self._lines.values():
                for read in line:
                    read.call.fail(errors.STOPPED())

    async def _wait_for_work(self) -> None:
        if self._stalled and not self._ready:
            with trio.move_on_after(self._pause_seconds):
                await self._wake.wait()
            self._pause_seconds = min(2 * self._pause_seconds, _LONGEST_PAUSE_SECONDS)
        elif not self._ready:
            await self._wake.wait()
        stalled, self._stalled = self._stalled, []
        for party in stalled:
            self._ready.add(party, party)

    def _serve_slice(self) -> None:
        until, now = perf_counter() + STEP_SECONDS, trio.current_time()
        self._is_serving = True
        while (party := self._ready.take()) is not None:
            self._serve_next(party, now)
            if perf_counter() >= until:
                break
        self._is_serving = False
        self._spent_seconds = 0.0
        self.is_active = bool(self._lines)

    def _serve_next(self, party: Party, now: float) -> None:
        line = self._lines[party]
        read = line.popleft()
        if not read.call.is_awaited:
            read.call.fail(errors.REQUEST_CANCELED())
        elif read.call.unread_bytes <= UNREAD_BYTES:
            self._pause_seconds = _SHORTEST_PAUSE_SECONDS
            self._served_at[party] = now
            read.serve()
        elif read.is_overdue(now, self._served_at.get(party, -math.inf)):
            read.call.fail(UNREAD())
        else:
            line.append(read)  # At the back, because all Unix socket clients share one line.
            self._stalled.append(party)
            return
        if line:
            self._ready.add(party, party)
        else:
            del self._lines[party]
            self._served_at.pop(party, None)
