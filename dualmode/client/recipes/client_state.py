"""What the recipes of one client share, because a program may create a lock or a queue for each use."""

from __future__ import annotations

import math
import os
from contextlib import suppress
from functools import lru_cache
from time import monotonic
from typing import Any

from dualmode.client.core.cluster import Cluster
from dualmode.client.recipes.leases import Grant
from dualmode.client.recipes.turns import Lines
from dualmode.client.recipes.work_line import Hints


class Outage:
    """The time that successive attempts to acquire have spent in calls that failed."""

    def __init__(self) -> None:
        self.seconds = 0.0
        self._counted_until = -math.inf

    def extend(self, called_at: float) -> float:
        """Add a call that has just failed, and return the total. Concurrent calls count once."""
        since, self._counted_until = max(called_at, self._counted_until), monotonic()
        self.seconds += self._counted_until - since
        return self.seconds


class SpareLeases:
    """The leases of workers that are between two items, which save a grant and a revocation for each item.

    A lease has one user at a time, so revoking it is always a safe way to undo whatever that user may have written. One
    that is unused when its renewal is due is left to expire.
    """

    def __init__(self, ttl_seconds: int) -> None:
        self._ttl_seconds = ttl_seconds
        #: `pop` and `remove` are atomic, so a lease goes either to a worker or to its expiry.
        self._spare: list[Grant] = []

    async def borrow(self, cluster: Cluster, timeout: float) -> Grant:
        """Return a lease that is being renewed, for the caller alone. Raises CallError."""
        with suppress(IndexError):
            while not (spare := self._spare.pop()).is_alive:
                spare.let_go()
            return spare
        lease = Grant(lambda: cluster, self._ttl_seconds)
        lease.should_expire = lambda: self._retire(lease)
        await lease.request(timeout)
        return lease

    def give_back(self, lease: Grant) -> None:
        """Take back a lease that no longer keeps any worker's place or item."""
        if lease.is_alive:
            self._spare.append(lease)

    def _retire(self, lease: Grant) -> bool:
        try:
            self._spare.remove(lease)
        except ValueError:
            return False
        return True


class ClientState:
    """The state of one client in one process."""

    def __init__(self) -> None:
        self.pid = os.getpid()
        self.outage = Outage()
        self.lines = Lines()
        #: The key of each worker that is in the line of a queue -> that worker.
        self.workers: dict[bytes, Any] = {}
        #: The leases of the barriers' parties that have left, but may still have their keys.
        self.unrevoked_parties: set[int] = set()
        #: These return the same object for the same TTL, and for the same prefix of a queue's line.
        self.spare_leases = lru_cache(64)(SpareLeases)
        self.hints = lru_cache(1024)(lambda prefix: Hints())


def state_of(cluster: Cluster) -> ClientState:
    """Return the state of a client. A forked child begins anew, because it has none of its parent's threads."""
    state: ClientState | None = cluster.recipe_state
    if state is None or state.pid != os.getpid():
        state = cluster.recipe_state = ClientState()  # If two threads race here, one only shares nothing for once.
    return state
