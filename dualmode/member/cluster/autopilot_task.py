"""Run the autopilot periodically on the leader, and propose the changes that it chooses."""

from __future__ import annotations

import trio

from dualmode import limits
from dualmode.config.settings import AutopilotSettings
from dualmode.errors import RpcError
from dualmode.member.cluster.autopilot import Autopilot, Promotion
from dualmode.member.cluster.reconfiguration import ConnectedSince, is_caught_up
from dualmode.member.cluster.service import ClusterService
from dualmode.member.replica.replica import Replica
from dualmode.runtime import log

_log = log.get("autopilot")


class AutopilotTask:
    """The task that drives one member's autopilot."""

    def __init__(
        self, settings: AutopilotSettings, replica: Replica, cluster: ClusterService, connected_since: ConnectedSince
    ) -> None:
        self._pilot = Autopilot(settings)
        self._replica = replica
        self._cluster = cluster
        self._connected_since = connected_since
        #: The number of decisions by kind and outcome; exported as a metric.
        self.decisions = cluster.autopilot_decisions
        replica.leadership.on_change.append(lambda is_leading: self._pilot.reset())

    async def run(self) -> None:
        """Evaluate the cluster periodically while this member is the leader, until cancelled."""
        while True:
            await trio.sleep(limits.AUTOPILOT_SECONDS)
            if self._replica.is_leader:
                await self.evaluate()

    async def evaluate(self) -> None:
        """Examine the cluster once, and propose the change that the autopilot chooses, if any."""
        members, node = self._cluster.members, self._replica.node
        progress = node.status().progress
        own = progress.get(node.id)
        if own is None:
            return
        decision = self._pilot.decide(
            node.id,
            members,
            {member.id: self._connected_since(member.id) is not None for member in members},
            {
                member.id: member.id in progress and is_caught_up(progress[member.id].match, own.match)
                for member in members
            },
            trio.current_time(),
        )
        if decision is None:
            return
        outcome, kind = "refused", "promotion" if isinstance(decision, Promotion) else "removal"
        try:
            if isinstance(decision, Promotion):
                _log.info("promoting a learner that has caught up", member_id=f"{decision.member_id:x}")
                await self._cluster.promote_as_leader(decision.member_id)
            else:
                _log.warning(
                    "removing a member that has been unreachable for longer than --autopilot-remove-after",
                    member_id=f"{decision.member_id:x}",
                )
                await self._cluster.remove_member(decision.member_id)
            outcome = "done"
        except RpcError as error:
            _log.warning(
                "failed to promote or remove a member; retrying",
                member_id=f"{decision.member_id:x}",
                error=error.message,
            )
        self.decisions[kind, outcome] = self.decisions.get((kind, outcome), 0) + 1
