"""Observation of an election: each new leader, and each new value that a leader proclaims."""

from __future__ import annotations

import time

from dualmode.api import concurrency
from dualmode.api.key_range import prefix_end
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.shared_reading import SharedReading, raised_while_waiting
from dualmode.client.core.watching import Feed
from dualmode.client.recipes import queue
from dualmode.client.recipes.leases import RETRY_SECONDS
from dualmode.client.status import CallError, is_revision_gone
from dualmode.client.values import Event, KeyValue, Text, as_bytes


class _Vacancy(KeyValue):
    """The absence of a leader. It is not None, which means that the observer is closed."""

    __slots__ = ()

    def __bool__(self) -> bool:
        return False

    def __repr__(self) -> str:
        return "<no leader>"


class Leaders(SharedReading[KeyValue]):
    """The successive leaders of an election and, with `vacancies`, a false KeyValue for each period without one."""

    def __init__(self, cluster: Cluster, name: Text, *, vacancies: bool = False) -> None:
        super().__init__(cluster)
        self._vacancy = _Vacancy(b"", b"", 0, 0, 0, 0) if vacancies else None
        self._prefix = concurrency.prefix_of(as_bytes(name))
        self._leader: KeyValue | None = None
        self._changes: Feed | None = None
        #: The revision up to which changes are processed, or 0 if the current leader must be read first.
        self._known_revision = 0
        self._has_begun = self._is_closed = False

    async def begin(self) -> None:
        """Read the current leader and wait until the watch is confirmed."""
        await self._start_watching()
        if self._changes is not None:
            await self._changes.begin()

    def close(self) -> None:
        """Stop observing. Any thread or task may call this."""
        self._is_closed = True
        if self._changes is not None:
            self._changes.close()

    async def _read(self, deadline: float | None) -> bool:
        event: Event | None = None
        try:
            if self._changes is None and not self._is_closed:
                await self._start_watching()
            elif self._changes is not None:
                event = await self._changes.next(None if deadline is None else max(0, deadline - time.monotonic()))
                if event is None:
                    self.close()
                else:
                    await self._follow(event)
        except CallError as error:
            await self._recover(error, deadline)
        except BaseException as error:
            if event is not None or not raised_while_waiting(error, deadline):
                self._rewind()
            raise
        return not self._is_closed

    async def _recover(self, error: CallError, deadline: float | None) -> None:
        """Prepare the next attempt. Raises `error` if it is a refusal or the first read's, and TimeoutError."""
        cluster = self._cluster
        self._rewind()
        if cluster.link.is_closed:
            self.close()
        elif is_revision_gone(error):
            self._known_revision = 0
        elif not (self._has_begun and cluster.is_transient(error)):
            raise error
        elif deadline is not None and time.monotonic() >= deadline:
            raise TimeoutError("no event arrived in time") from error
        else:
            await cluster.link.pause(RETRY_SECONDS)

    async def _start_watching(self) -> None:
        if not self._known_revision:
            leader, revision = await queue.first(self._cluster, self._prefix)
            self._report(leader)
            self._known_revision, self._has_begun = revision, True
        if not self._is_closed:
            seen = self._known_revision
            self._changes = Feed(self._cluster, self._prefix, prefix_end(self._prefix), seen + 1, seen_revision=seen)

    async def _follow(self, event: Event) -> None:
        """Process one change. Candidates that join behind the leader are ignored."""
        if queue.is_in_queue(event.key, self._prefix) and (not self._leader or event.key == self._leader.key):
            if event.is_delete:
                # Read at the event's revision, so that a successor that has since left is reported too.
                self._report((await queue.first(self._cluster, self._prefix, event.revision))[0])
            else:
                self._report(event.kv)
        self._known_revision = event.revision - 1  # this revision may have more events, and repeating one is harmless

    def _rewind(self) -> None:
        """Drop the watch, so that the next read resumes after `_known_revision`."""
        changes, self._changes = self._changes, None
        if changes is not None:
            changes.close()
        if self.waiting:
            self._leader = self.waiting[-1]

    def _report(self, leader: KeyValue | None) -> None:
        leader = leader or self._vacancy
        if leader is not None and leader != self._leader:
            self.waiting.append(leader)
        self._leader = leader
