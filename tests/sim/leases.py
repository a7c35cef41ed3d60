"""Clients that hold leases, and the check that no lease expired early.

A holder grants a lease, attaches a key, keeps the lease alive for a while, and then abandons or revokes it. Each TTL
that it receives is guaranteed from the time of the request, measured by the fastest clock in the cluster. The key must
not disappear before that unless the lease was revoked, and must disappear eventually.

Each promise is also compared with the expiry time on the newest leader, because a later renewal would hide that a
replaced leader has promised too much. Holders send some requests to such leaders on purpose.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import trio

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from tests.judge.attribution import LEASED
from tests.judge.operations import Outcome
from tests.sim.history import History
from tests.sim.node import Life, LostError
from tests.sim.streams import ClientStream
from tests.sim.trace import Violation
from tests.sim.world import World
from tests.sim.writers import any_life, ask

_RESPONSE_SECONDS = 2.0
_ROUNDING_SECONDS = 1e-6


@dataclass(slots=True)
class Held:
    """A client's knowledge of one lease."""

    lease_id: int
    #: The time until which the lease is guaranteed to be alive.
    until: float
    is_revoked: bool = False
    renewals: int = 0


class LeaseHolder:
    """A client that holds one lease after another."""

    def __init__(self, world: World, history: History, name: str) -> None:
        self._world = world
        self._history = history
        self._dice = world.fork(name)
        self._fastest = 1 + world.plan.clock_drift
        # A successor covers up to two election timeouts of its predecessor, but measures them with its own clock.
        drift, election_seconds = world.plan.clock_drift, world.plan.election_ticks / 10
        self._drift_seconds = 2 * election_seconds * (1 / (1 - drift) - 1 / (1 + drift) ** 2)
        self.held: list[Held] = []

    async def run(self) -> None:
        """Run until the faults have ended."""
        while not self._world.is_over.is_set():
            lease = await self._grant()
            if lease is not None and await self._hang_key(lease):
                await self._keep(lease)
                await self._query(lease)
                if self._dice.random() < 0.2:
                    await self._revoke(lease)
            await trio.sleep(self._dice.expovariate(1 / 0.2))

    async def _grant(self) -> Held | None:
        asked_at, ttl = trio.current_time(), self._dice.choice((1, 1, 2))
        life = await any_life(self._world, self._dice)
        try:
            answer = await life.call(life.member.lease.grant, pb.LeaseGrantRequest(TTL=ttl).SerializeToString())
        except (LostError, RpcError):
            return None
        granted = pb.LeaseGrantResponse.FromString(answer)
        lease = Held(granted.ID, asked_at + granted.TTL / self._fastest)
        self.held.append(lease)
        self._world.trace.note("lease", f"{lease.lease_id:x} for {granted.TTL}")
        return lease

    async def _hang_key(self, lease: Held) -> bool:
        key = LEASED + b"%x" % lease.lease_id
        life = await any_life(self._world, self._dice)
        operation = await ask(
            self._history, life, lambda number: pb.PutRequest(key=key, value=b"%d lease" % number, lease=lease.lease_id)
        )
        if operation.message == errors.LEASE_NOT_FOUND.message and trio.current_time() < lease.until:
            raise Violation(f"lease {lease.lease_id:x} is gone before {lease.until:.3f}")
        return operation.outcome is Outcome.DONE

    async def _keep(self, lease: Held) -> None:
        give_up_at = trio.current_time() + self._dice.choice((0.0, 1.0, 3.0, 8.0))
        while trio.current_time() < give_up_at and not self._world.is_over.is_set():
            if not await self._keep_at_one(lease, give_up_at):
                return
            await trio.sleep(0.05)

    async def _keep_at_one(self, lease: Held, give_up_at: float) -> bool:
        """Keep the lease alive through one member for a while. Return False if the lease is gone."""
        life = await self._pick_member()
        give_up_at = min(give_up_at, trio.current_time() + self._dice.choice((0.1, 0.1, 2.0)))
        answers: list[int] = []
        answered = trio.Event()

        def take(message: bytes) -> None:
            answers.append(pb.LeaseKeepAliveResponse.FromString(message).TTL)
            answered.set()

        stream = ClientStream(life, take)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stream.serve, life.member.lease.keep_alive)
            while trio.current_time() < give_up_at:
                asked_at, answered = trio.current_time(), trio.Event()
                stream.request(pb.LeaseKeepAliveRequest(ID=lease.lease_id))
                with trio.move_on_after(_RESPONSE_SECONDS):
                    async with trio.open_nursery() as waiting:
                        waiting.start_soon(_then_cancel, stream.gone, waiting)
                        waiting.start_soon(_then_cancel, answered, waiting)
                if not answered.is_set():
                    break
                if answers[-1] == 0:
                    if trio.current_time() < lease.until:
                        raise Violation(f"lease {lease.lease_id:x} is said to be over before {lease.until:.3f}")
                    nursery.cancel_scope.cancel()
                    return False
                self._note_promise(lease, asked_at, answers[-1])
                lease.renewals += 1
                self._world.trace.note("renewed", f"{lease.lease_id:x}")
                await trio.sleep(self._dice.choice((0.1, 0.2, 0.6)))
            nursery.cancel_scope.cancel()
        return True

    async def _pick_member(self) -> Life:
        """Return a running voter, often one that considers itself the leader."""
        leaders = [life for life in self._world.lives if life.member.replica.is_leader]
        if leaders and self._dice.random() < 0.5:
            return self._dice.choice(leaders)
        return await any_life(self._world, self._dice)

    async def _query(self, lease: Held) -> None:
        life = await self._pick_member()
        asked_at, request = trio.current_time(), pb.LeaseTimeToLiveRequest(ID=lease.lease_id)
        try:
            answer = await life.call(life.member.lease.time_to_live, request.SerializeToString())
        except (LostError, RpcError):
            return
        found = pb.LeaseTimeToLiveResponse.FromString(answer)
        if found.TTL < 0 and trio.current_time() < lease.until:
            raise Violation(f"lease {lease.lease_id:x} is reported as expired before {lease.until:.3f}")
        if found.TTL > 0:  # At an etcd leader, a renewal that is still in flight would reset it to the granted TTL.
            self._note_promise(lease, asked_at, min(found.TTL, found.grantedTTL))

    def _note_promise(self, lease: Held, asked_at: float, ttl_seconds: int) -> None:
        lease.until = max(lease.until, asked_at + ttl_seconds / self._fastest - self._drift_seconds)
        leader = self._world.leader
        if leader is None or leader.member.replica.node.term < max(self._world.ledger.leaders, default=0):
            return
        known = leader.member.lessor.get(lease.lease_id)
        expiry = math.inf if known is None else leader.member.lessor.expiry(known) / leader.node.clock_rate
        if expiry < lease.until - _ROUNDING_SECONDS:
            raise Violation(
                f"lease {lease.lease_id:x} was promised until {lease.until:.3f}, "
                f"but expires at {expiry:.3f} on {leader.node.name}"
            )

    async def _revoke(self, lease: Held) -> None:
        lease.is_revoked = True
        life = await any_life(self._world, self._dice)
        request = pb.LeaseRevokeRequest(ID=lease.lease_id)
        try:
            await life.call(life.member.lease.revoke, request.SerializeToString())
        except (LostError, RpcError):
            return

    def check(self, ends: dict[int, float]) -> None:
        """Raise Violation if a lease expired early. `ends` holds the times at which the leases' keys were deleted."""
        for lease in self.held:
            ended_at = ends.get(lease.lease_id, math.inf)
            if ended_at < lease.until and not lease.is_revoked:
                raise Violation(
                    f"lease {lease.lease_id:x} ended at {ended_at:.3f}, and was alive until {lease.until:.3f}"
                )


async def _then_cancel(event: trio.Event, nursery: trio.Nursery) -> None:
    await event.wait()
    nursery.cancel_scope.cancel()
