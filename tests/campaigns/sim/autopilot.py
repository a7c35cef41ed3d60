"""The check of the membership changes that a leader makes by itself."""

from __future__ import annotations

from typing import Any, Final

import trio

from tests.campaigns.sim.node import AUTOPILOT, MemberProcess
from tests.campaigns.sim.trace import Violation
from tests.campaigns.sim.world import World

#: The autopilot's interval in a run. It cannot notice a shorter connection or outage.
INTERVAL_SECONDS: Final = 0.1
_POLL_SECONDS: Final = 0.02


class AutopilotCheck:
    """Compares each automatic removal and promotion with the real state of the links. The operator makes none."""

    def __init__(self, world: World) -> None:
        self._world = world
        #: By the IDs of two members and whether they are connected: the last time at which that had lasted a while.
        self._lasted_at: dict[tuple[int, int, bool], float] = {}
        world.ledger.on_created.append(self._observe)

    async def run(self) -> None:
        """Follow the links until cancelled."""
        since: dict[tuple[int, int], tuple[bool, float]] = {}
        while True:
            now, ids = trio.current_time(), [node.member_id for node in self._world.nodes.values()]
            for link in ((one, other) for one in ids for other in ids):
                is_connected = self._world.network.connected_since(*link) is not None
                if link not in since or since[link][0] != is_connected:
                    since[link] = is_connected, now
                if now - since[link][1] > 2 * INTERVAL_SECONDS:
                    self._lasted_at[(*link, is_connected)] = now
            await trio.sleep(_POLL_SECONDS)

    def _observe(self, process: MemberProcess) -> None:
        cluster: Any = process.member.services.cluster
        remove, promote = cluster.remove_member, cluster.promote_as_leader

        def checked_removal(member_id: int, term: int = 0) -> Any:
            self._check(process, "removes", member_id, False, AUTOPILOT.remove_after_seconds)
            return remove(member_id, term)

        def checked_promotion(member_id: int, term: int = 0) -> Any:
            self._check(process, "promotes", member_id, True, AUTOPILOT.promote_after_seconds)
            return promote(member_id, term)

        cluster.remove_member, cluster.promote_as_leader = checked_removal, checked_promotion

    def _check(self, process: MemberProcess, verb: str, member_id: int, is_connected: bool, seconds: float) -> None:
        world, own_id, began_at = self._world, process.node.member_id, trio.current_time() - seconds
        world.trace.note("automatic change", f"{process.node.name} {verb} {member_id:x}")
        voters = world.oracle.members.since(process.member.store.applied_index)[0].voters
        is_voter, voters = member_id in voters, voters - {member_id}
        connected = [one for one in voters if world.network.connected_since(own_id, one) is not None]
        contradicted_at = self._lasted_at.get((own_id, member_id, not is_connected), 0.0)
        elected_at = world.ledger.led_since.get(process.member.replica.node.term, 0.0)
        is_up = world.network.connected_since(own_id, member_id) is not None
        objections = {
            "it is new as the leader": len(voters) > 1 and elected_at > began_at + INTERVAL_SECONDS,
            "their link is not in that state": is_up != is_connected,
            "their link has not been in that state for long": contradicted_at > began_at + 2 * INTERVAL_SECONDS,
            "the others have no quorum": is_voter and not is_connected and 2 * len(connected) <= len(voters),
        }
        if reasons := [reason for reason, applies in objections.items() if applies]:
            raise Violation(f"{process.node.name} {verb} {member_id:x}, although {' and '.join(reasons)}")
