"""Run the chains of `backup take --continuous`, each in a thread, and decide when another snapshot is needed."""

from __future__ import annotations

import secrets
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any, Final

from dualmode.backups.errors import BrokenChainError, LocationError
from dualmode.backups.format.folding import Row
from dualmode.backups.format.names import Record, SourceHealth
from dualmode.backups.format.segments import Contents, Segment, encode
from dualmode.backups.locations.interface import Location
from dualmode.backups.recording.following import Follower, last_rows
from dualmode.backups.recording.metrics import write_changes_metric
from dualmode.backups.recording.spool import Spool
from dualmode.backups.recording.taking import BackupResult
from dualmode.client.status import CallError
from dualmode.ctl.backup_endpoints import examine
from dualmode.ctl.backup_upstream import ClusterUpstream
from dualmode.ctl.progress import print_status
from dualmode.ctl.session import Session
from dualmode.errors import Code
from dualmode.runtime.backoff import Backoff

_MARK_SECONDS: Final = 1.0
#: Without writes, a segment only shows that the job is alive. This also limits the marks of a growing segment.
_IDLE_UPLOAD_SECONDS: Final = 60.0
_SEGMENT_BYTES: Final = 8 << 20
#: The first and the longest silence after which a watch that is behind moves to another member.
_STALL_SECONDS: Final = (5.0, 120.0)
#: The first and the longest delay before a snapshot that replaces a broken chain.
_SNAPSHOT_DELAY_SECONDS: Final = (1.0, 300.0)
#: The least time between a snapshot and the next one that a change of users causes.
_AUTH_SNAPSHOT_SECONDS: Final = 60.0
#: How long a snapshot or a shutdown waits for a chain's last uploads. It exceeds the spool's longest retry delay.
_DRAIN_SECONDS: Final = 15.0
_WARNING_SECONDS: Final = 60.0
_SHUTDOWN_SECONDS: Final = 5.0


class _Warnings:
    """A printer of at most one warning per minute."""

    def __init__(self, subject: str) -> None:
        self._subject = subject
        self._next_at = 0.0

    def __call__(self, error: Exception) -> None:
        if time.monotonic() >= self._next_at:
            self._next_at = time.monotonic() + _WARNING_SECONDS
            with suppress(OSError):  # The log may be on the disk that is full.
                print_status(f"{self._subject}: {error}")


class _Recording:
    """The thread that records one chain, until it breaks or `stop` is set."""

    def __init__(
        self,
        upstream: ClusterUpstream,
        follower: Follower,
        spool: Spool,
        recipients: Sequence[Any],
        upload_seconds: float,
        predecessors: Sequence[_Recording],
    ) -> None:
        self._upstream = upstream
        self._follower = follower
        self._spool = spool
        self._recipients = recipients
        self._upload_seconds = upload_seconds
        #: The recordings that this one takes over from, until it has compared itself with their ends.
        self._predecessors = list(predecessors)
        self._sealed_at: float | None = None
        self._stall_seconds = _STALL_SECONDS[0]
        self.stop = threading.Event()
        self.thread = threading.Thread(target=self._run, name="chain", daemon=True)

    @property
    def has_taken_over(self) -> bool:
        """Whether the chain has caught up with the cluster, so that the previous one can end."""
        return self._follower.has_caught_up

    def _run(self) -> None:
        warn = _Warnings("cannot follow the cluster's changes, and will retry")
        with closing(self._upstream), ExitStack() as stack:
            stack.callback(self._predecessors.clear)  # Otherwise each recording could keep all earlier ones in memory.
            while not self.stop.is_set():
                try:
                    if not self._spool.is_full:
                        self._follow()
                    self._upstream.stop_watching()
                except CallError as error:
                    self._upstream.stop_watching(error)
                    warn(error)
                except BrokenChainError as error:
                    _Warnings("a chain has ended, and the next begins with a snapshot")(error)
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
            upload_at = (self._sealed_at or 0.0) + self._upload_seconds
            deadline = time.monotonic() + min(_MARK_SECONDS, self._upload_seconds)
            deadline = min(deadline, upload_at) if upload_at > time.monotonic() else deadline
            while (seconds := deadline - time.monotonic()) > 0 and follower.held_bytes < _SEGMENT_BYTES:
                if follower.receive(seconds):
                    active_at, self._stall_seconds = time.monotonic(), _STALL_SECONDS[0]
            if not follower.is_behind:
                active_at = time.monotonic()
            elif time.monotonic() - active_at > self._stall_seconds:
                self._stall_seconds = min(2 * self._stall_seconds, _STALL_SECONDS[1])
                raise CallError(Code.UNAVAILABLE, "the member has stopped sending events")
            follower.confirm()
            self._cover_predecessors()
            if self._is_segment_due():
                self._seal()

    def _is_segment_due(self) -> bool:
        """Return whether to end the current segment now.

        It grows while an earlier one is being stored. If each upload took 15 s and a segment were queued every 10 s,
        the location would fall behind by another 20 minutes every hour.
        """
        if self._sealed_at is None or self._follower.held_bytes >= _SEGMENT_BYTES:
            return True
        can_store_writes = self._follower.has_writes and self._spool.is_empty
        interval_seconds = self._upload_seconds if can_store_writes else _IDLE_UPLOAD_SECONDS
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
        self._spool.add(*encode(*self._follower.seal(), self._recipients))


