"""Running the replica's blocking disk work, either on the event loop or in a thread.

Handing a sync to the thread and back costs 30 to 100 microseconds, and more if the thread must compete with a busy loop
for the GIL. An inline sync has no overhead but blocks the loop. Inline is better on a disk that syncs in 0.1 ms; at 5
ms it would delay watches and reads.

A score selects the method. A slow inline sync raises it sharply and a fast one lowers it slightly, so a single stall
changes nothing but two in quick succession do. After a slow sync, time spent waiting for a processor is deducted,
because the thread would wait just as long. Timings from the thread include waiting for the GIL, so they can only show
that the disk has become fast again. A sync is then tried inline.

The thread reports the end of an operation through a socket, which the poller watches like a peer's. A write on a slow
disk therefore needs trio's scheduler no more than a write on a quick disk does.

A busy loop can starve the thread of the GIL, so incremental work calls `let_finish` before each step.
"""

from __future__ import annotations

import contextlib
import queue
import socket
import threading
import time
from collections.abc import Callable
from typing import Final

import trio

from dualmode.edge.polling import Polling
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
        polling: Polling,
        quick_seconds: float = INLINE_SYNC_SECONDS,
        processor_waits: ProcessorWaits | None = None,
    ) -> None:
        self._processor_waits = processor_waits or ProcessorWaits()
        self._observe = observe
        self._polling = polling
        self._quick = _Score(quick_seconds)
        self._until_probe = 0
        #: The duration of the thread's last operation.
        self._thread_seconds = 0.0
        self._work: queue.SimpleQueue[Callable[[], object] | None] = queue.SimpleQueue()
        self._worker: threading.Thread | None = None
        #: The thread sends one byte after each operation. It has stored `_failure` by then.
        self._loop_end, self._thread_end = socket.socketpair()
        self._loop_end.setblocking(False)
        self._failure: BaseException | None = None
        #: The callback of the operation that the thread has been given, or None if the thread is idle.
        self._on_done: Callable[[BaseException | None], None] | None = None
        #: When that operation was started, if it is a sync.
        self._sync_started_at: float | None = None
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

    def start_sync(self, sync: Callable[[], None], on_done: Callable[[BaseException | None], None]) -> None:
        """Start `sync` as `start` does, and record its duration."""
        self._until_probe -= 1
        self._sync_started_at = time.perf_counter()
        self.start(sync, on_done)

    def start(self, function: Callable[[], object], on_done: Callable[[BaseException | None], None]) -> None:
        """Start a blocking function in the thread, which must be idle.

        Once the function has ended, the poller calls `on_done` with its exception or None. `on_done` must not raise.
        """
        assert self._on_done is None, "the thread performs one operation at a time"
        if self._worker is None:
            self._worker = threading.Thread(target=self._work_until_closed, name="disk-sync", daemon=True)
            self._worker.start()
        self._on_done = on_done
        self._work.put(function)

    async def run(self) -> None:
        """Report the ends of operations until cancelled. Then wait for the current operation, without reporting it."""
        with contextlib.suppress(trio.ClosedResourceError):  # The member is already shutting down.
            self._polling.watch(self._loop_end, self._report_end, is_urgent=True)
        try:
            await self._polling.run()
        except BaseException as error:  # mypyc does not support awaiting in a `finally` block.
            self._polling.forget(self._loop_end)
            if self._on_done is not None:
                with trio.CancelScope(shield=True):
                    await trio.lowlevel.wait_readable(self._loop_end)
            raise error

    async def let_finish(self) -> None:
        """Wait until the thread has finished its current operation, for at most `LET_FINISH_SECONDS`."""
        if self._on_done is not None:
            with trio.move_on_after(LET_FINISH_SECONDS):
                await self._finished.wait()

    def close(self) -> None:
        """Stop the sync thread and the disk watchdog."""
        if self._worker is not None:
            self._work.put(None)
            self._worker.join()
            self._worker = None
        self._watch.close()
        self._processor_waits.close()
        self._loop_end.close()
        self._thread_end.close()

    def _report_end(self) -> None:
        try:
            self._loop_end.recv(1)
        except BlockingIOError:
            # A busy poller calls back urgent sockets without checking that they are readable. The sync is then still
            # running.
            return
        on_done, failure, started_at = self._on_done, self._failure, self._sync_started_at
        assert on_done is not None
        self._on_done = self._failure = self._sync_started_at = None
        if started_at is not None:
            self._observe(time.perf_counter() - started_at)
        self._finished.set()
        on_done(failure)

    def _work_until_closed(self) -> None:
        while (function := self._work.get()) is not None:
            self._perform(function)
            self._thread_end.send(b"\0")

    def _perform(self, function: Callable[[], object]) -> None:
        began = self._busy_since = time.perf_counter()
        try:
            function()
        except BaseException as error:
            self._failure = error
        self._thread_seconds, self._busy_since = time.perf_counter() - began, 0.0
