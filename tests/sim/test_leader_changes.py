"""Leases and forwarded writes across leader changes, and deliberately broken members that the checks must expose."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from dualmode import errors
from tests.sim.__main__ import told
from tests.sim.etcd_behaviour import forward_without_a_term, shorten_leases_on_renewal
from tests.sim.node import Life
from tests.sim.plan import Plan
from tests.sim.run import run_plan
from tests.sim.scenarios import in_every_life, steady

#: The simulation replaces methods of the members' classes, which compiled code does not allow.
pytestmark = [pytest.mark.plain, pytest.mark.slow]

_SEEDS = 30


def etcd_is_taken_for_dualmode(life: Life) -> None:
    """Replace an etcd leader early, and extend its leases by only one election timeout."""
    life.transport.runs_dualmode = lambda member_id: True


def forwarded_writes_fail_early(life: Life) -> None:
    """Fail a forwarded write at a leader change, although the former leader may still pass it on."""
    pending: Any = life.member.replica.pending
    forward_without_a_term(life)
    pending.settle_earlier_terms = lambda term: pending.fail(
        pending.waiting.take_abandoned(term), errors.TIMEOUT_LEADER_FAIL
    )


def lease_plan(seed: int, etcd_members: int) -> Plan:
    """Return a plan in which leaders are replaced while they serve. Transfers let an etcd member lead more often."""
    return replace(
        steady(seed, "leader refuses all"),
        accidents={"leader refuses all": 1, "transfer": etcd_members},
        seconds=10.0,
        seconds_between_accidents=1.5,
        etcd_members=etcd_members,
        lease_holders=6,
        writers=1,
        watchers=1,
        clock_drift=0.0,
    )


def write_plan(seed: int) -> Plan:
    return replace(steady(seed, "stalled links"), lease_holders=0, watchers=1, writers=6, election_ticks=5)


@pytest.mark.parametrize(
    ("spoil", "plan", "fault"),
    [
        (etcd_is_taken_for_dualmode, partial(lease_plan, etcd_members=1), "was promised until"),
        (shorten_leases_on_renewal, partial(lease_plan, etcd_members=0), "was promised until"),
        (forwarded_writes_fail_early, write_plan, "was applied after it had failed"),
    ],
    ids=["etcd is taken for dualmode", "renewals shorten leases", "forwarded writes fail early"],
)
def test_a_broken_member_is_detected(spoil: Callable[[Life], None], plan: Callable[[int], Plan], fault: str) -> None:
    for seed in range(_SEEDS):
        found = run_plan(plan(seed), prepare=in_every_life(spoil)).fault
        if found is not None:
            assert fault in found
            outcome = run_plan(plan(seed))
            assert outcome.fault is None, told(outcome)
            return
    pytest.fail(f"{_SEEDS} runs have not shown it")


@pytest.mark.parametrize("seed", range(3))
def test_no_write_times_out_during_a_rolling_restart_with_slow_links(seed: int) -> None:
    plan = replace(steady(seed, "rolling restart"), seconds=10.0, writers=6, lease_holders=0, watchers=1)
    outcome = run_plan(plan, prepare=lambda world: setattr(world.network, "long_delays", 0.0))
    assert outcome.fault is None, told(outcome)
    assert outcome.counts["stop"] >= 3
    assert "client timeout" not in outcome.counts
