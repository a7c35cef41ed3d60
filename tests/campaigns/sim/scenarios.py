"""Plans for particular situations, and a hook that injects a bug into every member."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any

from tests.campaigns.sim.node import MemberProcess
from tests.campaigns.sim.plan import FAULT_WEIGHTS, Plan, make_plan
from tests.campaigns.sim.run import run_plan
from tests.campaigns.sim.world import World

#: The seeds that may be tried for an injected bug. Any change to the product alters every run, so these are many times
#: as many as a bug usually needs.
SEEDS = range(150)


def is_detected(
    plans: Iterable[Plan], violation: str = "", prepare: Callable[[World], None] = lambda world: None
) -> bool:
    """Run plans until one reports a violation that contains the text `violation`, and return whether one did."""
    reports = (run_plan(plan, prepare=prepare).violation for plan in plans)
    return any(report is not None and violation in report for report in reports)


def single_fault_plan(seed: int, fault: str) -> Plan:
    """Return a plan in which nothing goes wrong except `fault`."""
    network = {"loss": 0.0, "reordering": 0.0, "delay_seconds": 0.0005, "slow_syncs": 0.0}
    return frequent_faults_plan(seed, faults={fault: 1}, seconds=5.0, pre_vote=True, election_ticks=10, **network)


def frequent_faults_plan(seed: int, **changes: Any) -> Plan:
    """Return a plan with three members and frequent faults."""
    names = ("crash", "crash several", "isolate the leader", "partition", "leadership transfer")
    plan = replace(
        make_plan(seed, "anything"),
        members=3,
        seconds=8.0,
        faults={name: FAULT_WEIGHTS[name] for name in names},
        seconds_between_faults=0.5,
        delay_seconds=0.002,
        slow_syncs=1.0,
        writers=4,
        watchers=2,
        lease_holders=1,
        lease_checkpoints=False,
        changes_members=False,
        etcd_members=0,
        contenders=0,
        has_large_store=False,
        shortest_timeout_seconds=2.0,
        aimed_faults=(),
        single_fault="",
        fills_log=False,
        reserve_bytes=0,
        burstiness=0.0,
        shrunk_share=0.0,
        apply_budget_keys=1000,
    )
    return replace(plan, **changes)


def in_every_member(inject_bug: Callable[[MemberProcess], None]) -> Callable[[World], None]:
    """Return a hook that applies `inject_bug` to every member that starts."""

    def prepare(world: World) -> None:
        on_opened = world.ledger.on_opened

        def opened(process: MemberProcess) -> None:
            on_opened(process)
            inject_bug(process)

        world.ledger.on_opened = opened  # type: ignore[method-assign]

    return prepare
