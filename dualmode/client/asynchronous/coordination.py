"""Does: what a client does for programs that work together: leases, locks, elections."""

from __future__ import annotations

from typing import Any, SupportsIndex

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.renewals import renew
from dualmode.client.public.readers import AsyncObserver
from dualmode.client.recipes.leases import AsyncLease, OnLost
from dualmode.client.recipes.locks import AsyncLeadership, AsyncLock, first_in_line
from dualmode.client.recipes.observing import Leaders
from dualmode.client.values import KeyValue, LeaseInfo, Text, as_bytes


class AsyncCoordination:
    """A part of AsyncClient."""

    @property
    def cluster(self) -> Cluster:
        """What makes the calls."""
        raise NotImplementedError

    def lease(self, ttl: float, *, keep_alive: bool = True, on_lost: OnLost | None = None) -> AsyncLease:
        """A lease of `ttl` seconds. As a context manager it is kept alive through the block and ends with it; else
        between `grant` and `revoke`. With `keep_alive=False` it ends by itself unless `refresh` renews it. `on_lost` is
        called when it has ended though nobody has revoked it."""
        return AsyncLease(self.cluster, ttl, keep_alive=keep_alive, on_lost=on_lost)

    async def refresh_lease(self, lease: SupportsIndex) -> int:
        """Renews a lease, by its id, once; gives the seconds that it is good for. Raises EtcdError NOT_FOUND when it
        has ended."""
        return await renew(self.cluster, lease.__index__())

    async def revoke_lease(self, lease: SupportsIndex) -> None:
        """Ends a lease, by its id, with all keys that hang on it. Raises EtcdError NOT_FOUND when it has ended."""
        request = pb.LeaseRevokeRequest(ID=lease.__index__())
        await self.cluster.call("/etcdserverpb.Lease/LeaseRevoke", request, pb.LeaseRevokeResponse)

    async def lease_info(self, lease: SupportsIndex) -> LeaseInfo | None:
        """How long a lease, by its id, is good for, and which keys hang on it; None when there is no such lease."""
        request = pb.LeaseTimeToLiveRequest(ID=lease.__index__(), keys=True)
        answer: Any = await self.cluster.call(
            "/etcdserverpb.Lease/LeaseTimeToLive", request, pb.LeaseTimeToLiveResponse, repeatable=True
        )
        if answer.TTL < 0:
            return None
        return LeaseInfo(answer.ID, answer.grantedTTL, answer.TTL, tuple(answer.keys))

    async def leases(self) -> list[int]:
        """The ids of all leases."""
        request = pb.LeaseLeasesRequest()
        answer: Any = await self.cluster.call(
            "/etcdserverpb.Lease/LeaseLeases", request, pb.LeaseLeasesResponse, repeatable=True
        )
        return [one.ID for one in answer.leases]

    def lock(
        self, name: Text, *, ttl: float = 10, timeout: float | None = None, on_lost: OnLost | None = None
    ) -> AsyncLock:
        """The lock `name`. As a context manager it is held through the block, and waited for at most `timeout` seconds:
        TimeoutError; else between `acquire` and `release`. Who dies loses it `ttl` seconds later; `on_lost` is called
        when it is lost."""
        return AsyncLock(self.cluster, name, b"", ttl, timeout=timeout, on_lost=on_lost)

    def campaign(
        self,
        name: Text,
        value: Text,
        *,
        ttl: float = 10,
        timeout: float | None = None,
        on_lost: OnLost | None = None,
    ) -> AsyncLeadership:
        """Leads the election `name` through the block, once it is our turn; the others see `value`. The rest is as with
        `lock`."""
        return AsyncLeadership(self.cluster, name, value, ttl, timeout=timeout, on_lost=on_lost)

    async def leader(self, name: Text) -> KeyValue | None:
        """Who leads the election `name`: its `text` is what the leader said of itself."""
        return (await first_in_line(self.cluster, as_bytes(name) + b"/"))[0]

    def observe(self, name: Text) -> AsyncObserver:
        """Who leads the election `name`: the present leader first, then each who follows or says something else."""
        return AsyncObserver(Leaders(self.cluster, name))
