"""Keeping a connection's unary calls behind the stream messages that arrived before them.

A unary call starts as soon as it is read, whereas a stream's message waits for the stream's task. A put would therefore
overtake the watch request before it, and the watch would miss its event. etcd does not promise that order, but nearly
always keeps it, and programs whose client does not wait for a watch's confirmation rely on it.

Such a message gets a *head start*: the calls that follow it wait for a fixed number of event-loop iterations. They
never wait for the stream itself, so a slow or idle stream delays nothing. The count only pauses, for a limited
time, while a proxy asks a member about the watch's token (`routing.Preparations`).
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from dualmode.http.interface import ConnectionEnded, Event, RequestReceived, RequestStarted

#: The most calls that wait. More would start in one iteration, outside the time limit of the read that brought them.
WAITING_CALLS: Final = 128
#: How long a run of head starts may pause for preparations. It covers a login and a few round trips to a member.
PREPARATION_SECONDS: Final = 0.25


class CallOrder:
    """The calls of one connection that wait for the end of a head start."""

    def __init__(self, leading_paths: Container[bytes]) -> None:
        """Streams to `leading_paths` are those that get head starts, and never wait."""
        self._leading_paths = leading_paths
        self._iteration = 0
        self._ends_at = 0
        #: The iteration in which each call starts, and its events so far, by stream ID in the order of arrival.
        self._waiting: dict[int, tuple[int, list[Event]]] = {}

    @property
    def is_over(self) -> bool:
        """Whether every head start has ended."""
        return self._iteration >= self._ends_at

    def give_head_start(self, iterations: int) -> None:
        """Make the calls that arrive from now on wait until other tasks have had `iterations` complete iterations."""
        # trio runs an iteration's tasks in any order, so neither the first nor the last `advance` ends a complete one.
        self._ends_at = max(self._ends_at, self._iteration + iterations + 2)

    def admit(self, event: Event) -> list[Event]:
        """Take the connection's next event, and return the events to dispatch now."""
        if type(event) is ConnectionEnded:
            return [*self._take(self._ends_at), event]
        # With the h2 engine, a proxy streams even the request of a unary call.
        if type(event) is RequestReceived or (
            type(event) is RequestStarted and event.head.path not in self._leading_paths
        ):
            self._waiting[event.stream_id] = (self._ends_at, [event])
            return self._take(self._ends_at) if len(self._waiting) > WAITING_CALLS else []
        waiting = self._waiting.get(getattr(event, "stream_id", 0))
        if waiting is None:
            return [event]
        waiting[1].append(event)
        return []

    def advance(self) -> list[Event]:
        """Count an iteration, and return the events of the calls that start in it."""
        self._iteration += 1
        return self._take(self._iteration)

    def _take(self, iteration: int) -> list[Event]:
        due = [stream_id for stream_id, (starts_at, _) in self._waiting.items() if starts_at <= iteration]
        return [event for stream_id in due for event in self._waiting.pop(stream_id)[1]]
