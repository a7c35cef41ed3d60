"""Decides: who reads where several tasks or threads wait for the next item of one source: one of them, for all."""

from __future__ import annotations

import os
import time
from collections import deque
from typing import Final, Generic, TypeVar

from dualmode.client.core.cluster import Cluster
from dualmode.client.core.link import Flag
from dualmode.client.status import CallError

Item = TypeVar("Item")

#: asyncio's and trio's.
_CANCELLATIONS: Final = frozenset({"CancelledError", "Cancelled", "GeneratorExit"})
#: Who does not want to wait gets what has come already.
_GLANCE_SECONDS: Final = 0.001


class SharedReading(Generic[Item]):
    """What comes from a server, to whoever asks next."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        #: What has come and has not been asked for yet.
        self.waiting: deque[Item] = deque()
        #: Process -> who reads there. A forked child has none of its parent's threads.
        self._readers: dict[int, object] = {}
        self._others: deque[Flag] = deque()

    async def next(self, timeout: float | None = None) -> Item | None:
        """The next one; None once this is closed. Raises TimeoutError after so many seconds without one,
        CompactedError, CallError."""
        deadline = None if timeout is None else time.monotonic() + max(timeout, _GLANCE_SECONDS)
        while True:
            try:
                return self.waiting.popleft()
            except IndexError:  # asked first, another thread might be quicker
                caller = self._cluster.link.caller()
            # Who is named there already was interrupted before it could leave.
            if self._readers.setdefault(os.getpid(), caller) != caller:
                await self._wait_for_reader(deadline)
            elif not await self._read_for_all(deadline):
                return None

    async def _read(self, deadline: float | None) -> bool:
        """Waits for the server once, and puts what comes into `waiting`. False once this is closed."""
        raise NotImplementedError

    async def _read_for_all(self, deadline: float | None) -> bool:
        try:
            return await self._read(deadline)
        finally:
            self._readers.pop(os.getpid(), None)
            while self._others:
                self._others.popleft().set()

    async def _wait_for_reader(self, deadline: float | None) -> None:
        has_ended = self._cluster.link.flag()
        self._others.append(has_ended)
        if os.getpid() not in self._readers:
            return  # it ended before it could know of us
        if not await has_ended.wait(None if deadline is None else max(0.0, deadline - time.monotonic())):
            raise TimeoutError("nothing has come in time")


def came_while_waiting(error: BaseException, deadline: float | None) -> bool:
    """Whether what ended a reading has taken nothing with it. A signal handler may raise anywhere, also where something
    has been received and not been told; a TimeoutError too, which is ours only at the deadline."""
    if isinstance(error, TimeoutError):
        return deadline is not None and time.monotonic() >= deadline
    return isinstance(error, CallError) or type(error).__name__ in _CANCELLATIONS
