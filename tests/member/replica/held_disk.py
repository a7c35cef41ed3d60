"""A disk whose syncs a test controls."""

from __future__ import annotations

from collections.abc import Callable

import trio

from dualmode.member.replica.environment import Environment
from tests.member.threadless_disk import ThreadlessDiskSync


class HeldDisk(ThreadlessDiskSync):
    """A slow disk, each of whose syncs ends only when the test calls `finish_sync`."""

    def __init__(self) -> None:
        super().__init__()
        self.environment = Environment(make_disk_sync=lambda observe, polling: self)
        self.is_holding = False
        self._permits = trio.Semaphore(0)

    async def finish_sync(self) -> None:
        self._permits.release()
        await trio.testing.wait_all_tasks_blocked()

    async def perform(self, function: Callable[[], object], is_sync: bool) -> None:
        if self.is_holding and is_sync:
            await self._permits.acquire()
        function()
