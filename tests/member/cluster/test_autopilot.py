"""The membership changes that the autopilot chooses, and those it avoids."""

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from dualmode.config.settings import AutopilotSettings
from dualmode.member.cluster.autopilot import Autopilot, AutopilotTask, Promotion, Removal
from dualmode.member.cluster.reconfiguration import Roster
from dualmode.peer.member import Member
from tests.member.cluster.group import running_group

SETTINGS = AutopilotSettings(promote_after_seconds=10.0, remove_after_seconds=100.0)


def members(kinds: str) -> list[Member]:
    """Return one member per letter: V is a voter, L a learner, and n a learner that has not started."""
    return [
        Member(number, (f"http://{number}:2380",), is_learner=True)
        if kind == "n"
        else Member(number, (f"http://{number}:2380",), "x", (f"http://{number}:2379",), is_learner=kind == "L")
        for number, kind in enumerate(kinds, 1)
    ]


def decisions_at(
    autopilot: Autopilot,
    kinds: str,
    dead: set[int],
    seconds: list[float],
    lagging: set[int] = frozenset(),  # type: ignore[assignment]
) -> list[Promotion | Removal | None]:
    """Return the decision of the leader, member 1, at each time in `seconds`."""
    listed = members(kinds)
    ids = {member.id for member in listed}
    return [autopilot.decide(Roster(listed, ids - dead), ids - lagging, now) for now in seconds]


