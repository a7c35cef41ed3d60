"""The autopilot: membership changes that the leader makes automatically. It extends etcd and is disabled by default.

A learner is promoted once it has been connected and caught up for a while, and a member that has been unreachable for a
long time is removed. Neither change lowers the number of further failures that the cluster tolerates: a voter is
removed only while all other voters are connected, and at least three remain, because two voters tolerate no failure.
Changes are made one at a time.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import trio

from dualmode.config.settings import AutopilotSettings
from dualmode.errors import RpcError
from dualmode.member.cluster.reconfiguration import ConnectedSince, is_caught_up
from dualmode.member.cluster.service import ClusterService
from dualmode.member.replica.replica import Replica
from dualmode.peer.member import Member
from dualmode.runtime import log

#: The interval between the autopilot's checks.
AUTOPILOT_SECONDS: Final = 1.0

#: A removal must leave at least this many voters.
_MIN_VOTERS: Final = 3

_log = log.get("autopilot")


@dataclass(frozen=True, slots=True)
class Promotion:
    """The decision to promote a learner."""

    member_id: int


@dataclass(frozen=True, slots=True)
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

    def decide(
        self,
        own_id: int,
        members: Sequence[Member],
        connected: Mapping[int, bool],
        caught_up: Mapping[int, bool],
        now: float,
    ) -> Promotion | Removal | None:
        """Return the change to propose now, if any. `connected` and `caught_up` are indexed by member ID."""
        others = [member for member in members if member.id != own_id]
        for member in others:
            is_connected = connected.get(member.id, False)
            _track(self._dead_since, member.id, not is_connected, now)
            _track(
                self._ready_since,
                member.id,
                is_connected and member.is_learner and caught_up.get(member.id, False),
                now,
            )
        for removed_id in {*self._dead_since, *self._ready_since} - {member.id for member in others}:
            self._dead_since.pop(removed_id, None)
            self._ready_since.pop(removed_id, None)
        return self._promotion(others, now) or self._removal(others, now)

    def _promotion(self, others: Sequence[Member], now: float) -> Promotion | None:
        wait = self._settings.promote_after_seconds
        for member in others:
            if wait and member.is_learner and member.name and now - self._ready_since.get(member.id, now) >= wait:
                return Promotion(member.id)
        return None

    def _removal(self, others: Sequence[Member], now: float) -> Removal | None:
        wait = self._settings.remove_after_seconds
        if not wait:
            return None
        # A learner without a name was added but has not started yet. It does not affect the quorum, so it stays.
        unstarted = [member.id for member in others if member.is_learner and not member.name]
        dead = [
            member
            for member in others
            if now - self._dead_since.get(member.id, now) >= wait and member.id not in unstarted
        ]
        for member in dead:
            if member.is_learner or self._is_safe_without(member, others):
                return Removal(member.id)
        return None

    def _is_safe_without(self, dead: Member, others: Sequence[Member]) -> bool:
        voters = [member for member in others if not member.is_learner and member.id != dead.id]
        are_all_connected = all(member.id not in self._dead_since for member in voters)
        return are_all_connected and len(voters) + 1 >= _MIN_VOTERS


def _track(since: dict[int, float], member_id: int, holds: bool, now: float) -> None:
    """Track in `since` the time from which a condition has held continuously for a member."""
    if holds:
        since.setdefault(member_id, now)
    else:
        since.pop(member_id, None)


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
            await trio.sleep(AUTOPILOT_SECONDS)
            if self._replica.is_leader:
                async with self._cluster.deciding:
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
        try:
            if isinstance(decision, Promotion):
                _log.info("promoting a learner that has caught up", member_id=f"{decision.member_id:x}")
                with self._cluster.counting_decision("promotion"):
                    await self._cluster.promote_as_leader(decision.member_id)
            else:
                _log.warning(
                    "removing a member that has been unreachable for longer than --autopilot-remove-after",
                    member_id=f"{decision.member_id:x}",
                )
                with self._cluster.counting_decision("removal"):
                    await self._cluster.remove_member(decision.member_id)
        except RpcError as error:
            _log.warning(
                "failed to promote or remove a member; retrying",
                member_id=f"{decision.member_id:x}",
                error=error.message,
            )
