"""The clients of a run, and the final checks of what they have observed."""

from __future__ import annotations

import math
from typing import Any

import trio

from tests.campaigns.sim.autopilot import AutopilotCheck
from tests.campaigns.sim.calls import PATIENT_SECONDS, MemberClient, checked_call
from tests.campaigns.sim.contenders import Contender, observe_election
from tests.campaigns.sim.credentials import AS_ROOT
from tests.campaigns.sim.healthy import HealthyPhase
from tests.campaigns.sim.large_store import fill_store
from tests.campaigns.sim.leases import LeaseHolder
from tests.campaigns.sim.membership_changes import Operator
from tests.campaigns.sim.node import MemberProcess
from tests.campaigns.sim.reference.accounts import Identity
from tests.campaigns.sim.trace import Violation
from tests.campaigns.sim.watchers import WatchClient
from tests.campaigns.sim.workload import Workload, disarming_requests
from tests.campaigns.sim.world import World

#: Enough for the longest TTL that is left to expire, an election timeout, a new leader and a lost proposal.
_LEASE_EXPIRY_SECONDS = 40.0
_EXPIRING_TTL_SECONDS = 3
_RANDOM_REQUEST_SECONDS = 5.0
#: A random request can pass over the store several times, a key at a time, and a node pauses after each such step.
_RANDOM_REQUEST_STEPS = 1000
#: With such steps of incremental work, a few keys take as long as thousands do in production.
_SLOW_STEP_SECONDS = 0.01


class Load:
    """The workload, watchers, lease holders, contenders and operator of one run."""

    def __init__(self, world: World) -> None:
        plan = world.plan
        self._world = world
        self._rng = world.fork("load")
        self._workload = Workload(
            world.oracle, plan.seed, not plan.has_jwts, is_light=plan.has_large_store, focus=plan.focus
        )
        keys = self._workload.generator.keys
        self._watchers = [WatchClient(world, f"watcher {number}", keys) for number in range(plan.watchers)]
        self._holders = [LeaseHolder(world, f"holder {number}") for number in range(plan.lease_holders)]
        self._contenders = [Contender(world, f"contender {number}") for number in range(plan.contenders)]
        self.operator = Operator(world)
        self._autopilot_check = AutopilotCheck(world) if plan.has_autopilot else None
        #: The calls that wait for a response after their clients have moved on.
        self._patient_calls = 0
        self._watching = trio.CancelScope()

    def start(self, fault_phase: trio.Nursery, whole_run: trio.Nursery) -> None:
        """Start the clients. Those in the first nursery stop when the faults end."""
        world = self._world
        for _ in range(world.plan.writers):
            fault_phase.start_soon(self._workload.run_client, self._send, world.is_over.is_set)
        for client in (*self._holders, *self._contenders):
            fault_phase.start_soon(client.run)
        if world.plan.has_large_store:
            fault_phase.start_soon(fill_store, world, self._workload.generator.wide_deletion)
        if world.plan.changes_members:
            for _ in range(1 + (world.plan.focus == "membership")):
                fault_phase.start_soon(self.operator.run)
        if self._autopilot_check is not None:
            whole_run.start_soon(self._autopilot_check.run)
        whole_run.start_soon(self._watch)

    async def _watch(self) -> None:
        with self._watching:
            async with trio.open_nursery() as nursery:
                if self._contenders:
                    nursery.start_soon(observe_election, self._world)
                for watcher in self._watchers:
                    nursery.start_soon(watcher.run)

    def leave(self) -> None:
        """Disconnect the remaining clients."""
        self._watching.cancel()
        for process in self._world.processes:
            for call in list(process.calls):
                call.disconnect()

    async def _send(self, method: str, request: Any, identity: Identity) -> Any:
        process = await self._world.any_voter(self._rng)
        world, result, has_ended = self._world, None, trio.Event()
        timeout_seconds = world.plan.shortest_timeout_seconds
        # A keep-alive waits for a leader for as long as its client does.
        if self._rng.random() < 0.5 or method == "LeaseKeepAlive":
            return await checked_call(world.oracle, process, method, request, identity, timeout_seconds)

        async def call_patiently() -> None:
            nonlocal result
            result = await checked_call(world.oracle, process, method, request, identity, PATIENT_SECONDS)
            self._patient_calls -= 1
            has_ended.set()

        self._patient_calls += 1
        world.nursery.start_soon(call_patiently)
        with trio.move_on_after(timeout_seconds):
            await has_ended.wait()
        return result

    async def finish(self) -> None:
        """Wait until short leases have expired, calls have ended and watches have caught up. Raises Violation."""
        oracle = self._world.oracle
        with trio.move_on_after(_LEASE_EXPIRY_SECONDS) as scope:
            while any(ttl_seconds <= _EXPIRING_TTL_SECONDS for ttl_seconds in oracle.state.leases.values()):
                self.operator.start_added()  # A slow disk may have delayed an addition until now.
                await self._workload.disarm_alarms(self._send)
                await trio.sleep(0.2)
        if scope.cancelled_caught:
            raise Violation("abandoned leases did not expire")
        while self._patient_calls:  # noqa: ASYNC110 - the clock is simulated
            await trio.sleep(0.2)
        for watcher in self._watchers:
            await watcher.finish()

    async def use_healthy_cluster(self, voters: list[MemberProcess]) -> None:
        """Run the healthy phase, followed by random requests that no fault excuses either. Raises Violation."""
        world, oracle, plan = self._world, self._world.oracle, self._world.plan
        servers = [MemberClient(oracle, process) for process in voters]

        async def send(method: str, request: Any, identity: Identity) -> Any:
            process = self._rng.choice(voters)
            timeout_seconds = max(_RANDOM_REQUEST_SECONDS, _RANDOM_REQUEST_STEPS * process.node.pause_seconds)
            return await checked_call(oracle, process, method, request, identity, timeout_seconds)

        async def disarm_alarms() -> None:
            for request in disarming_requests(oracle):
                await send("Alarm", request, AS_ROOT)

        oracle.healthy_since = trio.current_time()
        await disarm_alarms()
        for process in voters:
            process.node.disk.step_seconds = self._rng.choice((0.0, _SLOW_STEP_SECONDS))
        await HealthyPhase(servers, world.trace, self._rng, plan.clock_drift).run()
        for process in voters:
            process.node.disk.step_seconds = 0.0
        await self._workload.run_in_healthy_cluster(send)
        await disarm_alarms()
        oracle.healthy_since = math.inf

    def check(self) -> None:
        """Run the final checks. Raises Violation."""
        for holder in self._holders:
            holder.check()
        counts = self._world.trace.counts
        counts["revisions"] = self._world.oracle.revision
        counts["watch events"] = sum(watcher.events for watcher in self._watchers)
        counts["leases"] = sum(len(holder.held) for holder in self._holders)
