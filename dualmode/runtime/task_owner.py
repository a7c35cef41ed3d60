"""Start tasks on behalf of callers that may outlive the nursery.

A closed nursery refuses new tasks, and a caller can ask for one before the nursery's owner has noticed that it is
closed. Such a caller belongs to the component that is shutting down, so its task is no longer needed.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import trio


class TaskOwner:
    """A handle on a nursery that ignores requests for tasks once the nursery is shutting down."""

    __slots__ = ("_nursery",)

    def __init__(self) -> None:
        self._nursery: trio.Nursery | None = None

    async def run(
        self, nursery: trio.Nursery, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Accept tasks for `nursery` until cancelled. Run this as a task of that nursery, to keep it open."""
        self._nursery = nursery
        task_status.started()
        try:
            await trio.sleep_forever()
        finally:
            self._nursery = None

    def start(self, function: Callable[..., Awaitable[Any]], *args: Any) -> bool:
        """Start a task and return True, or return False if `run` is not running."""
        if self._nursery is None:
            return False
        self._nursery.start_soon(function, *args)
        return True
