"""The membership changes that the autopilot chooses, and those it avoids."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.config.settings import AutopilotSettings
from dualmode.member.cluster.autopilot import Autopilot, Promotion, Removal
from dualmode.member.cluster.reconfiguration import spare_voters
from dualmode.peer.member import Member

RULES = AutopilotSettings(promote_after_seconds=10.0, remove_after_seconds=100.0)


def members(kinds: str) -> list[Member]:
    """Return one member per letter: V is a voter, L a learner, and n a learner that has not started."""
    return [
        Member(number, (f"http://{number}:2380",), "" if kind == "n" else "x", is_learner=kind in "Ln")
        for number, kind in enumerate(kinds, 1)
    ]


def run(
    pilot: Autopilot,
    kinds: str,
    dead: set[int],
    seconds: list[float],
    lagging: set[int] = frozenset(),  # type: ignore[assignment]
) -> list[Promotion | Removal | None]:
    listed = members(kinds)
    connected = {one.id: one.id not in dead for one in listed}
    caught_up = {one.id: one.id not in lagging for one in listed}
    return [pilot.decide(1, listed, connected, caught_up, now) for now in seconds]


def test_a_learner_is_promoted_once_it_has_been_ready_for_long_enough() -> None:
    assert run(Autopilot(RULES), "VVVL", set(), [0.0, 9.0, 10.0]) == [None, None, Promotion(4)]


@pytest.mark.parametrize(
    ("kinds", "dead", "lagging"), [("VVVL", {4}, set()), ("VVVL", set(), {4}), ("VVVn", set(), set())]
)
def test_a_learner_that_is_not_ready_is_not_promoted(kinds: str, dead: set[int], lagging: set[int]) -> None:
    assert run(Autopilot(RULES), kinds, dead, [0.0, 50.0], lagging) == [None, None]


@pytest.mark.slow
@given(
    st.text("VLn", min_size=1, max_size=7),
    st.lists(st.tuples(st.sets(st.integers(2, 7)), st.sets(st.integers(2, 7))), min_size=1, max_size=6),
)
def test_fault_tolerance_is_never_reduced(kinds: str, course: list[tuple[set[int], set[int]]]) -> None:
    pilot, kinds = Autopilot(RULES), "V" + kinds  # the first one leads
    for turn, (dead, lagging) in enumerate(course):
        listed = members(kinds)
        voters = {one.id for one in listed if not one.is_learner}
        for decided in run(pilot, kinds, dead, [turn * 200.0, turn * 200.0 + 150], lagging):
            after = set(voters)
            if isinstance(decided, Promotion):
                after.add(decided.member_id)
            elif decided is not None:
                after.discard(decided.member_id)
            assert spare_voters(len(after), len(after - dead)) >= spare_voters(len(voters), len(voters - dead))
            assert len(after) >= min(3, len(voters))


def test_an_interruption_restarts_the_promotion_delay() -> None:
    pilot = Autopilot(RULES)
    run(pilot, "VVVL", set(), [0.0, 9.0])
    run(pilot, "VVVL", {4}, [9.5])
    assert run(pilot, "VVVL", set(), [10.0, 19.0, 20.0]) == [None, None, Promotion(4)]


def test_a_dead_voter_is_removed_if_all_others_are_healthy() -> None:
    assert run(Autopilot(RULES), "VVVV", {4}, [0.0, 99.0, 100.0]) == [None, None, Removal(4)]


@pytest.mark.parametrize(("kinds", "dead"), [("VVV", {3}), ("VV", {2}), ("VVVVV", {4, 5}), ("VVVV", {2, 3})])
def test_a_dead_voter_is_kept_if_removing_it_is_unsafe(kinds: str, dead: set[int]) -> None:
    assert run(Autopilot(RULES), kinds, dead, [0.0, 1000.0]) == [None, None]


def test_a_dead_learner_is_removed() -> None:
    assert run(Autopilot(RULES), "VVL", {3}, [0.0, 100.0]) == [None, Removal(3)]


def test_a_learner_that_has_not_started_is_not_removed() -> None:
    """A new learner may be slow to start, and could no longer join if it were removed."""
    assert run(Autopilot(RULES), "VVVn", {4}, [0.0, 1000.0]) == [None, None]


def test_a_new_leadership_term_resets_the_timers() -> None:
    pilot = Autopilot(RULES)
    run(pilot, "VVVV", {4}, [0.0])
    pilot.reset()
    assert run(pilot, "VVVV", {4}, [100.0, 199.0, 200.0]) == [None, None, Removal(4)]


def test_the_autopilot_is_disabled_by_default() -> None:
    assert not AutopilotSettings().is_wanted
    assert run(Autopilot(AutopilotSettings()), "VVVVL", {4}, [0.0, 1e9]) == [None, None]


@pytest.mark.slow
@given(st.integers(1, 7), st.sets(st.integers(1, 7)))
def test_the_cluster_tolerates_one_failure_after_a_removal(count: int, dead: set[int]) -> None:
    dead = {one for one in dead if 1 < one <= count}
    [_, decided] = run(Autopilot(RULES), "V" * count, dead, [0.0, 100.0])
    if decided is not None:
        assert isinstance(decided, Removal)
        left = count - 1
        alive = left - len(dead - {decided.member_id})
        assert alive - 1 >= left // 2 + 1
