"""Clients that hold leases, and the check that no lease expired early.

A holder grants a lease, attaches a key, keeps the lease alive for a while, and then abandons or revokes it. Each TTL
that it receives is guaranteed from the time of the request, measured by the fastest clock in the cluster. The key must
not disappear before that unless the lease was revoked, and must disappear eventually.

Each promise is also compared with the expiry time on the newest leader, because a later renewal would hide that a
replaced leader has promised too much. Holders send some requests to such leaders on purpose. After each keep-alive, the
checkpoints in the newest leader's log must allow the promise too, because an election would go by them.

Holders also revoke a lease as it runs out, and grant its ID again. The new lease must not suffer the old one's expiry.
Or they grant it again with another TTL at any member, and each keep-alive must then report that TTL.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import trio

from dualmode.api import etcdserverpb as pb
from dualmode.runtime.waking import next_multiple
from tests.campaigns.sim.calls import checked_call
from tests.campaigns.sim.node import MemberProcess, Node
from tests.campaigns.sim.streams import ClientStream
from tests.campaigns.sim.trace import Violation
from tests.campaigns.sim.world import World

LEASED = b"l/"
_RESPONSE_SECONDS = 2.0
_ROUNDING_SECONDS = 1e-6
_CHECKPOINT_TAG = pb.InternalRaftRequest(lease_checkpoint={}).SerializeToString()[:1]


@dataclass(slots=True)
class HeldLease:
    """A client's knowledge of one lease."""

    lease_id: int
    ttl_seconds: int
    #: The time until which the lease is guaranteed to be alive.
    until: float
    is_revoked: bool = False
    #: Whether another lease has had its ID, or may have it now.
    shares_id: bool = False
    #: Whether a replaced leader had not yet stepped down when the ID was granted again.
    has_rival: bool = False
    renewals: int = 0


