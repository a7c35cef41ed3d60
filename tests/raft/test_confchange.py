"""Random configuration changes keep the invariants, and restoring a snapshot gives the same configuration."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.raft import ConfChangeRefused, ConfChangeSingle, ConfChangeType, ConfState
from dualmode.raft.membership import Changer, check_invariants, restore
from dualmode.raft.progress import Inflights, Progress
from dualmode.raft.tracker import Configuration, Tracker

_CHANGES = st.lists(st.builds(ConfChangeSingle, st.sampled_from(ConfChangeType), st.integers(0, 5)), max_size=4)
_STEPS = st.lists(st.tuples(st.sampled_from(["simple", "enter", "leave"]), _CHANGES, st.booleans()), max_size=12)


def _apply_steps(steps: list[tuple[str, list[ConfChangeSingle], bool]]) -> Tracker:
    tracker = Tracker(10)
    tracker.install(*Changer(tracker, 0).simple([ConfChangeSingle(ConfChangeType.ADD_NODE, 1)]))
    for last, (kind, changes, auto_leave) in enumerate(steps):
        before = tracker.configuration.clone()
        changer = Changer(tracker, last)
        try:
            if kind == "simple":
                outcome = changer.simple(changes)
            elif kind == "enter":
                outcome = changer.enter_joint(auto_leave, changes)
            else:
                outcome = changer.leave_joint()
        except ConfChangeRefused:
            assert tracker.configuration == before
            continue
        _check_step(kind, before, outcome[0])
        tracker.install(*outcome)
    return tracker


def _check_step(kind: str, before: Configuration, after: Configuration) -> None:
    """Check that a step is safe: the old and new quorums always share a voter."""
    if kind == "simple":
        assert len(before.incoming ^ after.incoming) <= 1
        assert not after.joint
    elif kind == "enter":
        assert after.outgoing == before.incoming
    else:
        assert after.incoming == before.incoming
        assert not after.joint


@pytest.mark.slow
@given(_STEPS)
def test_every_reachable_configuration_satisfies_the_invariants(
    steps: list[tuple[str, list[ConfChangeSingle], bool]],
) -> None:
    """`_apply_steps` applies random simple and joint changes to a one-voter group, skipping those that are refused."""
    tracker = _apply_steps(steps)
    configuration = tracker.configuration
    check_invariants(configuration, tracker.progress)
    assert configuration.incoming
    assert set(tracker.progress) == configuration.incoming | configuration.outgoing | configuration.learners
    assert tracker.ids == tuple(sorted(tracker.progress))


@pytest.mark.slow
@given(_STEPS)
def test_a_snapshot_restores_the_configuration(steps: list[tuple[str, list[ConfChangeSingle], bool]]) -> None:
    """A configuration reached by random changes is rebuilt from its ConfState.

    Replication starts at the given index 7.
    """
    original = _apply_steps(steps)
    restored = Tracker(10)
    restore(restored, 7, original.configuration.conf_state())
    assert restored.configuration == original.configuration
    assert {peer: record.is_learner for peer, record in restored.progress.items()} == {
        peer: record.is_learner for peer, record in original.progress.items()
    }
    assert all(record.next == 7 for record in restored.progress.values())


def test_an_empty_conf_state_restores_an_empty_configuration() -> None:
    tracker = Tracker(10)
    restore(tracker, 7, ConfState())
    assert tracker.configuration == Configuration()
    assert tracker.ids == ()


def _progress(*learners: int, known: tuple[int, ...] = (1, 2, 3)) -> dict[int, Progress]:
    return {node: Progress(1, Inflights(1), learner=node in learners) for node in known}


@pytest.mark.parametrize(
    ("configuration", "progress", "message"),
    [
        (Configuration({1}), {}, "no progress for 1"),
        (Configuration({1}, {2}, learners_next={3}), _progress(), "3 is in LearnersNext, but not Voters[1]"),
        (
            Configuration({1}, {2}, learners_next={2}),
            _progress(2),
            "2 is in LearnersNext, but is already marked as learner",
        ),
        (Configuration({1}, {2}, {2}), _progress(2), "2 is in Learners and Voters[1]"),
        (Configuration({1}, set(), {1}), _progress(1), "1 is in Learners and Voters[0]"),
        (Configuration({1}, set(), {2}), _progress(), "2 is in Learners, but is not marked as learner"),
        (Configuration({1}, auto_leave=True), _progress(), "AutoLeave must be false when not joint"),
    ],
)
def test_invariant_violations_are_rejected(
    configuration: Configuration, progress: dict[int, Progress], message: str
) -> None:
    """`Configuration` takes the incoming voters (Voters[0]), the outgoing voters (Voters[1]) and the learners.

    `_progress(n)` has records for nodes 1 to 3, with node n marked as a learner.
    """
    with pytest.raises(ConfChangeRefused) as refused:
        check_invariants(configuration, progress)
    assert str(refused.value) == message


def test_an_empty_configuration_cannot_become_joint() -> None:
    with pytest.raises(ConfChangeRefused, match="can't make a zero-voter config joint"):
        Changer(Tracker(1), 1).enter_joint(False, [])


def test_a_promoted_learner_keeps_its_progress() -> None:
    """Node 2 joins as a learner, acknowledges index 5 and is promoted. `Changer` takes the log's last index."""
    tracker = Tracker(10)
    tracker.install(*Changer(tracker, 0).simple([ConfChangeSingle(ConfChangeType.ADD_NODE, 1)]))
    tracker.install(*Changer(tracker, 5).simple([ConfChangeSingle(ConfChangeType.ADD_LEARNER_NODE, 2)]))
    tracker.progress[2].acknowledged(5)
    tracker.install(*Changer(tracker, 9).simple([ConfChangeSingle(ConfChangeType.ADD_NODE, 2)]))
    assert (tracker.progress[2].match, tracker.progress[2].is_learner) == (5, False)
