"""Delete compacted history in the background, in short steps that yield to the event loop."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from dualmode.errors import NoSpaceError
from dualmode.member.replica.environment import RunBlocking
from dualmode.rpc.calls import Reply, ReplyAround
from dualmode.runtime import log, platform
from dualmode.runtime.metrics import Histogram, exponential_buckets
from dualmode.runtime.waking import WakeUp
from dualmode.storage.disk_space import free_bytes
from dualmode.storage.mvcc import rows
from dualmode.storage.mvcc.store import Store

_log = log.get("maintenance")

#: The target duration of a step, which blocks the event loop.
COMPACTION_STEP_SECONDS: Final = 0.002
#: The longest pause, as in etcd. A step may have been slow only because the process was descheduled.
COMPACTION_MAX_PAUSE_SECONDS: Final = 0.01
#: The pause after a step, as a multiple of the step's duration.
COMPACTION_PAUSE_FACTOR: Final = 3
#: With more than this much work left, pauses shrink in proportion, so that compaction keeps up with sustained writes.
COMPACTION_BACKLOG_SECONDS: Final = 0.5
#: With that much left, each turn also walks this many records per record written since the previous turn. One step per
#: event-loop iteration would fall behind clients that write more than a step's worth in each.
COMPACTION_CATCH_UP_FACTOR: Final = 2

_FIRST_ROWS: Final = 100
_MIN_ROWS: Final = 20


class CompactionPace:
    """The size of compaction steps and the pauses between them.

    A row costs between 2 and 30 microseconds, so `rows` adapts to reach a target duration. One slow step can be caused
    by a busy machine, so slow steps halve the size and fast ones increase it by an eighth.
    """

    def __init__(self, max_rows: int, pause_seconds: float) -> None:
        """Limit steps to `max_rows` rows, and pause for at least `pause_seconds`."""
        self._max_rows = max_rows
        self._min_pause_seconds = pause_seconds
        self.rows = min(_FIRST_ROWS, max_rows)

    def steps(self, written_rows: int, backlog_seconds: float) -> int:
        """Return how many steps to take before the next pause. Together they stay within `max_rows` rows."""
        if backlog_seconds <= COMPACTION_BACKLOG_SECONDS:
            return 1
        return max(1, min(written_rows * COMPACTION_CATCH_UP_FACTOR, self._max_rows) // self.rows)

    def pause_seconds(self, step_seconds: float, backlog_seconds: float = 0.0) -> float:
        """Adapt `rows` to a step that took `step_seconds`, and return how long to pause.

        `backlog_seconds` is the work that is left. It shortens the pause, but never lengthens a step.
        """
        if step_seconds > 2 * COMPACTION_STEP_SECONDS:
            self.rows = max(self.rows // 2, min(_MIN_ROWS, self._max_rows))
        elif step_seconds < COMPACTION_STEP_SECONDS:
            self.rows = min(self.rows + self.rows // 8, self._max_rows)
        pause = min(step_seconds * COMPACTION_PAUSE_FACTOR, COMPACTION_MAX_PAUSE_SECONDS)
        if backlog_seconds > COMPACTION_BACKLOG_SECONDS:
            pause *= COMPACTION_BACKLOG_SECONDS / backlog_seconds
        return max(pause, self._min_pause_seconds)


class RemainingWork:
    """An estimate of the work left in a compaction, from the cost of the revisions that it has walked so far."""

    def __init__(self) -> None:
        self._worked_seconds = 0.0
        self._walked_revisions = 0

    def note(self, step_seconds: float, revisions: int) -> None:
        """Count a step that advanced by `revisions`."""
        self._worked_seconds += step_seconds
        self._walked_revisions += max(revisions, 0)

    def seconds(self, revisions_left: int) -> float:
        """Return the time that the remaining steps will take, without pauses."""
        # The current revision counts on both sides, because a single one can take any number of steps.
        return self._worked_seconds * (max(revisions_left, 0) + 1) / (self._walked_revisions + 1)


class Compactor:
    """The task that deletes compacted history. A compaction interrupted by a crash resumes at the next start."""

    def __init__(
        self,
        store: Store,
        pace: CompactionPace,
        *,
        until_writable: Callable[[], Awaitable[None]],
        run_blocking: RunBlocking,
        store_guard: trio.Lock,
        before_deletion: Callable[[int, int], Awaitable[None]] | None = None,
    ) -> None:
        """`before_deletion` gets the previous and the new compacted revision while their history is still complete."""
        self._store = store
        self._pace = pace
        self._until_writable = until_writable
        self._run_blocking = run_blocking
        self._store_guard = store_guard
        self._wake = WakeUp()
        self._waiting: list[PhysicalReply] = []
        self._before_deletion = before_deletion
        self._backend, self._target = store.backend, store.compacted
        self._scheduled_revision = store.compacted
        #: The number of records removed, and the Unix time at which the last compaction ended (0 if none has).
        self.removed = 0
        self.ended_at = 0.0
        #: The durations of steps and of whole compactions, with etcd's histogram buckets.
        self.step_milliseconds = Histogram(exponential_buckets(1, 2, 13))
        self.milliseconds = Histogram(exponential_buckets(100, 2, 14))

    def physical(self, reply: Reply, revision: int) -> PhysicalReply:
        """Wrap the reply to a physical compaction so that it is sent only after the deletion."""
        return PhysicalReply(self, reply, revision)

    def schedule(self) -> None:
        """Wake the task to check for history to delete."""
        self._scheduled_revision = self._store.compacted
        self._wake.set()

    def note_applied(self) -> None:
        """Wake the task if the last apply batch has compacted the store."""
        if self._store.compacted != self._scheduled_revision:
            self.schedule()

    def wait_for(self, waiting: PhysicalReply) -> None:
        """Send `waiting` after the next deletion that starts.

        A running deletion may already have taken its last step.
        """
        self._waiting.append(waiting)
        self._wake.set()

    async def run(self) -> None:
        """Delete compacted history whenever there is some, until cancelled."""
        while True:
            waiting, self._waiting = self._waiting, []
            removed, started = self.removed, trio.current_time()
            had_garbage = self._wants_rewrite()  # RocksDB has had since the previous compaction to reclaim it
            await self._delete()
            if self.removed > removed:
                self.milliseconds.observe((trio.current_time() - started) * 1000)
                self.ended_at = time.time()
            for reply in waiting:
                reply.done()
            if had_garbage:
                await self._rewrite()
            await self._wake.wait()

    async def _delete(self) -> None:
        is_done, remaining = False, RemainingWork()
        backlog_seconds, records_left = 0.0, self._store.state.record_count
        while not is_done:
            await self._until_writable()
            if self._before_deletion is not None and self._is_new_compaction():
                await self._before_deletion(self._target, self._store.compacted)
                await self._until_writable()
            self._backend, self._target = self._store.backend, self._store.compacted
            started, records = trio.current_time(), self._store.state.record_count
            position = self._store.compaction.position
            steps, taken = self._pace.steps(records - records_left, backlog_seconds), 0
            with suppress(NoSpaceError):  # Retried once the store is writable again.
                while taken < steps and not is_done:
                    taken += 1
                    is_done = self._store.compaction_step(self._pace.rows)
            step_seconds = trio.current_time() - started
            records_left = self._store.state.record_count
            self.removed += records - records_left
            self.step_milliseconds.observe(step_seconds * 1000)
            reached = self._store.compaction.position
            remaining.note(step_seconds, reached - position)
            backlog_seconds = remaining.seconds(self._target - reached)
            await trio.sleep(self._pace.pause_seconds(step_seconds / taken, backlog_seconds))
            if self._store.compaction.wants_flush:
                await self._flush()

    def _is_new_compaction(self) -> bool:
        """Return whether a compaction was requested, the previous one is finished, and the store is still the same.

        A store from the leader's snapshot may be partly compacted already.
        """
        store = self._store
        return store.backend is self._backend and store.compacted > self._target == store.state.compaction_finished

    def _wants_rewrite(self) -> bool:
        store = self._store
        return store.compaction.wants_rewrite(lambda: free_bytes(platform.disk_status(store.backend.directory)))

    async def _rewrite(self) -> None:
        """Reclaim the space of deleted records, as a defragmentation does."""
        async with self._store_guard:
            if not self._wants_rewrite():
                return
            backend = self._store.backend
            _log.info("reclaiming the disk space of compacted history", blob_bytes=backend.manually_compacted_bytes())
            try:
                await self._run_blocking(partial(backend.compact, *rows.RECORDS))
            except NoSpaceError as error:
                _log.warning("cannot reclaim disk space now; the next compaction will retry", error=str(error))

    async def _flush(self) -> None:
        async with self._store_guard:
            compaction = self._store.compaction
            try:
                await self._run_blocking(self._store.backend.flush)
            except NoSpaceError as error:
                _log.warning(
                    "no disk space to flush the store during a compaction; reads are slower until space is freed",
                    error=str(error),
                )
            compaction.flushed()


class PhysicalReply(ReplyAround):
    """The reply to a physical compaction, delayed until the rows are deleted."""

    __slots__ = ("_compactor", "_message", "revision")

    def __init__(self, compactor: Compactor, reply: Reply, revision: int) -> None:
        super().__init__(reply)
        self._compactor = compactor
        self._message = b""
        self.revision = revision

    def reply(self, message: bytes) -> None:
        """Hold the response of the applied compaction until the deletion is done."""
        self._message = message
        self._compactor.wait_for(self)

    def done(self) -> None:
        """Send the held response."""
        self._reply.reply(self._message)
