"""Does: the one place where the replica waits for the disk.

A sync can go two ways. Through a thread of its own it costs a hand-over there and back (30 to 100 microseconds, more
beside a busy loop, since the thread must win back the interpreter's lock), and the loop goes on meanwhile. Inline it
costs nothing but its own time, and the loop stands still. On a disk that syncs in 0.1 ms inline is better for
everyone; on one that takes 5 ms it would stop watches and reads.

So it keeps a score: a slow inline sync raises it by much, a quick one lowers it by little, and from a certain
score on syncs go through the thread. One stall (every shared disk has them) does not change the way, two close
together do. What a sync took in the thread says nothing, since waiting for the lock is in it; so then one in a few is
tried inline, and if that was quick the others follow.

A thread that wants the interpreter's lock back from a loop that is busy all the time hardly gets it: whenever the loop
lets go of it, for a call of the kernel or of the store, it has it again before the thread wakes. So whoever keeps the
loop busy for long is to `let_finish` what the thread is at.

How long is slow depends on who waits, and so does how often. One client that writes alone has nothing from a loop that
goes on, and pays for the hand-overs, which cost more than half as much again as all the rest of a Put. For it there is
a score of its own, which only a disk loses that would mostly keep a newcomer waiting.
"""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable
from typing import Final

import trio

from dualmode.member.replica.disk_watch import DiskWatch
from dualmode.runtime.waking import Signal

#: Shorter WAL syncs are done on the loop; a disk with longer ones is synced in a thread (member/replica/disk_sync.py).
INLINE_SYNC_SECONDS: Final = 0.001
#: The same while one client writes alone and nobody else asks for anything: it waits for the disk either way, and who
#: comes meanwhile is kept waiting for a sync at most.
LONE_SYNC_SECONDS: Final = 0.02
#: Of that many syncs on a slow disk one is tried inline, to see whether it is still slow.
SYNCS_BETWEEN_PROBES: Final = 32

#: How long a long piece of work waits for the thread before each of its steps: longer than most disks take.
LET_FINISH_SECONDS: Final = 0.002

_TOO_SLOW: Final = 32
#: What a slow sync adds, where a quick one takes one away: more than one in 17 of them is too many, or one in three.
_SLOW_FOR_MANY: Final = 16
_SLOW_FOR_ONE: Final = 2


def _not_now(_: object) -> trio.lowlevel.Abort:
    """A cancellation is heard of at the next checkpoint."""
    return trio.lowlevel.Abort.FAILED


class _Score:
    """Whether syncs mostly take less than `quick_seconds`."""

    __slots__ = ("_points", "_quick_seconds", "_slow_points")

    def __init__(self, quick_seconds: float, slow_points: int) -> None:
        self._quick_seconds = quick_seconds
        self._slow_points = slow_points
        self._points = 0

    @property
    def is_quick(self) -> bool:
        return self._points < _TOO_SLOW

    def note(self, seconds: float) -> None:
        """An inline sync took so long."""
        if seconds >= self._quick_seconds:
            self._points = min(self._points + self._slow_points, _TOO_SLOW)
        elif self._points >= _TOO_SLOW:
            self._points = _TOO_SLOW - 1  # a probe: quick again, but one slow sync sends it back
        elif self._points:
            self._points -= 1


class DiskSync:
    """Runs blocking disk work for the replica, one piece at a time; `observe` is told how long each sync took.

    A sync that takes less than `quick_seconds` is quick, and less than `bearable_seconds` bearable.
    """

    def __init__(
        self,
        observe: Callable[[float], None],
        quick_seconds: float = INLINE_SYNC_SECONDS,
        bearable_seconds: float = LONE_SYNC_SECONDS,
    ) -> None:
        self._observe = observe
        self._quick = _Score(quick_seconds, _SLOW_FOR_MANY)
        self._bearable = _Score(bearable_seconds, _SLOW_FOR_ONE)
        self._until_probe = 0
        self._work: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._worker: threading.Thread | None = None
        #: Whether somebody waits for the thread, and what tells that it is done.
        self._is_at_work = False
        self._finished = Signal()
        #: When the work began that the disk is at; 0: it is at none.
        self._busy_since = 0.0
        self._watch = DiskWatch(lambda: self._busy_since)

    @property
    def is_quick(self) -> bool:
        """Whether the next sync is to be done inline."""
        return self._quick.is_quick or self._until_probe <= 0

    @property
    def is_bearable(self) -> bool:
        """The same where nobody but one client waits for anything."""
        return self._bearable.is_quick or self._until_probe <= 0

    def sync_inline(self, sync: Callable[[], None]) -> None:
        """Syncs here and now. Raises what `sync` raises."""
        started = self._busy_since = time.perf_counter()
        try:
            sync()
        finally:
            self._busy_since = 0.0
        seconds = time.perf_counter() - started
        self._observe(seconds)
        self._until_probe = SYNCS_BETWEEN_PROBES
        self._quick.note(seconds)
        self._bearable.note(seconds)

    async def sync(self, sync: Callable[[], None]) -> None:
        """Syncs in the thread; the loop goes on meanwhile. Raises what `sync` raises."""
        self._until_probe -= 1
        started = time.perf_counter()
        await self.run(sync)
        self._observe(time.perf_counter() - started)

    async def run(self, function: Callable[[], object]) -> None:
        """Runs any blocking function in the thread. It cannot be cancelled half-way: what it is for is partly done
        already, and its outcome must be known before anything else is. Raises what the function raises."""
        failure: list[BaseException] = []
        token, task = trio.lowlevel.current_trio_token(), trio.lowlevel.current_task()

        def work() -> None:
            self._busy_since = time.perf_counter()
            try:
                function()
            except BaseException as error:  # handed over to the task that waits
                failure.append(error)
            self._busy_since = 0.0
            try:
                token.run_sync_soon(trio.lowlevel.reschedule, task)
            except trio.RunFinishedError:
                return  # the loop was torn down; nobody waits any more

        if self._worker is None:
            self._worker = threading.Thread(target=self._serve, name="disk-sync", daemon=True)
            self._worker.start()
        self._is_at_work = True
        self._work.put(work)
        # What a shielded scope and an event would do, for less: this is waited for with every batch.
        await trio.lowlevel.wait_task_rescheduled(_not_now)
        self._is_at_work = False
        self._finished.set()
        if failure:
            raise failure[0]

    async def let_finish(self) -> None:
        """Returns when the thread has done what it is at, or has had its time for it."""
        if self._is_at_work:
            with trio.move_on_after(LET_FINISH_SECONDS):
                await self._finished.wait()

    def close(self) -> None:
        """Ends its threads."""
        self._watch.close()
        if self._worker is not None:
            self._work.put(None)
            self._worker.join()
            self._worker = None

    def _serve(self) -> None:
        while (work := self._work.get()) is not None:
            work()
