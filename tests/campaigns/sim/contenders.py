"""Clients of the members' Lock and Election services, and the check that a lock has one holder.

A contender repeats its call with the same lease at any member, often after a short timeout. The holder is the oldest
key of its queue, so there is only one if these two rules hold:

    - A call succeeds only if its key was the oldest at some revision during the call.
    - No member withdraws that key afterwards on behalf of an earlier call.
"""

from __future__ import annotations

import random
from typing import Any

import trio

from dualmode.api import etcdserverpb as pb
from dualmode.api import v3electionpb, v3lockpb
from dualmode.errors import RpcError
from tests.campaigns.sim.calls import PATIENT_SECONDS, call_member, checked_call
from tests.campaigns.sim.node import MemberProcess
from tests.campaigns.sim.reference.calls import brief
from tests.campaigns.sim.reference.oracle import Oracle
from tests.campaigns.sim.reference.validation import leaves
from tests.campaigns.sim.streams import ClientStream
from tests.campaigns.sim.trace import Violation
from tests.campaigns.sim.world import QUEUES, World

_NAME = QUEUES + b"name"
#: A queue whose keys begin with the other's name.
_LONGER_NAME = _NAME + b"2"


class Contender:
    """A client that acquires, holds and releases a lock or a leadership again and again."""

    def __init__(self, world: World, name: str) -> None:
        self._world = world
        self._oracle = world.oracle
        self._rng = world.fork(name)
        #: Without alarms and removed members, every holder can release its lock, so every wait ends.
        self._is_patient = world.plan.focus == "locks"

    async def run(self) -> None:
        """Run until the faults have ended. Raises Violation."""
        is_over = self._world.is_over.is_set
        while not is_over():
            lease_id = self._rng.getrandbits(40) + 10_000
            request = pb.LeaseGrantRequest(ID=lease_id, TTL=self._rng.choice((1, 1000, 1000)))
            if isinstance(await self._checked("LeaseGrant", request), pb.LeaseGrantResponse):
                await self._use(lease_id)
                while lease_id in self._oracle.state.leases and (self._is_patient or not is_over()):
                    await self._checked("LeaseRevoke", pb.LeaseRevokeRequest(ID=lease_id))
                    await trio.sleep(0.02)
            await trio.sleep(self._rng.expovariate(1 / 0.02))

    async def _checked(self, method: str, request: Any) -> Any:
        process = await self._world.any_voter(self._rng)
        return await checked_call(self._oracle, process, method, request, timeout_seconds=0.3)

    async def _call(self, method: str, request: Any, timeout_seconds: float = 0.3) -> Any:
        """Return the response or the `RpcError`, or None if the outcome is unknown."""
        process = await self._world.any_voter(self._rng)
        try:
            return await call_member(process, method, request, timeout_seconds=timeout_seconds)
        except RpcError as error:
            return error
        except ConnectionError:
            return None

    async def _use(self, lease_id: int) -> None:
        """Hold a lock or lead with this lease, and again for as long as the release is known to have succeeded."""
        rng, former = self._rng, None
        name, is_lock = rng.choice((_NAME,) * 5 + (_LONGER_NAME,)), rng.random() < 0.5
        while not self._world.is_over.is_set():
            first = self._oracle.applied_revision
            if (won := await self._acquire(name, lease_id, is_lock)) is None:
                return
            key = b"%b/%x" % (name, lease_id)
            held = self._check_acquisition(name, key, won, first)
            if former is not None:  # The key of an earlier leadership has no power over this one.
                await self._proclaim(former)
                await self._call("Resign", v3electionpb.ResignRequest(leader=former))
            elif not is_lock:
                await self._proclaim(won.leader)
                await self._ask_for_leader(name)
            await trio.sleep(rng.choice((0.0, 0.01, 0.05, 0.4)))
            if rng.random() < 0.2:  # A holder may repeat its call, for example if it has missed the response.
                await self._acquire(name, lease_id, is_lock, attempts=1, value=b"again")
            if all(self._is_withdrawn(key, revision) for revision in held):
                raise Violation(f"a member withdrew {key!r} while its client held the lock")
            if rng.random() < 0.3 or not await self._release(won):
                return
            former = None if is_lock else won.leader

    async def _acquire(self, name: bytes, lease_id: int, is_lock: bool, attempts: int = 8, value: bytes = b"") -> Any:
        rng, network = self._rng, self._world.network
        if is_lock:
            method, request = "Lock", v3lockpb.LockRequest(name=name, lease=lease_id)
        else:
            method, request = "Campaign", v3electionpb.CampaignRequest(name=name, lease=lease_id, value=value)
        for _ in range(attempts):
            first, short_seconds = self._oracle.applied_revision, network.delay_seconds * rng.uniform(1, 10)
            timeouts = (short_seconds, short_seconds, 0.03, PATIENT_SECONDS if self._is_patient else 1.0)
            result = await self._call(method, request, rng.choice(timeouts))
            if result is not None and not isinstance(result, RpcError):
                self._world.trace.note("acquired", f"{method} {lease_id:x}")
                self._check_acquisition(name, b"%b/%x" % (name, lease_id), result, first)
                return result
            if self._world.is_over.is_set() or lease_id not in self._oracle.state.leases:
                break
        return None

    def _check_acquisition(self, name: bytes, key: bytes, won: Any, first: int) -> list[int]:
        """Return the revisions from `first` on at which the response's key was the oldest. Raises Violation if none."""
        leader = getattr(won, "leader", None)
        held = [
            revision
            for revision in range(first, self._oracle.revision + 1)
            if (kv := _oldest_at(self._oracle, name, revision)) is not None
            and kv.key == key == (leader or won).key
            and (leader is None or leader.rev == kv.create_revision)
        ]
        if not held:
            raise Violation(f"{brief(won)} was granted, but was never the oldest key from revision {first} on")
        return held

    async def _proclaim(self, leader: Any) -> None:
        value = b"%d" % self._rng.getrandbits(32)
        result = await self._call("Proclaim", v3electionpb.ProclaimRequest(leader=leader, value=value))
        if isinstance(result, v3electionpb.ProclaimResponse):
            kv = self._oracle.model.history[result.header.revision].get(leader.key)
            if kv is None or (kv.value, kv.create_revision, kv.lease) != (value, leader.rev, leader.lease):
                raise Violation(f"{brief(leader)} proclaimed {value!r}, and its key became {brief(kv)}")

    async def _ask_for_leader(self, name: bytes) -> None:
        first = self._oracle.applied_revision
        result = await self._call("Leader", v3electionpb.LeaderRequest(name=name))
        if isinstance(result, v3electionpb.LeaderResponse):
            revision = result.header.revision
            if revision < first or result.kv != _oldest_at(self._oracle, name, revision):
                raise Violation(f"{brief(result)} is not the leader at a revision from {first} on")

    async def _release(self, won: Any) -> bool:
        if isinstance(won, v3lockpb.LockResponse):
            key, result = won.key, await self._call("Unlock", v3lockpb.UnlockRequest(key=won.key))
        else:
            key, result = won.leader.key, await self._call("Resign", v3electionpb.ResignRequest(leader=won.leader))
        if result is None or isinstance(result, RpcError):
            return False
        kv = self._oracle.model.history[result.header.revision].get(key)
        if kv is not None and (isinstance(won, v3lockpb.LockResponse) or kv.create_revision == won.leader.rev):
            raise Violation(f"{key!r} was released at revision {result.header.revision}, but is still there")
        return True

    def _is_withdrawn(self, key: bytes, since: int) -> bool:
        """Return whether the key's next deletion is a member's. Other clients may delete it with a wide range."""
        history = self._oracle.model.history
        deleted_at = next((revision for revision in range(since, len(history)) if key not in history[revision]), 0)
        request = self._oracle.writers.get(deleted_at)
        return isinstance(request, pb.TxnRequest) and all(leaf.key.startswith(_NAME) for leaf in leaves(request))


