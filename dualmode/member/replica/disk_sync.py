"""Running the replica's blocking disk work, either on the event loop or in a thread.

Handing a sync to the thread and back costs 30 to 100 microseconds, and more if the thread must compete with a busy loop
for the GIL. An inline sync has no overhead but blocks the loop. Inline is better on a disk that syncs in 0.1 ms; at 5
ms it would delay watches and reads.

A score selects the method. A slow inline sync raises it sharply and a fast one lowers it slightly, so a single stall
changes nothing but two in quick succession do. After a slow sync, time spent waiting for a processor is deducted,
because the thread would wait just as long. Timings from the thread include waiting for the GIL, so they can only show
that the disk has become fast again. A sync is then tried inline.

A busy loop can starve the thread of the GIL, so incremental work calls `let_finish` before each step.
"""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable
from typing import Final

import trio

from dualmode.member.replica.disk_watch import DiskWatch
from dualmode.runtime.platform import ProcessorWaits
from dualmode.runtime.waking import Signal

#: A disk whose WAL syncs are usually shorter than this is synced on the event loop.
INLINE_SYNC_SECONDS: Final = 0.001
#: On a disk that was slow, at most one in this many syncs is tried inline.
SYNCS_BETWEEN_PROBES: Final = 32

#: How long incremental work waits for the thread before each step. Most syncs take less.
LET_FINISH_SECONDS: Final = 0.002

_TOO_SLOW: Final = 32
#: The points for a slow sync, where a fast one subtracts 1, so that 1 slow sync in 17 is tolerated.
_SLOW_POINTS: Final = 16


def _defer_cancellation(_: object) -> trio.lowlevel.Abort:
    """Defer a cancellation to the next checkpoint."""
    return trio.lowlevel.Abort.FAILED


class _Score:
    """Tracks whether syncs usually take less than `quick_seconds`."""

    __slots__ = ("_points", "quick_seconds")

    def __init__(self, quick_seconds: float) -> None:
        self.quick_seconds = quick_seconds
        self._points = 0

    @property
    def is_quick(self) -> bool:
        return self._points < _TOO_SLOW

    @property
    def is_in_doubt(self) -> bool:
        return self._points > 0

    def note(self, seconds: float) -> None:
        """Record the duration of an inline sync."""
        if seconds >= self.quick_seconds:
            self._points = min(self._points + _SLOW_POINTS, _TOO_SLOW)
        elif self._points >= _TOO_SLOW:
            self._points = _TOO_SLOW - 1  # A successful probe returns to inline syncs, until the next slow one.
        elif self._points:
            self._points -= 1


class DiskSync:
    """Runs the replica's blocking disk operations one at a time, and reports each sync's duration to `observe`.

    `quick_seconds` is the threshold for `is_quick`.
    """

    def __init__(
        self,
        observe: Callable[[float], None],
        quick_seconds: float = INLINE_SYNC_SECONDS,
        processor_waits: ProcessorWaits | None = None,
    ) -> None:
        self._processor_waits = processor_waits or ProcessorWaits()
        self._observe = observe
        self._quick = _Score(quick_seconds)
        self._until_probe = 0
        #: The duration of the thread's last operation.
        self._thread_seconds = 0.0
        self._work: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._worker: threading.Thread | None = None
        #: Whether a task is waiting for the thread, and the signal that the thread has finished.
        self._is_busy = False
        self._finished = Signal()
        #: When the current disk operation began, or 0 if there is none.
        self._busy_since = 0.0
        self._watch = DiskWatch(lambda: self._busy_since)

    @property
    def is_quick(self) -> bool:
        """Whether the next sync should run inline."""
        return self._quick.is_quick or (self._until_probe <= 0 and self._thread_seconds < self._quick.quick_seconds)

    def sync_inline(self, sync: Callable[[], None]) -> None:
        """Run `sync` on the event loop and record its duration."""
        waited_seconds = self._processor_waits.seconds() if self._quick.is_in_doubt else None
        started = self._busy_since = time.perf_counter()
        try:
            sync()
        finally:
            self._busy_since = 0.0
        seconds = time.perf_counter() - started
        self._observe(seconds)
        if waited_seconds is not None and seconds >= self._quick.quick_seconds:
            seconds = max(seconds - (self._processor_waits.seconds() - waited_seconds), 0.0)
        self._until_probe = SYNCS_BETWEEN_PROBES
        self._quick.note(seconds)

    async def sync(self, sync: Callable[[], None]) -> None:
        """Run `sync` in the thread and record its duration."""
        self._until_probe -= 1
        started = time.perf_counter()
        await self.run(sync)
        self._observe(time.perf_counter() - started)

    async def run(self, function: Callable[[], object]) -> None:
        """Run a blocking function in the thread, and raise what it raises.

        This cannot be cancelled, because the outcome of a write must be known before anything else touches the log.
        """
        failure: list[BaseException] = []
        token, task = trio.lowlevel.current_trio_token(), trio.lowlevel.current_task()

        def work() -> None:
            self._busy_since = time.perf_counter()
            try:
                function()
            except BaseException as error:  # The waiting task raises it.
                failure.append(error)
            self._thread_seconds, self._busy_since = time.perf_counter() - self._busy_since, 0.0
            try:
                token.run_sync_soon(trio.lowlevel.reschedule, task)
            except trio.RunFinishedError:
                return  # The event loop has ended, so no task is waiting.

        if self._worker is None:
            self._worker = threading.Thread(target=self._serve, name="disk-sync", daemon=True)
            self._worker.start()
        self._is_busy = True
        self._work.put(work)
        # This runs for every batch, and is cheaper than a shielded scope with an event.
        await trio.lowlevel.wait_task_rescheduled(_defer_cancellation)
        self._is_busy = False
        self._finished.set()
        if failure:
            raise failure[0]

    async def let_finish(self) -> None:
        """Wait until the thread has finished its current operation, for at most `LET_FINISH_SECONDS`."""
        if self._is_busy:
            with trio.move_on_after(LET_FINISH_SECONDS):
                await self._finished.wait()

    def close(self) -> None:
        """Stop the sync thread and the disk watchdog."""
        self._watch.close()
        self._processor_waits.close()
        if self._worker is not None:
            self._work.put(None)
            self._worker.join()
            self._worker = None

    def _serve(self) -> None:
        while (work := self._work.get()) is not None:
            work()
