"""Does: who leads an election, each time that it is somebody else or says something else."""

from __future__ import annotations

import time

from dualmode.api.key_range import prefix_end
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.shared_reading import SharedReading, came_while_waiting
from dualmode.client.core.watching import Feed
from dualmode.client.recipes.locks import first_in_line
from dualmode.client.status import CallError, CompactedError
from dualmode.client.values import Event, KeyValue, Text, as_bytes


class Leaders(SharedReading[KeyValue]):
    """See reading.Source. Between two leaders nothing is told."""

    def __init__(self, cluster: Cluster, name: Text) -> None:
        super().__init__(cluster)
        self._prefix = as_bytes(name) + b"/"
        self._leader: KeyValue | None = None
        self._changes: Feed | None = None
        #: Up to there the changes are known; 0: it begins with whoever leads.
        self._known_revision = 0
        self._is_closed = False

    async def begin(self) -> None:
        await self._begin_anew()
        if self._changes is not None:
            await self._changes.begin()

    def close(self) -> None:
        self._is_closed = True
        if self._changes is not None:
            self._changes.close()

    async def _read(self, deadline: float | None) -> bool:
        event: Event | None = None
        try:
            if self._changes is None and not self._is_closed:
                await self._begin_anew()
            elif self._changes is not None:
                event = await self._changes.next(None if deadline is None else max(0, deadline - time.monotonic()))
                if event is None:
                    self.close()
                else:
                    await self._follow(event)
        except CompactedError:
            self._known_revision = 0
            self._go_back()
        except BaseException as error:
            if isinstance(error, CallError) and self._cluster.link.is_closed:
                self.close()
            else:
                if event is not None or not came_while_waiting(error, deadline):
                    self._go_back()
                raise
        return not self._is_closed

    async def _begin_anew(self) -> None:
        """With whoever leads now, or with the changes that are not known yet."""
        if not self._known_revision:
            leader, revision = await first_in_line(self._cluster, self._prefix)
            self._tell(leader)
            self._known_revision = revision
        if not self._is_closed:
            self._changes = Feed(self._cluster, self._prefix, prefix_end(self._prefix), self._known_revision + 1)

    async def _follow(self, event: Event) -> None:
        """Who joins behind the leader changes nothing."""
        if self._leader is None or event.key == self._leader.key:
            if event.is_delete:
                # Who came next, though somebody else may lead by now: that is told after it.
                self._tell((await first_in_line(self._cluster, self._prefix, event.revision))[0])
            else:
                self._tell(event.kv)
        self._known_revision = event.revision - 1  # there may be more of the same revision; twice is as good as once

    def _go_back(self) -> None:
        """To what has not been followed to its end."""
        changes, self._changes = self._changes, None
        if changes is not None:
            changes.close()
        if self.waiting:
            self._leader = self.waiting[-1]

    def _tell(self, leader: KeyValue | None) -> None:
        if leader is not None and leader != self._leader:
            self.waiting.append(leader)
        self._leader = leader
