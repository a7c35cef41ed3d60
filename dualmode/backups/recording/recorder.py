"""The thread that follows one chain, and hands its segments to the spool.

Without writes, a chain still gets one segment per minute.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from typing import Any, Final, NamedTuple

from dualmode.backups.errors import BrokenChainError
from dualmode.backups.format.segments import Segment, encode
from dualmode.backups.recording.follower import Follower
from dualmode.backups.recording.spool import Spool
from dualmode.backups.recording.status import Log, Warnings
from dualmode.backups.recording.upstream import ClusterUpstream
from dualmode.client.status import CallError
from dualmode.errors import Code

_MARK_SECONDS: Final = 1.0
#: Without writes, a segment only shows that the job is alive. This also limits the marks of a growing segment.
_IDLE_UPLOAD_SECONDS: Final = 60.0
_SEGMENT_BYTES: Final = 8 << 20
#: The first and the longest silence after which a watch that is behind moves to another member.
_STALL_SECONDS: Final = (5.0, 120.0)


class Output(NamedTuple):
    """Where and how often a job's chains store their segments."""

    spool: Spool
    recipients: Sequence[Any]
    upload_seconds: float
    #: Receives the Unix time of a mark when no write up to it remains to be stored.
    on_idle: Callable[[float], None]
    log: Log


class Recorder:
    """The thread that records one chain, until it breaks or `stop` is set."""

    def __init__(
        self,
        upstream: ClusterUpstream,
        follower: Follower,
        output: Output,
        predecessors: Sequence[Recorder],
    ) -> None:
        self._upstream = upstream
        self._follower = follower
        self._output = output
        self._spool = output.spool
        #: The recorders that this one takes over from, until it has compared itself with their ends.
        self._predecessors = list(predecessors)
        self._sealed_at: float | None = None
        self._stall_seconds = _STALL_SECONDS[0]
        #: Why the last watch failed, until the next one works.
        self.error: CallError | None = None
        self._is_finishing = False
        #: The first revision that the cluster has reported since `finish`.
        self._final_revision: int | None = None
        self.stop = threading.Event()
        self.thread = threading.Thread(target=self._run, name="chain", daemon=True)

    @property
    def has_taken_over(self) -> bool:
        """Whether the chain has caught up with the cluster, so that the previous one can end."""
        return bool(self._follower.until)

    @property
    def last_segment(self) -> Segment:
        return self._follower.last_segment

    @property
    def is_complete(self) -> bool:
        """Whether the chain has every write that was acknowledged before `finish`."""
        return self._final_revision is not None and self._follower.revision >= self._final_revision

    def finish(self) -> None:
        """Make the thread end once the chain is complete, or a call to the cluster fails."""
        self._is_finishing = True

    def _run(self) -> None:
        warnings = Warnings(self._output.log)
        with closing(self._upstream), ExitStack() as stack:
            stack.callback(self._predecessors.clear)  # Otherwise each recorder could keep all earlier ones in memory.
            while not self.stop.is_set():
                try:
                    if not self._spool.is_full:
                        self._follow()
                    self._upstream.stop_watching()
                except CallError as error:
                    self._upstream.stop_watching(error)
                    self.error = error
                    if self._is_finishing:
                        return
                    warnings.warn(f"cannot follow the cluster's changes, and will retry: {error}")
                except BrokenChainError as error:
                    self._output.log(f"a chain has ended, and the next begins with a snapshot: {error}")
                    return
                finally:
                    if self._follower.has_writes:
                        self._seal()
                self.stop.wait(_MARK_SECONDS / 2)

    def _follow(self) -> None:
        """Follow one watch until the spool is full or the thread is stopped."""
        follower = self._follower
        follower.connect()
        active_at = time.monotonic()
        while not (self.stop.is_set() or self._spool.is_full):
            upload_at = (self._sealed_at or 0.0) + self._output.upload_seconds
            deadline = time.monotonic() + min(_MARK_SECONDS, self._output.upload_seconds)
            deadline = min(deadline, upload_at) if upload_at > time.monotonic() else deadline
            while (seconds := deadline - time.monotonic()) > 0 and follower.held_bytes < _SEGMENT_BYTES:
                if follower.receive(seconds):
                    active_at, self._stall_seconds = time.monotonic(), _STALL_SECONDS[0]
            if not follower.is_behind:
                active_at = time.monotonic()
            elif time.monotonic() - active_at > self._stall_seconds:
                self._stall_seconds = min(2 * self._stall_seconds, _STALL_SECONDS[1])
                raise CallError(Code.UNAVAILABLE, "the member has stopped sending events")
            self._confirm()
            if self._spool.is_empty and not follower.has_writes:
                self._output.on_idle(follower.until)
            self._cover_predecessors()
            if self._is_segment_due():
                self._seal()

    def _confirm(self) -> None:
        is_finishing = self._is_finishing  # A read that began before `finish` can miss the last writes.
        revision = self._follower.confirm()
        self.error = None
        if is_finishing and self._final_revision is None:
            self._final_revision = revision
        if self.is_complete:
            self.stop.set()

    def _is_segment_due(self) -> bool:
        """Return whether to end the current segment now.

        It grows while an earlier one is being stored. If each upload took 15 s and a segment were queued every 10 s,
        the location would fall behind by another 20 minutes every hour.
        """
        if self._sealed_at is None or self._follower.held_bytes >= _SEGMENT_BYTES:
            return True
        can_store_writes = self._follower.has_writes and self._spool.is_empty
        interval_seconds = self._output.upload_seconds if can_store_writes else _IDLE_UPLOAD_SECONDS
        return time.monotonic() >= self._sealed_at + interval_seconds

    def _cover_predecessors(self) -> None:
        """Allow the chains that this one continues to expire, once the writes that they share are stored."""
        for ended in [one for one in self._predecessors if not one.thread.is_alive()]:
            if ended._follower.revision <= self._follower.revision:
                if self._follower.continues(ended._follower):
                    self._seal()
                    self._spool.add(ended._follower.coverage)
                self._predecessors.remove(ended)

    def _seal(self) -> None:
        self._sealed_at = time.monotonic()
        self._spool.add(*encode(*self._follower.seal(), self._output.recipients))
