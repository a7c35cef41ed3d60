"""Coalescing of output, so that each connection sends its pending responses in one write.

A connection that has output is only marked here. All marked connections are flushed together:

* at the end of a `with flusher:` block;
* after every few `with flusher.one_read:` blocks of a round of reads, and at the end of the round;
* at the end of an apply batch, which responds to parked calls on many connections;
* otherwise by the flusher's own task, which the first mark wakes. A task can therefore send many messages without
  awaiting anything.
"""

from __future__ import annotations

from typing import Any, Final, Protocol

import trio
from outcome import Value

from dualmode.edge.read_rounds import ReadRounds

#: The connections whose output `one_read` collects. Waking the client is most of the cost of a small write, and a
#: client process with several connections is still awake if the writes follow each other directly.
CONNECTIONS_PER_FLUSH: Final = 16


class Flushable(Protocol):
    """A connection whose output the flusher coalesces."""

    is_dirty: bool

    def flush(self) -> None:
        """Clear `is_dirty` and send the pending output without blocking. Must not raise."""


class FlusherMember:
    """`Flushable` as a base class, whose methods compiled code calls directly."""

    __slots__ = ("is_dirty",)

    def __init__(self) -> None:
        self.is_dirty = False

    def flush(self) -> None:
        raise NotImplementedError


class Flusher:
    """The connections that have pending output. All servers and clients on one event loop may share a flusher."""

    def __init__(self) -> None:
        self._dirty: list[FlusherMember | Flushable] = []
        self._sleeper: trio.lowlevel.Task | None = None
        self._is_gathering = False
        self._is_running = False
        #: A block like `with flusher:`, except that its output may wait for that of the round's next reads.
        self.one_read: Final = _OneRead(self)
        self.read_rounds: Final = ReadRounds()

    @property
    def is_gathering(self) -> bool:
        """Whether a block is holding back output, so that `mark` need not wake the flusher's task."""
        return self._is_gathering

    def mark(self, connection: FlusherMember | Flushable) -> None:
        """Schedule `connection` to be flushed."""
        if connection.is_dirty:
            return
        connection.is_dirty = True
        self._dirty.append(connection)
        if self._sleeper is not None and not self._is_gathering:
            sleeper, self._sleeper = self._sleeper, None
            trio.lowlevel.reschedule(sleeper, Value(None))

    def flush(self) -> None:
        """Flush all marked connections, including those that are marked while flushing."""
        while self._dirty:
            dirty, self._dirty = self._dirty, []
            for connection in dirty:
                connection.flush()
        self._is_gathering = False

    def _flush_soon(self) -> None:
        """Flush the marked connections by the end of the current round of reads, or now if there is no round."""
        if self.read_rounds.is_in_progress and len(self._dirty) < CONNECTIONS_PER_FLUSH:
            self._is_gathering = False
        else:
            self.flush()

    def __enter__(self) -> None:
        """Hold back output until the block ends. The block must not await."""
        self._is_gathering = True

    def __exit__(self, *_: object) -> None:
        self.flush()

    def begin_round(self) -> None:
        """Start a round of socket reads. The caller must not await before `end_round`."""
        self.read_rounds.begin()

    def end_round(self) -> None:
        """End a round of socket reads: flush, then run the callbacks that were deferred to this point."""
        self.flush()  # within the round, because flushing may serve pipelined requests
        self.read_rounds.end()

    def start(self, nursery: trio.Nursery) -> None:
        """Start the flusher's task in `nursery`, unless it is already running.

        A process with several servers or clients should call this first with its outermost nursery.
        """
        if not self._is_running:
            self._is_running = True
            nursery.start_soon(self._run)

    async def _run(self) -> None:
        try:
            while True:
                await self._sleep()
                self.flush()
        finally:
            self._is_running = False

    async def _sleep(self) -> None:
        def abort(_: Any) -> trio.lowlevel.Abort:
            self._sleeper = None
            return trio.lowlevel.Abort.SUCCEEDED

        if self._dirty:
            await trio.lowlevel.checkpoint()
            return
        self._sleeper = trio.lowlevel.current_task()
        await trio.lowlevel.wait_task_rescheduled(abort)


class _OneRead:
    """The context manager `Flusher.one_read`."""

    def __init__(self, flusher: Flusher) -> None:
        self._flusher = flusher

    def __enter__(self) -> None:
        self._flusher.__enter__()

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        self._flusher._flush_soon()
