"""Clients of the members' Lock and Election services, and the check that a lock has one holder.

A contender repeats its call with the same lease at any member, often after a short timeout. The holder is the oldest
key of its queue, so there is only one if these two rules hold:

    - A call succeeds only if its key was the oldest at some revision during the call.
    - No member withdraws that key afterwards on behalf of an earlier call.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import trio

from dualmode.api import etcdserverpb as pb
from dualmode.api import v3electionpb, v3lockpb
from dualmode.errors import RpcError
from tests.sim.calls import call_member, checked_call
from tests.sim.reference.validation import leaves
from tests.sim.trace import Violation
from tests.sim.world import QUEUES, World

_NAME = QUEUES + b"name"


class Contender:
    """A client that acquires, holds and releases a lock or a leadership again and again."""

    def __init__(self, world: World, name: str) -> None:
        self._world = world
        self._oracle = world.oracle
        self._rng = world.fork(name)

    async def run(self) -> None:
        """Run until the faults have ended. Raises Violation."""
        while not self._world.is_over.is_set():
            lease = await self._checked("LeaseGrant", pb.LeaseGrantRequest(TTL=self._rng.choice((1, 1000, 1000))))
            if isinstance(lease, pb.LeaseGrantResponse):
                await self._contend(lease.ID)
                while lease.ID in self._oracle.state.leases and not self._world.is_over.is_set():
                    await self._checked("LeaseRevoke", pb.LeaseRevokeRequest(ID=lease.ID))
                    await trio.sleep(0.02)
            await trio.sleep(self._rng.expovariate(1 / 0.05))

    async def _checked(self, method: str, request: Any) -> Any:
        return await checked_call(self._oracle, await self._world.any_voter(self._rng), method, request)

    async def _call(self, method: str, request: Any, timeout_seconds: float) -> bool:
        with suppress(ConnectionError, RpcError):
            await call_member(await self._world.any_voter(self._rng), method, request, timeout_seconds=timeout_seconds)
            return True
        return False

    async def _contend(self, lease_id: int) -> None:
        rng, key = self._rng, b"%b/%x" % (_NAME, lease_id)
        method, kind = rng.choice((("Lock", v3lockpb.LockRequest), ("Campaign", v3electionpb.CampaignRequest)))
        for _ in range(8):
            first = self._oracle.applied_revision
            timeout_seconds = rng.choice((self._world.network.delay_seconds * rng.uniform(1, 10), 0.1, 1.0))
            if await self._call(method, kind(name=_NAME, lease=lease_id), timeout_seconds):
                break
            if self._world.is_over.is_set():
                return
        else:
            return
        self._world.trace.note("acquired", f"{method} {lease_id:x}")
        held = [revision for revision in range(first, self._oracle.revision + 1) if self._oldest_at(revision) == key]
        if not held:
            raise Violation(f"{method} succeeded, but {key!r} was never the oldest key from revision {first} on")
        await trio.sleep(rng.choice((0.0, 0.05, 0.5)))
        if all(self._is_withdrawn(key, revision) for revision in held):
            raise Violation(f"a member withdrew {key!r} while its client held the lock")
        if rng.random() < 0.7:
            await self._call("Unlock", v3lockpb.UnlockRequest(key=key), 1.0)

    def _oldest_at(self, revision: int) -> bytes | None:
        queue = [kv for key, kv in self._oracle.model.history[revision].items() if key.startswith(_NAME)]
        return min(queue, key=lambda kv: kv.create_revision).key if queue else None

    def _is_withdrawn(self, key: bytes, since: int) -> bool:
        """Return whether the key's next deletion is a member's. Other clients may delete it with a wide range."""
        history = self._oracle.model.history
        deleted_at = next((revision for revision in range(since, len(history)) if key not in history[revision]), 0)
        request = self._oracle.writers.get(deleted_at)
        return isinstance(request, pb.TxnRequest) and all(leaf.key.startswith(_NAME) for leaf in leaves(request))
