"""A source of items that several threads or tasks read: one of them waits for the server on behalf of all."""

from __future__ import annotations

import os
import time
from abc import ABC, abstractmethod
from collections import deque
from typing import Final, Generic, TypeVar

from dualmode.client.core.cluster import Cluster
from dualmode.client.core.link import OneTimeEvent
from dualmode.client.status import CallError

Item = TypeVar("Item")

#: The names of asyncio's and trio's cancellation exceptions. This module imports neither library.
_CANCELLATIONS: Final = frozenset({"CancelledError", "Cancelled", "GeneratorExit"})
#: Even with a timeout of 0 a reader looks at what has already arrived.
_SHORTEST_WAIT_SECONDS: Final = 0.001


class SharedReading(ABC, Generic[Item]):
    """Items from a server, each delivered to exactly one reader."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        #: Items received and not yet delivered.
        self.waiting: deque[Item] = deque()
        #: Process id -> the thread or task that waits for the server. A forked child has none of its parent's threads.
        self._readers: dict[int, object] = {}
        self._others: deque[OneTimeEvent] = deque()

    async def next(self, timeout: float | None = None) -> Item | None:
        """Return the next item, or None once the source is closed. Raises TimeoutError and CallError."""
        deadline = None if timeout is None else time.monotonic() + max(timeout, _SHORTEST_WAIT_SECONDS)
        while True:
            try:
                return self.waiting.popleft()
            except IndexError:  # testing first would race with other threads
                self._cluster.link.check_owner()
                caller = self._cluster.link.caller()
            # The caller may still be registered from a read that a signal interrupted.
            if self._readers.setdefault(os.getpid(), caller) != caller:
                await self._wait_for_reader(deadline)
            elif not await self._read_for_all(deadline):
                return None

    @abstractmethod
    async def _read(self, deadline: float | None) -> bool:
        """Wait for the server once and append what arrives to `waiting`. Return False if the source is closed."""

    async def _read_for_all(self, deadline: float | None) -> bool:
        try:
            return await self._read(deadline)
        finally:
            self._readers.pop(os.getpid(), None)
            while self._others:
                self._others.popleft().set()

    async def _wait_for_reader(self, deadline: float | None) -> None:
        is_done = self._cluster.link.flag()
        self._others.append(is_done)
        if os.getpid() not in self._readers:
            return  # the reader finished before it could see the flag
        if not await is_done.wait(None if deadline is None else max(0.0, deadline - time.monotonic())):
            raise TimeoutError("no event arrived in time")


def raised_while_waiting(error: BaseException, deadline: float | None) -> bool:
    """Return whether `error` ended a read at a point where no received item can have been dropped.

    A signal handler can raise anywhere. Its exception may be a TimeoutError; the client's own comes at the deadline.
    """
    if isinstance(error, TimeoutError):
        return deadline is not None and time.monotonic() >= deadline
    return isinstance(error, CallError) or is_cancellation(error)


def is_cancellation(error: BaseException) -> bool:
    """Return whether `error` is how an event loop cancels or abandons a task."""
    return not isinstance(error, Exception) and type(error).__name__ in _CANCELLATIONS
