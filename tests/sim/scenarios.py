"""Plans for particular situations, and a hook that injects a bug into every member."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from tests.sim.node import Life
from tests.sim.plan import ACCIDENTS, Plan, make_plan
from tests.sim.world import World


def steady(seed: int, accident: str) -> Plan:
    """Return a plan in which nothing goes wrong except `accident`."""
    network = {"loss": 0.0, "disorder": 0.0, "delay_seconds": 0.0005, "slow_syncs": 0.0}
    return stormy(seed, accidents={accident: 1}, seconds=5.0, pre_vote=True, election_ticks=10, **network)


def stormy(seed: int, **changes: Any) -> Plan:
    """Return a plan with three members and frequent faults."""
    names = ("crash", "crash several", "isolate the leader", "split", "transfer")
    plan = replace(
        make_plan(seed),
        members=3,
        seconds=8.0,
        accidents={name: ACCIDENTS[name] for name in names},
        seconds_between_accidents=0.5,
        delay_seconds=0.002,
        slow_syncs=1.0,
        writers=4,
        watchers=2,
        lease_holders=1,
        lease_checkpoints=False,
        changes_members=False,
        etcd_members=0,
    )
    return replace(plan, **changes)


def in_every_life(spoil: Callable[[Life], None]) -> Callable[[World], None]:
    """Return a hook that applies `spoil` to every member that starts."""

    def prepare(world: World) -> None:
        on_opened = world.ledger.on_opened

        def opened(life: Life) -> None:
            on_opened(life)
            spoil(life)

        world.ledger.on_opened = opened  # type: ignore[method-assign]

    return prepare