class ContinuousBackup:
    """The chains of one job. A chain continues during the next snapshot, until that one's chain has caught up."""

    def __init__(self, session: Session, location: Location, recipients: Sequence[Any], upload_seconds: float) -> None:
        self._session = session
        self._location = location
        self._recipients = recipients
        self._upload_seconds = upload_seconds
        self._spool = Spool(location, self._on_stored, _Warnings("cannot store the changes, and will retry"))
        self._recordings: list[_Recording] = []
        self._announced: tuple[Segment, int, list[Row]] | None = None
        self._upstream = ClusterUpstream(session)
        self._auth_state: tuple[bool, int] | None = None
        self._backoff = Backoff(*_SNAPSHOT_DELAY_SECONDS)

    def take(self, take_snapshot: Callable[[Callable[[Record, Path], None]], BackupResult]) -> BackupResult:
        """Return `take_snapshot(announce)`, and begin a chain if it has stored a sound backup."""
        self._announced = None
        if not self._recordings:  # If the cluster was wiped, the comparison with these changes reports that right away.
            self._spool.drain(_DRAIN_SECONDS)
        auth_state = self._upstream.auth_state()
        result = take_snapshot(self._announce)
        self._auth_state = auth_state
        self._begin()
        return result

    def _announce(self, record: Record, snapshot: Path) -> None:
        if record.health is SourceHealth.SOUND:
            first = Segment(record.stem, secrets.token_hex(4), 0, record.revision, record.revision)
            self._announced = first, record.cluster_id, last_rows(snapshot)
            # It precedes the backup, so that another job cannot prune that before the first changes are stored.
            segment, data = encode(first, Contents([], [], {}), self._recipients)
            with suppress(LocationError):  # The snapshot matters more.
                self._location.write(segment.path, data)

    def _begin(self) -> None:
        if self._announced is not None:
            upstream = ClusterUpstream(self._session)
            follower = Follower(upstream, *self._announced, time.time)
            for superfluous in self._recordings[1:]:  # It has not caught up in a whole period.
                superfluous.stop.set()
            recording = _Recording(
                upstream, follower, self._spool, self._recipients, self._upload_seconds, self._recordings
            )
            self._recordings.append(recording)
            recording.thread.start()

    def wait(self, deadline: float) -> None:
        """Return at the `time.monotonic` value `deadline`, or earlier if a snapshot is needed."""
        started = time.monotonic()
        retry_at, auth_at = started + self._backoff.next_delay_seconds(), started + _AUTH_SNAPSHOT_SECONDS
        self._tend()
        while (now := time.monotonic()) < deadline:
            time.sleep(min(deadline - now, _MARK_SECONDS / 2))
            self._tend()
            if not self._recordings and now >= retry_at and self._has_sound_member():
                break
            if now >= auth_at:
                auth_at = now + self._upload_seconds
                if self._upstream.auth_state() not in (None, self._auth_state):
                    break
        if self._recordings or time.monotonic() - started > 2 * _SNAPSHOT_DELAY_SECONDS[1]:
            self._backoff.reset()

    def _tend(self) -> None:
        self._recordings = [recording for recording in self._recordings if recording.thread.is_alive()]
        if self._recordings and self._recordings[-1].has_taken_over:
            for replaced in self._recordings[:-1]:
                replaced.stop.set()

    def _has_sound_member(self) -> bool:
        return any(
            examine(self._session, endpoint).health is SourceHealth.SOUND for endpoint in self._session.endpoints
        )

    def _on_stored(self, segment: Segment) -> None:
        if self._location.path is not None and segment.until:
            with suppress(OSError):  # The metric then grows old, which raises the alert.
                write_changes_metric(self._location.path, segment.until)

    def close(self) -> None:
        """Store what has been recorded, as far as a few seconds allow."""
        for recording in self._recordings:
            recording.stop.set()
        for recording in self._recordings:
            recording.thread.join(_SHUTDOWN_SECONDS)
        if not self._spool.drain(_DRAIN_SECONDS):
            print_status("the last changes could not be stored; `dualmode backup list` shows the last stored revision")
        self._spool.close()
        self._upstream.close()
