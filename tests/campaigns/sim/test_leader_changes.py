"""Leases and writes across leader changes, and deliberately broken members that the checks must expose."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial

import pytest

from tests.campaigns.sim.__main__ import describe_failure
from tests.campaigns.sim.etcd_behaviour import shorten_leases_on_renewal
from tests.campaigns.sim.node import MemberProcess
from tests.campaigns.sim.plan import Plan
from tests.campaigns.sim.run import run_plan
from tests.campaigns.sim.scenarios import SEEDS, in_every_member, single_fault_plan
from tests.tiers import full_except

#: The simulation replaces methods of the members' classes, which compiled code does not allow.
pytestmark = [pytest.mark.plain, pytest.mark.slow]


def etcd_is_mistaken_for_dualmode(process: MemberProcess) -> None:
    """Replace an etcd leader early, and extend its leases by only one election timeout."""
    process.transport.runs_dualmode = lambda member_id: True


def lease_plan(seed: int, etcd_members: int) -> Plan:
    """Return a plan in which leaders are replaced while they serve. Transfers let an etcd member lead more often."""
    return replace(
        single_fault_plan(seed, "leader refuses connections"),
        faults={"leader refuses connections": 1, "leadership transfer": etcd_members},
        seconds=10.0,
        seconds_between_faults=1.5,
        etcd_members=etcd_members,
        lease_holders=6,
        writers=1,
        watchers=1,
        clock_drift=0.0,
    )


@pytest.mark.full
@pytest.mark.parametrize(
    ("inject_bug", "plan", "violation"),
    [
        (etcd_is_mistaken_for_dualmode, partial(lease_plan, etcd_members=1), "was promised until"),
        (shorten_leases_on_renewal, partial(lease_plan, etcd_members=0), "was promised until"),
    ],
    ids=[
        "etcd is mistaken for dualmode",
        "renewals shorten leases",
    ],
)
def test_a_broken_member_is_detected(
    inject_bug: Callable[[MemberProcess], None], plan: Callable[[int], Plan], violation: str
) -> None:
    """With a bug injected into every member, some seed of the simulation must report `violation`.

    Another invariant may report the bug first in other seeds. Each seed that fails must pass without the bug.
    """
    for seed in SEEDS:
        found = run_plan(plan(seed), prepare=in_every_member(inject_bug)).violation
        if found is not None:
            outcome = run_plan(plan(seed))
            assert outcome.violation is None, describe_failure(outcome)
            if violation in found:
                return
    pytest.fail(f"{len(SEEDS)} runs did not report {violation!r}")


@pytest.mark.parametrize("seed", full_except(range(3), 0))
def test_no_write_times_out_during_a_rolling_restart_with_slow_links(seed: int) -> None:
    """The simulated network keeps its usual delays, but not its rare 50-fold ones. Every member stops at least once."""
    plan = replace(single_fault_plan(seed, "rolling restart"), seconds=10.0, writers=6, lease_holders=0, watchers=1)
    outcome = run_plan(plan, prepare=lambda world: setattr(world.network, "long_delays", 0.0))
    assert outcome.violation is None, describe_failure(outcome)
    assert outcome.counts["stop"] >= 3
    assert not {"Put timeout", "DeleteRange timeout", "Txn timeout"} & outcome.counts.keys()
