"""The autopilot: membership changes that the leader makes automatically. It extends etcd and is disabled by default.

A learner is promoted once it has been connected and caught up for a while, and a member that has been unreachable for a
long time is removed. Changes are made one at a time, and only if `reconfiguration.py` allows them.

A new leader starts the periods again, and does not carry out its predecessor's decisions unless they are in the log.
`dualmode_autopilot_decisions_total` counts decisions by `change` (promotion, removal, and in unattended clusters
addition, replacement and update) and by `outcome` (done, refused).
"""

from __future__ import annotations

from collections.abc import Set
from typing import Final

import trio

from dualmode.config.settings import AutopilotSettings
from dualmode.errors import RpcError
from dualmode.member.cluster.absence_clock import AbsenceClock
from dualmode.member.cluster.reconfiguration import Roster, is_caught_up
from dualmode.member.cluster.service import ClusterService
from dualmode.member.replica.replica import Replica
from dualmode.runtime import log
from dualmode.runtime.frozen import frozen

#: The interval between the autopilot's checks.
AUTOPILOT_SECONDS: Final = 1.0

_log = log.get("autopilot")


@frozen
class Promotion:
    """The decision to promote a learner."""

    member_id: int


@frozen
class Removal:
    """The decision to remove a member."""

    member_id: int


class Autopilot:
    """The autopilot's policy, and how long each member has been ready or unreachable.

    The leader calls `decide` periodically, and `reset` whenever the leadership changes.
    """

    def __init__(self, settings: AutopilotSettings) -> None:
        self._settings = settings
        self._ready_since: dict[int, float] = {}
        self._dead_since: dict[int, float] = {}

    def reset(self) -> None:
        """Forget all observations, because they were interrupted by a change of leadership."""
        self._ready_since.clear()
        self._dead_since.clear()

    def decide(self, roster: Roster, caught_up: Set[int], now: float) -> Promotion | Removal | None:
        """Return the change to propose now, if any. `caught_up` has the IDs of the members that have caught up."""
        ready = {member.id for member in roster.members if member.is_learner} & roster.connected & caught_up
        dead = {member.id for member in roster.members} - roster.connected
        self._ready_since = {member_id: self._ready_since.get(member_id, now) for member_id in ready}
        self._dead_since = {member_id: self._dead_since.get(member_id, now) for member_id in dead}
        promote_after, remove_after = self._settings.promote_after_seconds, self._settings.remove_after_seconds
        for member in roster.members:
            if member.name and 0 < promote_after <= now - self._ready_since.get(member.id, now):
                return Promotion(member.id)
        for member in roster.members:
            if 0 < remove_after <= now - self._dead_since.get(member.id, now) and roster.may_remove_unreachable(member):
                return Removal(member.id)
        return None


class AutopilotTask:
    """The task that drives one member's autopilot."""

    def __init__(self, settings: AutopilotSettings, replica: Replica, cluster: ClusterService) -> None:
        self._pilot = Autopilot(settings)
        self._clock = AbsenceClock()
        self._replica = replica
        self._cluster = cluster
        replica.leadership.on_change.append(lambda is_leading: self._pilot.reset())

    async def run(self) -> None:
        """Evaluate the cluster periodically while this member is the leader, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._clock.run)
            while True:
                await trio.sleep(AUTOPILOT_SECONDS)
                if self._replica.is_leader:
                    async with self._cluster.deciding:
                        await self.evaluate()

    async def evaluate(self) -> None:
        """Examine the cluster once, and propose the change that the autopilot chooses, if any."""
        node = self._replica.node
        progress = node.status().progress
        own = progress.get(node.id)
        if own is None:
            return
        caught_up = {member_id for member_id, one in progress.items() if is_caught_up(one.match, own.match)}
        decision = self._pilot.decide(self._cluster.roster, caught_up, self._clock.now())
        if decision is None:
            return
        try:
            if isinstance(decision, Promotion):
                _log.info("promoting a learner that has caught up", member_id=f"{decision.member_id:x}")
                with self._cluster.counting_decision("promotion"):
                    await self._cluster.promote_as_leader(decision.member_id, node.term)
            else:
                _log.warning(
                    "removing a member that has been unreachable for longer than --autopilot-remove-after",
                    member_id=f"{decision.member_id:x}",
                )
                with self._cluster.counting_decision("removal"):
                    await self._cluster.remove_member(decision.member_id, node.term)
        except RpcError as error:
            _log.warning(
                "failed to promote or remove a member; retrying",
                member_id=f"{decision.member_id:x}",
                error=error.message,
            )
