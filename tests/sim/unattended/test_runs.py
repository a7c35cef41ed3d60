"""A sample of seeds holds the invariants, and deliberately broken decisions violate them."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from dualmode.member.unattended.decision import Decision, Start, decide
from dualmode.member.unattended.reports import Report, State, Survey
from dualmode.member.unattended.vote_floor import NO_FLOOR
from tests.sim.unattended.run import run
from tests.sim.unattended.world import Decide, ViolationError

pytestmark = pytest.mark.slow


def test_a_sample_of_seeds_holds_the_invariants() -> None:
    """Each run injects faults into a simulated self-repairing cluster, and raises if an invariant is violated.

    The counts show that the sample covers each kind of event, and that most runs do not lose their quorum.
    """
    counts = sum((run(seed).counts for seed in range(30)), Counter[str]())
    assert counts["healthy"] > counts["quorum lost"] > 0
    for event in (
        "roll_back",
        "lose_volume",
        "lose_everything",
        "grow",
        "shrink",
        "abandon damaged",
        "abandon removed",
    ):
        assert counts[event], event


def test_a_seed_is_reproducible() -> None:
    assert run(1).trace == run(1).trace


def founds_with_a_majority(own: Report, survey: Survey) -> Decision:
    """Found a cluster as soon as most of the expected members are empty."""
    others = tuple(replace(one, size=len(survey.reports) + 1) for one in survey.reports)
    if all(one.state is State.EMPTY for one in (own, *others)) and len(others) >= own.size // 2:
        return decide(replace(own, size=len(others) + 1), Survey(others))
    return decide(own, survey)


def starts_without_all_witnesses(own: Report, survey: Survey) -> Decision:
    return decide(own, survey, is_overdue=True)


def votes_without_a_floor(own: Report, survey: Survey) -> Decision:
    decision = decide(own, survey)
    return Start(NO_FLOOR) if isinstance(decision, Start) else decision


@pytest.mark.parametrize(
    ("broken", "violation"),
    [
        (founds_with_a_majority, "two clusters"),
        (starts_without_all_witnesses, "lost write"),
        (votes_without_a_floor, "lost write"),
    ],
)
def test_a_bug_injected_into_the_start_up_decision_violates_an_invariant(broken: Decide, violation: str) -> None:
    """Each `broken` function removes a safeguard from a member's decision to create, join or restart in a cluster.

    Some seed of the simulation must then produce two clusters or lose an acknowledged write.
    """

    def run_until_caught() -> None:
        for seed in range(1000):
            run(seed, broken)

    with pytest.raises(ViolationError, match=violation):
        run_until_caught()