def spare_voters(voters: int, alive: int) -> int:
    return alive - (voters // 2 + 1)


def test_a_learner_is_promoted_once_it_has_been_ready_for_long_enough() -> None:
    """Three voters (V) and a learner (L) are evaluated at three times; the promotion delay is 10 s."""
    assert decisions_at(Autopilot(SETTINGS), "VVVL", set(), [0.0, 9.0, 10.0]) == [None, None, Promotion(4)]


@pytest.mark.parametrize(
    ("kinds", "dead", "lagging"), [("VVVL", {4}, set()), ("VVVL", set(), {4}), ("VVVn", set(), set())]
)
def test_a_dead_lagging_or_unstarted_learner_is_not_promoted(kinds: str, dead: set[int], lagging: set[int]) -> None:
    """V is a voter, L a learner, and n a learner that has not started."""
    assert decisions_at(Autopilot(SETTINGS), kinds, dead, [0.0, 50.0], lagging) == [None, None]


@pytest.mark.slow
@given(
    st.text("VLn", min_size=1, max_size=7),
    st.lists(st.tuples(st.sets(st.integers(2, 7)), st.sets(st.integers(2, 7))), min_size=1, max_size=6),
)
def test_no_promotion_or_removal_reduces_fault_tolerance(kinds: str, failures: list[tuple[set[int], set[int]]]) -> None:
    """`kinds` has a letter per member: V is a voter, L a learner, and n a learner that has not started.

    `spare_voters(voters, alive)` is the number of further failures that the quorum survives.
    """
    autopilot, kinds = Autopilot(SETTINGS), "V" + kinds  # the first member is the leader
    for step, (dead, lagging) in enumerate(failures):
        listed = members(kinds)
        voters = {member.id for member in listed if not member.is_learner}
        for decision in decisions_at(autopilot, kinds, dead, [step * 200.0, step * 200.0 + 150], lagging):
            after = set(voters)
            if isinstance(decision, Promotion):
                after.add(decision.member_id)
            elif decision is not None:
                after.discard(decision.member_id)
            assert spare_voters(len(after), len(after - dead)) >= spare_voters(len(voters), len(voters - dead))
            assert len(after) >= min(3, len(voters))


def test_a_learner_that_disconnects_restarts_its_10_second_promotion_delay() -> None:
    """`decisions_at` takes the members (V: voter, L: learner), the dead IDs, and the times at which to decide."""
    autopilot = Autopilot(SETTINGS)
    decisions_at(autopilot, "VVVL", set(), [0.0, 9.0])
    decisions_at(autopilot, "VVVL", {4}, [9.5])
    assert decisions_at(autopilot, "VVVL", set(), [10.0, 19.0, 20.0]) == [None, None, Promotion(4)]


def test_a_dead_voter_is_removed_if_all_others_are_healthy() -> None:
    """Member 4 of four voters (V) is dead, and the removal delay is 100 s."""
    assert decisions_at(Autopilot(SETTINGS), "VVVV", {4}, [0.0, 99.0, 100.0]) == [None, None, Removal(4)]


@pytest.mark.parametrize(("kinds", "dead"), [("VVV", {3}), ("VV", {2}), ("VVVVV", {4, 5}), ("VVVV", {2, 3})])
def test_a_dead_voter_is_kept_if_fewer_than_three_would_remain_or_another_is_dead(kinds: str, dead: set[int]) -> None:
    """Each V is a voter. The autopilot decides at 0 s and at 1000 s, long after the 100 s removal delay."""
    assert decisions_at(Autopilot(SETTINGS), kinds, dead, [0.0, 1000.0]) == [None, None]


def test_a_dead_learner_is_removed_after_the_removal_delay() -> None:
    """Member 3, the learner (L) after two voters (V), is dead at 0 s and at 100 s, which is the removal delay."""
    assert decisions_at(Autopilot(SETTINGS), "VVL", {3}, [0.0, 100.0]) == [None, Removal(3)]


def test_a_learner_that_has_not_started_is_not_removed() -> None:
    """A new learner may be slow to start, and could no longer join if it were removed."""
    assert decisions_at(Autopilot(SETTINGS), "VVVn", {4}, [0.0, 1000.0]) == [None, None]


def test_a_reset_for_a_new_term_restarts_the_100_second_removal_delay() -> None:
    """Member 4 of four voters (V) is dead. The last argument of `decisions_at` lists the times of the decisions."""
    autopilot = Autopilot(SETTINGS)
    decisions_at(autopilot, "VVVV", {4}, [0.0])
    autopilot.reset()
    assert decisions_at(autopilot, "VVVV", {4}, [100.0, 199.0, 200.0]) == [None, None, Removal(4)]


def test_the_autopilot_is_disabled_by_default() -> None:
    """Neither the ready learner (L) is promoted nor the dead voter 4 (V) removed, however much time passes."""
    assert not AutopilotSettings().is_wanted
    assert decisions_at(Autopilot(AutopilotSettings()), "VVVVL", {4}, [0.0, 1e9]) == [None, None]


@pytest.mark.slow
@given(st.integers(1, 7), st.sets(st.integers(1, 7)))
def test_the_cluster_tolerates_one_failure_after_a_removal(count: int, dead: set[int]) -> None:
    """Of `count` voters (V), those in `dead` stay down for the whole removal delay of 100 s."""
    dead = {member_id for member_id in dead if 1 < member_id <= count}
    [_, decision] = decisions_at(Autopilot(SETTINGS), "V" * count, dead, [0.0, 100.0])
    if decision is not None:
        assert isinstance(decision, Removal)
        remaining = count - 1
        alive = remaining - len(dead - {decision.member_id})
        assert alive - 1 >= remaining // 2 + 1


@pytest.mark.slow
@pytest.mark.parametrize("is_appended", [False, True], ids=["during a transfer", "in a partition"])
async def test_a_removal_is_not_passed_on_to_the_next_leader(tmp_path, is_appended) -> None:
    """The learner may be unreachable only for the old leader, or may have returned and been promoted since."""
    async with running_group(tmp_path) as group:
        leader, follower = await group.leader(), await group.follower()
        await leader.services.cluster.add_member(members("L")[0])
        await group.assert_converged()
        leader.services.cluster.connected_since = lambda member_id: None if member_id == 1 else -1e9
        task = AutopilotTask(AutopilotSettings(remove_after_seconds=1e-9), leader.replica, leader.services.cluster)
        await task.evaluate()  # It notices that the learner is unreachable.
        async with trio.open_nursery() as nursery:
            if is_appended:
                group.isolate(leader)
                nursery.start_soon(task.evaluate)
                await group.leader(excluding=leader)
                group.heal()
            else:
                leader.replica.transfer_leadership(follower.replica.node.id)
                await task.evaluate()
        await group.assert_converged()
        assert leader.services.cluster.autopilot_decisions == {("removal", "refused"): 1}
        assert 1 in {member.id for member in follower.services.cluster.members}
