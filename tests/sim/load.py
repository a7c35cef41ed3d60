"""All clients of a run, and the final checks of what they have observed."""

from __future__ import annotations

import trio

from tests.sim.history import History
from tests.sim.leases import LeaseHolder
from tests.sim.membership_changes import Operator
from tests.sim.trace import Violation
from tests.sim.watchers import WatchClient
from tests.sim.world import World
from tests.sim.writers import Writer

#: Enough for the longest TTL, an election timeout, a new leader and a lost proposal.
_LEASE_EXPIRY_SECONDS = 40.0


class Load:
    """The writers, watchers, lease holders and operator of one run."""

    def __init__(self, world: World) -> None:
        plan = world.plan
        self._world = world
        self.history = History(world.trace)
        world.ledger.on_revision = self.history.record_revision
        self.writers = [Writer(world, self.history, f"writer {number}") for number in range(plan.writers)]
        self.watchers = [WatchClient(world, f"watcher {number}") for number in range(plan.watchers)]
        self.holders = [LeaseHolder(world, self.history, f"holder {number}") for number in range(plan.lease_holders)]
        self.operator = Operator(world)

    def start(self, fault_phase: trio.Nursery, whole_run: trio.Nursery) -> None:
        """Start the clients. Those in the first nursery stop when the faults end."""
        for client in (*self.writers, *self.holders):
            fault_phase.start_soon(client.run)
        if self._world.plan.changes_members:
            fault_phase.start_soon(self.operator.run)
        for watcher in self.watchers:
            whole_run.start_soon(watcher.run)

    async def finish(self) -> None:
        """Wait until all leases have expired and all watches have caught up. Raises Violation."""
        with trio.move_on_after(_LEASE_EXPIRY_SECONDS) as scope:
            while self._has_leases():
                self.operator.start_added()  # A slow disk may have delayed an addition until now.
                await trio.sleep(0.2)
        if scope.cancelled_caught:
            raise Violation("abandoned leases did not expire")
        for watcher in self.watchers:
            await watcher.finish()

    def _has_leases(self) -> bool:
        """Return whether a member still has leases. One that was removed while it was down may never learn of it."""
        leader = self._world.leader
        return leader is None or any(
            len(process.member.lessor)
            for process in self._world.processes
            if not leader.receiver.is_removed(process.node.member_id)
        )

    def check(self) -> None:
        """Run the final checks. Raises Violation."""
        checker = self.history.checker
        checker.finish()
        for holder in self.holders:
            holder.check(checker.attribution.lease_ends)
        counts = self._world.trace.counts
        counts["operations completed"] = checker.counts["calls done"]
        counts["operations"] = checker.next_number
        counts["revisions"] = self._world.ledger.revision
        counts["watch events"] = sum(one.events for watcher in self.watchers for one in watcher.checks)
        counts["leases"] = sum(len(holder.held) for holder in self.holders)
