"""Does: deletes what compaction has made unreachable, in small steps between which everyone else gets the loop."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

from dualmode.errors import NoSpaceError, RpcError
from dualmode.member.replica.environment import RunBlocking
from dualmode.rpc.calls import Reply
from dualmode.runtime import log
from dualmode.runtime.metrics import Histogram, exponential_buckets
from dualmode.runtime.waking import WakeUp
from dualmode.storage.mvcc.store import Store

_log = log.get("maintenance")

#: A step of that long is aimed at: everybody waits while it runs.
COMPACTION_STEP_SECONDS: Final = 0.002
#: After a step that only took so long because others had the core, no longer than this: etcd rests as long.
COMPACTION_LONGEST_PAUSE_SECONDS: Final = 0.01
#: The pause after a step, as a multiple of the step's duration.
COMPACTION_PAUSE_FACTOR: Final = 3

_FIRST_ROWS: Final = 100
_MIN_ROWS: Final = 20


class CompactionPace:
    """Asked for `rows` before each step and told, by `pause_seconds`, what it took."""

    def __init__(self, max_rows: int, pause_seconds: float) -> None:
        """`pause_seconds` is the shortest pause (0: none is needed)."""
        self._max_rows = max_rows
        self._shortest_seconds = pause_seconds
        self.rows = min(_FIRST_ROWS, max_rows)

    def pause_seconds(self, step_seconds: float) -> float:
        """After a step that took so long."""
        if step_seconds > 2 * COMPACTION_STEP_SECONDS:
            self.rows = max(self.rows // 2, min(_MIN_ROWS, self._max_rows))
        elif step_seconds < COMPACTION_STEP_SECONDS:
            self.rows = min(self.rows + self.rows // 8, self._max_rows)
        pause = min(step_seconds * COMPACTION_PAUSE_FACTOR, COMPACTION_LONGEST_PAUSE_SECONDS)
        return max(pause, self._shortest_seconds)


class Compactor:
    """Owns the deletion; `run` is its task. A compaction left half-done by a crash goes on at the next start."""

    def __init__(
        self,
        store: Store,
        pace: CompactionPace,
        *,
        until_writable: Callable[[], Awaitable[None]],
        run_blocking: RunBlocking,
        store_guard: trio.Lock,
    ) -> None:
        self._store = store
        self._pace = pace
        self._until_writable = until_writable
        self._run_blocking = run_blocking
        self._store_guard = store_guard
        self._wake = WakeUp()
        self._waiting: list[PhysicalReply] = []
        self._is_deleting = False
        #: Awaited with the previous and the new compacted revision, while the history between them is still complete.
        self.before_deletion: Callable[[int, int], Awaitable[None]] | None = None
        self._backend, self._target = store.backend, store.compacted
        #: Records removed, and when the last compaction ended, as Unix time (0: none has).
        self.removed = 0
        self.ended_at = 0.0
        #: Of steps, in which nobody else gets the loop, and of whole compactions; with etcd's bounds.
        self.step_milliseconds = Histogram(exponential_buckets(1, 2, 13))
        self.milliseconds = Histogram(exponential_buckets(100, 2, 14))

    @property
    def is_at_work(self) -> bool:
        """Whether something is, or may be, left to delete."""
        return self._is_deleting or self._wake.is_set

    def physical(self, reply: Reply, revision: int) -> PhysicalReply:
        """A reply for a compaction whose answer waits until the deletion is done."""
        return PhysicalReply(self, reply, revision)

    def schedule(self) -> None:
        """There may be something to delete."""
        self._wake.set()

    def wait_for(self, waiting: PhysicalReply) -> None:
        """Answers this reply at the end of a deletion that begins from now on: one that is under way may be over but
        for its last pause."""
        self._waiting.append(waiting)
        self._wake.set()

    async def run(self) -> None:
        """Deletes step by step until cancelled."""
        while True:
            waiting, self._waiting = self._waiting, []
            self._is_deleting = True
            removed, began = self.removed, trio.current_time()
            await self._delete()
            self._is_deleting = False
            if self.removed > removed:
                self.milliseconds.observe((trio.current_time() - began) * 1000)
                self.ended_at = time.time()
            for one in waiting:
                one.done()
            await self._wake.wait()

    async def _delete(self) -> None:
        is_done = False
        while not is_done:
            await self._until_writable()
            if self.before_deletion is not None and self._is_new_compaction():
                await self.before_deletion(self._target, self._store.compacted)
                await self._until_writable()
            self._backend, self._target = self._store.backend, self._store.compacted
            began, records = trio.current_time(), self._store.state.record_count
            with suppress(NoSpaceError):  # the store says when it takes something again
                is_done = self._store.compaction_step(self._pace.rows)
            step_seconds = trio.current_time() - began
            self.removed += records - self._store.state.record_count
            self.step_milliseconds.observe(step_seconds * 1000)
            await trio.sleep(self._pace.pause_seconds(step_seconds))
            if self._store.compaction.wants_flush:
                await self._flush()

    def _is_new_compaction(self) -> bool:
        """Return whether a compaction was requested, the previous one is finished, and the store is still the same.

        A store from the leader's snapshot may be partly compacted already.
        """
        store = self._store
        return store.backend is self._backend and store.compacted > self._target == store.state.compaction_finished

    async def _flush(self) -> None:
        async with self._store_guard:
            compaction = self._store.compaction
            try:
                await self._run_blocking(self._store.backend.flush)
            except NoSpaceError as error:  # reads are slower until there is room
                _log.warning(
                    "no disk space to flush the store during a compaction; reads are slower until space is freed",
                    error=str(error),
                )
            compaction.flushed()


class PhysicalReply:
    """Holds the answer of a physical compaction back until the rows are gone."""

    __slots__ = ("_compactor", "_message", "_reply", "revision")

    def __init__(self, compactor: Compactor, reply: Reply, revision: int) -> None:
        self._compactor = compactor
        self._reply = reply
        self._message = b""
        self.revision = revision

    @property
    def is_awaited(self) -> bool:
        return self._reply.is_awaited

    def reply(self, message: bytes) -> None:
        """Applied: the deletion is scheduled."""
        self._message = message
        self._compactor.wait_for(self)

    def fail(self, error: RpcError) -> None:
        """Refused."""
        self._reply.fail(error)

    def done(self) -> None:
        """The deletion is done."""
        self._reply.reply(self._message)