class LeaseHolder:
    """A client that holds one lease after another."""

    def __init__(self, world: World, name: str) -> None:
        self._world = world
        self._rng = world.fork(name)
        self._fastest = 1 + world.plan.clock_drift
        # A successor covers up to two election timeouts of its predecessor, but measures them with its own clock.
        drift, election_seconds = world.plan.clock_drift, world.plan.election_seconds
        self._drift_seconds = 2 * election_seconds * (1 / (1 - drift) - 1 / (1 + drift) ** 2)
        self.held: list[HeldLease] = []
        world.on_moment.append(self._renew_too_late)

    async def run(self) -> None:
        """Run until the faults have ended."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._renew_on_rival_leaders)
            await self._hold_leases(nursery)

    async def _renew_on_rival_leaders(self) -> None:
        """Renew the latest lease often, on any leader, during the short times in which there are several."""
        world = self._world
        while not world.is_over.is_set():
            await trio.sleep(0.04)
            leaders = [process for process in world.processes if process.member.replica.is_leader]
            if len(leaders) > 1 and self.held:
                await self._renew_once(self.held[-1], self._rng.choice(leaders))

    def _renew_too_late(self, moment: str, node: Node) -> None:
        """Renew the leases that have run out while a revocation is on its way through the log."""
        if moment != "lease revocation logged" or self._world.is_over.is_set():
            return
        world, leader = self._world, self._world.leader
        if leader is not None and leader.node is node:
            for lease in self.held:
                if lease.until < trio.current_time() and lease.lease_id in world.oracle.state.leases:
                    world.nursery.start_soon(self._renew_once, lease, leader)

    async def _renew_once(self, lease: HeldLease, process: MemberProcess) -> None:
        sent_at, request = trio.current_time(), pb.LeaseKeepAliveRequest(ID=lease.lease_id)
        found = await checked_call(self._world.oracle, process, "LeaseKeepAlive", request, timeout_seconds=0.1)
        if isinstance(found, pb.LeaseKeepAliveResponse) and found.TTL:
            self._note_renewal(lease, sent_at, found.TTL)

    async def _hold_leases(self, nursery: trio.Nursery) -> None:
        while not self._world.is_over.is_set():
            lease = await self._grant(await self._world.any_voter(self._rng), self._rng.choice((1, 1, 2)))
            self.held += [lease] if lease else []
            if lease is not None and await self._attach_key(lease):
                if self._world.plan.lease_checkpoints and lease.ttl_seconds > 1:
                    await self._renew_during_checkpoint(lease)
                await self._keep_alive(lease)
                await self._query(lease)
                ending = self._rng.random()
                if ending < 0.2:
                    await self._revoke(lease, await self._world.any_voter(self._rng))
                elif ending < 0.6:
                    nursery.start_soon(self._replace, lease)
                elif ending < 0.8:
                    await self._change_ttl(lease)
            await trio.sleep(self._rng.expovariate(1 / 0.2))

    async def _renew_during_checkpoint(self, lease: HeldLease) -> None:
        """Leave a lease alone until its first checkpoint is proposed, which frequent renewals would prevent."""
        while trio.current_time() < lease.until and (leader := self._world.leader) is not None:
            known = leader.member.lessor.get(lease.lease_id)
            if known is not None and known.proposed_checkpoint:
                await self._renew_once(lease, leader)
                return
            await trio.sleep_until(next_multiple(leader.member.settings.lease_expiry_interval_seconds) + 0.0001)

    async def _replace(self, old: HeldLease) -> None:
        """Revoke a lease just before the leader finds it expired, and hold a new lease with its ID."""
        await trio.sleep_until(old.until)
        if (leader := self._world.leader) is None or self._world.is_over.is_set():
            return
        term = leader.member.replica.node.term
        checked_at = next_multiple(leader.member.settings.lease_expiry_interval_seconds)
        await trio.sleep_until(checked_at - leader.node.network.delay_seconds - self._rng.choice((0.0003, 0.003)))
        old.shares_id = True
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._revoke, old, leader)
            await trio.sleep(0.0001)
            new = await self._grant(leader, old.ttl_seconds, old.lease_id)
        if new is not None:
            # Only one leader's log is certain to have the two requests in their order.
            new.is_revoked = leader.member.replica.node.term != term
            await self._hold_again(new)

    async def _change_ttl(self, old: HeldLease) -> None:
        """Grant an ID again at any member, which may acknowledge that before the leader has applied it."""
        process, old.shares_id = await self._world.any_voter(self._rng), True
        if await self._revoke(old, process) and (new := await self._grant(process, old.ttl_seconds + 1, old.lease_id)):
            await self._hold_again(new)

    async def _hold_again(self, lease: HeldLease) -> None:
        """Hold a lease whose ID has just been granted again."""
        lease.shares_id = True
        lease.has_rival = sum(process.member.replica.is_leader for process in self._world.processes) > 1
        self.held.append(lease)
        if not lease.is_revoked:
            await self._keep_alive(lease)

    async def _grant(self, process: MemberProcess, ttl_seconds: int, lease_id: int = 0) -> HeldLease | None:
        sent_at, request = trio.current_time(), pb.LeaseGrantRequest(ID=lease_id, TTL=ttl_seconds)
        granted = await checked_call(self._world.oracle, process, "LeaseGrant", request)
        if not isinstance(granted, pb.LeaseGrantResponse):
            return None
        lease = HeldLease(granted.ID, granted.TTL, sent_at + granted.TTL / self._fastest)
        self._world.trace.note("lease", f"{lease.lease_id:x} for {granted.TTL}")
        return lease

    async def _attach_key(self, lease: HeldLease) -> bool:
        key = LEASED + b"%x" % lease.lease_id
        process = await self._world.any_voter(self._rng)
        result = await checked_call(self._world.oracle, process, "Put", pb.PutRequest(key=key, lease=lease.lease_id))
        return isinstance(result, pb.PutResponse)

    async def _keep_alive(self, lease: HeldLease) -> None:
        give_up_at = trio.current_time() + self._rng.choice((0.0, 1.0, 3.0, 8.0))
        while trio.current_time() < give_up_at and not self._world.is_over.is_set():
            if not await self._keep_alive_on_one_member(lease, give_up_at):
                return
            await trio.sleep(0.05)

    async def _keep_alive_on_one_member(self, lease: HeldLease, give_up_at: float) -> bool:
        """Keep the lease alive through one member for a while. Return False if the lease is gone."""
        process = await self._pick_member()
        give_up_at = min(give_up_at, trio.current_time() + self._rng.choice((0.1, 0.1, 2.0)))
        ttls: list[int] = []
        responded = trio.Event()

        def on_response(message: bytes) -> None:
            ttls.append(pb.LeaseKeepAliveResponse.FromString(message).TTL)
            responded.set()

        stream = ClientStream(process, on_response)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stream.serve, "LeaseKeepAlive")
            while trio.current_time() < give_up_at:
                sent_at, responded = trio.current_time(), trio.Event()
                stream.request(pb.LeaseKeepAliveRequest(ID=lease.lease_id))
                with trio.move_on_after(_RESPONSE_SECONDS):
                    async with trio.open_nursery() as waiting:
                        waiting.start_soon(_then_cancel, stream.closed, waiting)
                        waiting.start_soon(_then_cancel, responded, waiting)
                if not responded.is_set():
                    break
                if ttls[-1] == 0:
                    if trio.current_time() < lease.until:
                        raise Violation(
                            f"lease {lease.lease_id:x} is reported as expired by a keep-alive before {lease.until:.3f}"
                        )
                    nursery.cancel_scope.cancel()
                    return False
                self._note_renewal(lease, sent_at, ttls[-1])
                lease.renewals += 1
                self._world.trace.note("renewed", f"{lease.lease_id:x}")
                await trio.sleep(self._rng.choice((0.1, 0.2, 0.6)))
            nursery.cancel_scope.cancel()
        return True

    async def _pick_member(self) -> MemberProcess:
        """Return a running voter, often one that considers itself the leader."""
        leaders = [process for process in self._world.processes if process.member.replica.is_leader]
        if leaders and self._rng.random() < 0.5:
            return self._rng.choice(leaders)
        return await self._world.any_voter(self._rng)

    async def _query(self, lease: HeldLease) -> None:
        process = await self._pick_member()
        sent_at, request = trio.current_time(), pb.LeaseTimeToLiveRequest(ID=lease.lease_id)
        found = await checked_call(self._world.oracle, process, "LeaseTimeToLive", request)
        if not isinstance(found, pb.LeaseTimeToLiveResponse):
            return
        if found.TTL < 0 and trio.current_time() < lease.until:
            raise Violation(f"lease {lease.lease_id:x} is reported as expired before {lease.until:.3f}")
        if found.TTL > 0:  # At an etcd leader, a renewal that is still in flight would reset it to the granted TTL.
            self._note_promise(lease, sent_at, min(found.TTL, found.grantedTTL))

    def _newest_leader(self) -> MemberProcess | None:
        leader, term = self._world.leader, max(self._world.ledger.leaders, default=0)
        return leader if leader is not None and leader.member.replica.node.term >= term else None

    def _note_renewal(self, lease: HeldLease, sent_at: float, ttl_seconds: int) -> None:
        """Record an acknowledged keep-alive, and check that a leader which was elected now would honour it."""
        if lease.shares_id and lease.is_revoked:
            return  # The keep-alive may rightly have reached a later lease with this ID.
        if lease.has_rival:
            return  # The replaced leader may not know that the earlier lease is gone (docs/internals/safety.md).
        if lease.shares_id and ttl_seconds != lease.ttl_seconds:
            raise Violation(f"lease {lease.lease_id:x} has {lease.ttl_seconds} s, but was renewed for {ttl_seconds} s")
        self._note_promise(lease, sent_at, ttl_seconds)
        leader = self._newest_leader()
        if leader is None or not leader.member.lessor.is_primary:
            return
        for seconds in _checkpoints(leader, lease.lease_id):
            if seconds and trio.current_time() + seconds / leader.node.clock_rate < lease.until - _ROUNDING_SECONDS:
                raise Violation(
                    f"lease {lease.lease_id:x} was promised until {lease.until:.3f}, "
                    f"but a successor of {leader.node.name} would find {seconds} s left"
                )

    def _note_promise(self, lease: HeldLease, sent_at: float, ttl_seconds: int) -> None:
        lease.until = max(lease.until, sent_at + ttl_seconds / self._fastest - self._drift_seconds)
        if (leader := self._newest_leader()) is None:
            return
        known = leader.member.lessor.get(lease.lease_id)
        expiry = math.inf if known is None else leader.member.lessor.expiry(known) / leader.node.clock_rate
        if expiry < lease.until - _ROUNDING_SECONDS:
            raise Violation(
                f"lease {lease.lease_id:x} was promised until {lease.until:.3f}, "
                f"but expires at {expiry:.3f} on {leader.node.name}"
            )

    async def _revoke(self, lease: HeldLease, process: MemberProcess) -> bool:
        lease.is_revoked, request = True, pb.LeaseRevokeRequest(ID=lease.lease_id)
        result = await checked_call(self._world.oracle, process, "LeaseRevoke", request)
        return isinstance(result, pb.LeaseRevokeResponse)

    def check(self) -> None:
        """Raise Violation if a lease expired early."""
        for lease in self.held:
            ended_at = self._world.oracle.lease_ends.get(lease.lease_id, math.inf)
            if ended_at < lease.until and not lease.is_revoked:
                raise Violation(
                    f"lease {lease.lease_id:x} expired at {ended_at:.3f}, but was guaranteed until {lease.until:.3f}"
                )


def _checkpoints(leader: MemberProcess, lease_id: int) -> list[int]:
    """Return a lease's remaining TTLs in the leader's state and in its unapplied entries. 0 means the full TTL."""
    node, known = leader.member.replica.node, leader.member.lessor.get(lease_id)
    found = [known.remaining_seconds] if known else []
    for entry in node.core.log.scan(leader.member.store.applied_index + 1, node.last_index + 1):
        if not entry.type and entry.data.startswith(_CHECKPOINT_TAG):
            checkpoints = pb.InternalRaftRequest.FromString(entry.data).lease_checkpoint.checkpoints
            found += [one.remaining_TTL for one in checkpoints if lease_id == one.ID]
    return found


async def _then_cancel(event: trio.Event, nursery: trio.Nursery) -> None:
    await event.wait()
    nursery.cancel_scope.cancel()
