"""The leases of workers that are between two items, which save a grant and a revocation for each item.

A lease has one user at a time, so revoking it is always a safe way to undo whatever that user may have written.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final
from weakref import WeakValueDictionary

from dualmode.client.core.cluster import Cluster
from dualmode.client.recipes.leases import AsyncLease


class SpareLeases:
    """The unused leases of one client with one TTL. One that is unused when its renewal is due is left to expire."""

    def __init__(self, cluster: Cluster, ttl_seconds: int) -> None:
        self._cluster = cluster
        self._ttl_seconds = ttl_seconds
        #: `pop` and `remove` are atomic, so a lease goes either to a worker or to its expiry.
        self._spare: list[AsyncLease] = []

    @classmethod
    def of(cls, cluster: Cluster, ttl_seconds: int) -> SpareLeases:
        """Return the object that all queues of a client share, because a program may create a queue for each item."""
        key = cluster, ttl_seconds
        return _ALL.get(key) or _ALL.setdefault(key, cls(cluster, ttl_seconds))

    async def borrow(self, timeout: float) -> AsyncLease:
        """Return a lease that is being renewed, for the caller alone. Raises CallError."""
        with suppress(IndexError):
            while not (spare := self._spare.pop()).is_alive:
                spare.let_go()
            return spare
        lease = AsyncLease(lambda: self._cluster, self._ttl_seconds)
        lease._current().should_expire = lambda: self._retire(lease)
        return await lease.grant(timeout=timeout)

    def give_back(self, lease: AsyncLease) -> None:
        """Take back a lease that no longer keeps any worker's place or item."""
        if lease.is_alive:
            self._spare.append(lease)

    def _retire(self, lease: AsyncLease) -> bool:
        try:
            self._spare.remove(lease)
        except ValueError:
            return False
        return True


#: The job that renews a lease keeps its entry alive.
_ALL: Final[WeakValueDictionary[tuple[Cluster, int], SpareLeases]] = WeakValueDictionary()
