"""A sample of runs of the whole program holds the guarantees, and a seed replays in another process."""

from __future__ import annotations

from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

import pytest

from tests.campaigns.sim.__main__ import describe_failure
from tests.campaigns.sim.program import run_seed
from tests.campaigns.sim.program.plan import MINORITY_FAULTS
from tests.campaigns.sim.program.short_plan import SHORT
from tests.tiers import full_except

pytestmark = pytest.mark.slow

#: These take more than half of the time of all 27.
_LONG_SEEDS = {2, 4, 12, 13, 17, 18, 19, 22, 24}


@pytest.mark.parametrize("seed", full_except(range(27), *set(range(27)) - _LONG_SEEDS))
def test_a_seed_of_each_focus_violates_no_invariant(seed: int) -> None:
    outcome = run_seed(seed)
    assert outcome.violation is None, describe_failure(outcome, "program")


@pytest.mark.full
def test_a_run_with_crashes_and_a_proxy_replays_identically_in_another_process() -> None:
    changes = SHORT | {
        "is_unattended": False,
        "proxy_command": ("proxy",),
        "applications": ("writer", "locks", "readers"),
        "faults": ("kill",),
    }
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        elsewhere = pool.submit(run_seed, 1, **changes)
        outcome = run_seed(1, **changes)
        assert outcome.violation is None
        assert outcome.counts["done"] > 0
        assert outcome.counts["acquired"] > 0
        assert elsewhere.result().digest == outcome.digest


def test_services_return_after_their_machines_were_paused_and_cut_off() -> None:
    changes = {"size": 1, "is_unattended": False, "proxy_command": (), "applications": ("services",)}
    faults = {"faults": ("pause_application", "isolate_application"), "fault_durations_seconds": (4.0,)}
    outcome = run_seed(2, **SHORT | changes | faults | {"calm_seconds": 1.0})
    assert outcome.violation is None
    assert outcome.counts["leading"] > 4


@pytest.mark.parametrize("size", full_except((3, 5), 3))
@pytest.mark.parametrize("fault", full_except(("pause", "power_cut", "cut_from_peers"), "pause"))
def test_no_stream_ends_while_the_proxy_has_a_healthy_member(size: int, fault: str) -> None:
    changes = {"size": size, "is_unattended": False, "proxy_command": ("proxy",), "spares_proxy": True}
    changes |= {"applications": ("keep_alives", "watches"), "pause_seconds": 1.0, "calm_seconds": 2.0}
    changes |= MINORITY_FAULTS | {"faults": (fault,), "fault_durations_seconds": (7.0,)}
    outcome = run_seed(2, **SHORT | changes)
    assert outcome.violation is None
    assert outcome.counts["failover"] > 0


def test_an_unattended_cluster_replaces_a_lost_volume_under_load() -> None:
    changes = {"is_unattended": True, "proxy_command": (), "applications": ("writer",), "fault_seconds": 2.0}
    outcome = run_seed(2, **SHORT | changes | {"procedures": ("replace",)})
    assert outcome.violation is None
    assert outcome.counts["volume deleted"] > 0
