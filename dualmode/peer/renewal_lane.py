"""The hand-over of keep-alives between a member's queue of them and whatever renews them.

A lane holds at most one batch, and has a task for everything that involves waiting. With a dualmode leader, that task
only connects. The connection then stays attached to the lane, and carries batch after batch in the poller's callbacks,
until it fails or the leader changes. A follower's keep-alive therefore needs trio's scheduler no more than its Range.
"""

from __future__ import annotations

import math
from collections.abc import Callable

import trio

from dualmode.edge.polling import Polling
from dualmode.runtime.waking import WakeUp


class RenewalLane:
    """One batch of renewals at a time. `on_results` receives the lane and the results of each batch."""

    def __init__(self, polling: Polling, on_results: Callable[[RenewalLane, list[int]], None]) -> None:
        #: The poller that reads the attached connection.
        self.polling = polling
        self._on_results = on_results
        #: The current batch, which is empty while the lane is idle.
        self.lease_ids: list[int] = []
        #: The function with which the attached connection sends the current batch.
        self.send: Callable[[], None] | None = None
        self._loaded = WakeUp()
        self._deadline = self._attempt_seconds = math.inf
        self._scope = trio.CancelScope()

    def load(self, lease_ids: list[int], deadline: float) -> None:
        """Give the idle lane a batch, whose first request times out at the trio time `deadline`."""
        self.lease_ids, self._deadline = lease_ids, deadline
        send = self.send
        if send is None:
            self._loaded.set()
        else:
            self._start_timer()
            send()

    def complete(self, results: list[int]) -> None:
        """End the current batch with a result for each lease (see `renewal_batches`)."""
        self.lease_ids = []
        self._scope.deadline = math.inf
        self._on_results(self, results)

    async def wait_for_batch(self) -> None:
        """Wait until the lane has a batch."""
        while not self.lease_ids:
            await self._loaded.wait()

    def attempt(self, timeout_seconds: float) -> trio.CancelScope:
        """Return a scope that is cancelled when any one batch has taken this long in it, or has passed its deadline."""
        self._scope, self._attempt_seconds = trio.CancelScope(), timeout_seconds
        self._start_timer()
        return self._scope

    def _start_timer(self) -> None:
        self._scope.deadline = min(self._deadline, trio.current_time() + self._attempt_seconds)
