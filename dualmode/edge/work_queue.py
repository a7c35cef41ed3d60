"""A limit on the time that one kind of connection work takes in each event-loop iteration.

A TLS handshake costs about a millisecond of CPU time, and one socket read can hold thousands of requests. Doing all
such work as it arrives would delay Raft heartbeats past the election timeout. Work beyond the limit waits here.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from time import perf_counter
from typing import Final

import trio

from dualmode.runtime.waking import WakeUp

#: Time for a queue's steps per event-loop iteration. The step that exceeds it still runs to completion.
SLICE_SECONDS: Final = 0.002


class WorkQueue:
    """A queue of connections' steps in one server. Peers have their own server, so they never wait behind clients."""

    def __init__(self, slice_seconds: float = SLICE_SECONDS, clock: Callable[[], float] = perf_counter) -> None:
        self._slice_seconds = slice_seconds
        self._clock = clock
        self._spent_seconds = 0.0
        # Started work goes first, so that under overload some clients finish instead of all of them timing out.
        self._started: deque[Callable[[], None]] = deque()
        self._new: deque[Callable[[], None]] = deque()
        self._wake = WakeUp()

    @property
    def has_time(self) -> bool:
        """Whether a step may run now instead of being deferred."""
        return self._spent_seconds < self._slice_seconds and not self._started and not self._new

    def perform(self, step: Callable[[], None]) -> None:
        """Run a step and count its time against the current slice."""
        began = self._clock()
        step()
        self._spent_seconds += self._clock() - began
        if self._spent_seconds >= self._slice_seconds:
            self._wake.set()

    def defer(self, step: Callable[[], None], is_started: bool) -> None:
        """Queue a step for a later iteration. A connection has at most one, and steps must not raise."""
        (self._started if is_started else self._new).append(step)
        self._wake.set()

    async def run(self) -> None:
        """Start a new slice whenever the last one is used up, and run deferred steps in it, until cancelled."""
        while True:
            await self._wake.wait()
            # trio runs the tasks of an iteration in random order. Without this, a slice could directly follow the last.
            await trio.lowlevel.checkpoint()
            self._spent_seconds = 0.0
            while self._spent_seconds < self._slice_seconds and (self._started or self._new):
                self.perform((self._started or self._new).popleft())
