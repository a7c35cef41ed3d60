"""The choice of the one cluster that all workers serve. The supervisor owns it.

A worker finds a cluster by the same rule as a proxy without workers, but only proposes it. The supervisor accepts the
first proposal. To replace a cluster, it has every worker abort its connections and calls, and lets them use the new
cluster only when each has done so or has exited. So two clusters never respond at the same time.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from dualmode.proxy.workers.messages import MessageKind, WorkerMessage
from dualmode.runtime.waking import Signal

#: A worker that has not left the previous cluster after this long is killed, because all others are waiting for it.
PREPARE_TIMEOUT_SECONDS: Final = 5.0


class ClusterChoice:
    """The supervisor's side. `send` takes a worker's index and a message. Times are seconds on any one clock."""

    def __init__(self, send: Callable[[int, WorkerMessage], None]) -> None:
        self._send = send
        self._cluster_id = 0
        self._workers: set[int] = set()
        #: The workers that may still use the previous cluster.
        self._unprepared: set[int] = set()
        #: When to call `take_overdue`, or None if there is no need.
        self.deadline: float | None = None

    def add(self, index: int) -> None:
        """Include a worker that has just started, and so has no connections."""
        self._workers.add(index)
        if self._cluster_id and not self._unprepared:
            self._send(index, WorkerMessage(MessageKind.SERVE, self._cluster_id))

    def remove(self, index: int) -> None:
        """Forget a worker that has exited."""
        self._workers.remove(index)
        self._prepared(index)

    def handle(self, index: int, message: WorkerMessage, now: float) -> None:
        """Handle PROPOSE or PREPARED. An outdated proposal needs no response, because a SERVE will reach its sender."""
        if message.kind is MessageKind.PREPARED:
            self._prepared(index)
        elif message.previous_id == self._cluster_id and not self._unprepared:
            self._cluster_id = message.cluster_id
            if message.previous_id:
                self._unprepared, self.deadline = set(self._workers), now + PREPARE_TIMEOUT_SECONDS
            self._broadcast(MessageKind.PREPARE if self._unprepared else MessageKind.SERVE)

    def take_overdue(self, now: float) -> list[int]:
        """Return the workers that must be killed, each only once."""
        if self.deadline is None or now < self.deadline:
            return []
        self.deadline = None
        return sorted(self._unprepared)

    def _prepared(self, index: int) -> None:
        if index in self._unprepared:
            self._unprepared.remove(index)
            if not self._unprepared:
                self.deadline = None
                self._broadcast(MessageKind.SERVE)

    def _broadcast(self, kind: MessageKind) -> None:
        for index in self._workers:
            self._send(index, WorkerMessage(kind, self._cluster_id))


class ChosenCluster:
    """A worker's side. `send` sends a message to the supervisor."""

    def __init__(self, send: Callable[[WorkerMessage], None]) -> None:
        self._send = send
        self.cluster_id = 0
        self._awaits_serve = False
        self._served = Signal()
        self._on_choice: Callable[[int], None] = lambda cluster_id: None

    def follow(self, on_choice: Callable[[int], None]) -> None:
        """Pass the current and each later choice to `on_choice`, which must abort connections to other clusters."""
        self._on_choice = on_choice
        if self.cluster_id:
            on_choice(self.cluster_id)

    def handle(self, message: WorkerMessage) -> None:
        """Handle PREPARE or SERVE."""
        self.cluster_id, self._awaits_serve = message.cluster_id, message.kind is MessageKind.PREPARE
        self._on_choice(message.cluster_id)
        if self._awaits_serve:
            self._send(WorkerMessage(MessageKind.PREPARED))
        else:
            self._served.set()

    async def permits(self, cluster_id: int) -> bool:
        """Propose a cluster unless it is the chosen one, and return whether this worker may use it.

        0 stands for an endpoint that does not report its cluster, which only has to wait for a switch to finish.
        """
        if cluster_id not in (0, self.cluster_id) and not self._awaits_serve:
            self._awaits_serve = True
            self._send(WorkerMessage(MessageKind.PROPOSE, cluster_id, self.cluster_id))
        with trio.move_on_after(2 * PREPARE_TIMEOUT_SECONDS):
            while self._awaits_serve:
                await self._served.wait()
        return not self._awaits_serve and cluster_id in (0, self.cluster_id)
