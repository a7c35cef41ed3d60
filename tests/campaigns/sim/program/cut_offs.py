"""The times at which the injected faults left the proxy no healthy member. Only those excuse a stream that ends."""

from __future__ import annotations

import math
from typing import Final

from tests.campaigns.sim.program.system.kernel import KERNEL
from tests.campaigns.sim.program.world import Machine, World

#: Shorter than any fault.
_SAMPLE_SECONDS: Final = 0.05
#: The time after such a moment in which the members elect a leader, and a slow client reads up to its stream's end.
_AFTERMATH_SECONDS: Final = 3.0


def healthy_members(world: World) -> list[Machine]:
    """Return the running members that the proxy can connect to, and that are connected to a quorum of such members."""
    network = world.network
    running = [member for member in world.members if member.is_running]

    def has_quorum(member: Machine) -> bool:
        return 2 * sum(network.can_dial(member.host, peer.host) for peer in running) > len(world.members)

    return [member for member in running if has_quorum(member) and network.can_dial(world.proxy.host, member.host)]


class CutOffs:
    """Samples the state of the machines and the network for the rest of the run."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._cut_off_at = -math.inf
        if world.plan.spares_proxy:
            self._sample()

    def _sample(self) -> None:
        KERNEL.after(_SAMPLE_SECONDS, self._sample)
        if not healthy_members(self._world):
            self._cut_off_at = KERNEL.now

    @property
    def is_recent(self) -> bool:
        """Whether the proxy has had no healthy member just now."""
        return KERNEL.now - self._cut_off_at <= _AFTERMATH_SECONDS