async def observe_election(world: World) -> None:
    """Observe the leaders on one member after another, until cancelled. Raises Violation."""
    rng = world.fork("observer")
    while True:
        await _observe_on_one_member(world, rng)
        await trio.sleep(0.05)


async def _observe_on_one_member(world: World, rng: random.Random) -> None:
    oracle, reported = world.oracle, []

    def check(message: bytes) -> None:
        kv = v3electionpb.LeaderResponse.FromString(message).kv
        oldest = (_oldest_at(oracle, _NAME, revision) for revision in range(kv.mod_revision, oracle.revision + 1))
        if kv not in oldest:
            raise Violation(f"an observer received {brief(kv)}, which never led")
        for before in reported[-1:]:
            is_next_value = (before.create_revision, before.version + 1) == (kv.create_revision, kv.version)
            if kv.create_revision <= before.create_revision and not is_next_value:
                raise Violation(f"an observer received {brief(kv)} after {brief(before)}")
        reported.append(kv)

    process = await world.any_voter(rng)
    stream = ClientStream(process, check)
    stream.request(v3electionpb.LeaderRequest(name=_NAME))
    with trio.move_on_after(rng.choice((0.1, 3.0))):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_check_is_current, process, reported)
            await stream.serve("Observe")
            nursery.cancel_scope.cancel()


async def _check_is_current(process: MemberProcess, reported: list[Any]) -> None:
    """Raise Violation if a member names one leader several times in a row, but its observer has not heard of it."""
    named: list[Any] = []
    while True:
        await trio.sleep(0.1)
        try:
            named.append((await call_member(process, "Leader", v3electionpb.LeaderRequest(name=_NAME))).kv)
        except (RpcError, ConnectionError):
            named.clear()
        if process.member.calls.scheduler._places._of_user.total():
            named.clear()  # The observer's own read may be a large one, which later and smaller ones overtake.
        if process.prefetches.delayed_until > trio.current_time():
            named.clear()  # The observer's watch may be waiting for a slowed or stalled disk.
        if named and named[-4:] == [named[-1]] * 4 and named[-1] not in reported:
            raise Violation(f"an observer at {process.node.name} has not received the leader {brief(named[-1])}")


def _oldest_at(oracle: Oracle, name: bytes, revision: int) -> Any:
    queue = [kv for key, kv in oracle.model.history[revision].items() if key.startswith(name + b"/")]
    return min(queue, key=lambda kv: kv.create_revision, default=None)
