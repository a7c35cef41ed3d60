"""A `DiskSync` without a thread, for tests and simulations that decide when each disk operation ends."""

from __future__ import annotations

from collections.abc import Callable

from dualmode.runtime.waking import WakeUp

OnDone = Callable[[BaseException | None], None]


class ThreadlessDiskSync:
    """Performs each operation in a task. Unlike a thread, the task can be cancelled midway, which models a crash."""

    def __init__(self) -> None:
        self._started: tuple[Callable[[], object], OnDone, bool] | None = None
        self._wake = WakeUp()

    async def perform(self, function: Callable[[], object], is_sync: bool) -> None:
        """Call `function`, with whatever delays the disk has."""
        raise NotImplementedError

    def report(self, on_done: OnDone, failure: BaseException | None) -> None:
        """Report the end of an operation."""
        on_done(failure)

    @property
    def is_quick(self) -> bool:
        return False

    def sync_inline(self, sync: Callable[[], None]) -> None:
        assert self._started is None, "a sync overlaps another operation on the log"
        sync()

    def start_sync(self, sync: Callable[[], None], on_done: OnDone) -> None:
        self.start(sync, on_done, is_sync=True)

    def start(self, function: Callable[[], object], on_done: OnDone, is_sync: bool = False) -> None:
        assert self._started is None, "two operations on the log overlap"
        self._started = function, on_done, is_sync
        self._wake.set()

    async def run(self) -> None:
        while True:
            while self._started is None:
                await self._wake.wait()
            (function, on_done, is_sync), failure = self._started, None
            try:
                await self.perform(function, is_sync)
            except Exception as error:
                failure = error
            self._started = None
            self.report(on_done, failure)

    async def let_finish(self) -> None: ...

    def close(self) -> None: ...
