"""Does: starts tasks for callers that may live longer than the nursery they are to run in.

A nursery that has ended takes no task, and its owner hears of that end a turn of the loop later than it could be asked
for one. Whoever wants something done then belongs to what has ended, and needs it no more.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import trio


class TaskOwner:
    """`run` is a task of the nursery, and keeps it open."""

    __slots__ = ("_nursery",)

    def __init__(self) -> None:
        self._nursery: trio.Nursery | None = None

    async def run(
        self, nursery: trio.Nursery, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Until cancelled, tasks are started in `nursery`."""
        self._nursery = nursery
        task_status.started()
        try:
            await trio.sleep_forever()
        finally:
            self._nursery = None

    def start(self, function: Callable[..., Awaitable[Any]], *args: Any) -> bool:
        """Starts a task; False, and nothing done, where `run` is not at work."""
        if self._nursery is None:
            return False
        self._nursery.start_soon(function, *args)
        return True
