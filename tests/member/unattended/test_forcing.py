"""When --force-new-cluster is refused, and which members give up their logs for a forced cluster."""

from __future__ import annotations

from pathlib import Path

import pytest

from dualmode.member.unattended.decision import Join, Wait, decide
from dualmode.member.unattended.evidence import Evidence
from dualmode.member.unattended.forcing import better_survivor
from dualmode.member.unattended.reports import Forcing, LogEnd, State, Survey
from tests.member.unattended.reports import restarting_report, running_report


@pytest.mark.parametrize(
    ("other", "is_better"),
    [
        (restarting_report(2), False),
        (restarting_report(2, log_end=LogEnd(2, 51)), True),
        (running_report(2, log_end=LogEnd(3, 40)), True),
        (running_report(2, log_end=LogEnd(1, 90)), False),
        (running_report(2, log_end=LogEnd(2, 51), state=State.DAMAGED, has_lost_log_end=True), True),
        (running_report(2, log_end=LogEnd(2, 51), state=State.DAMAGED), False),
        (restarting_report(2, log_end=LogEnd(2, 51), cluster_id=8), False),
        (restarting_report(0, is_forcing=True), True),
        (restarting_report(2, is_forcing=True), False),
        (restarting_report(2, log_end=LogEnd(2, 40), removed=frozenset({2})), True),  # It has just been forced.
    ],
)
def test_forcing_yields_to_a_longer_log_and_to_an_earlier_name(other, is_better: bool) -> None:
    """The flag is given to m1, whose log ends at entry 50 of term 2."""
    assert (better_survivor(restarting_report(1), Survey((other,))) is other) is is_better


def test_a_member_with_entries_that_the_forced_cluster_lacks_joins_only_when_told_to() -> None:
    leader = running_report(1, is_leader=True, term=3, forcing=Forcing(frozenset({1, 3}), LogEnd(2, 50)))
    survey, ahead = Survey((leader,)), running_report(0, state=State.REMOVED, log_end=LogEnd(2, 51))
    assert decide(running_report(0, state=State.REMOVED), survey) == Join(leader)
    assert "join-anyway" in decide(ahead, survey).reason
    assert decide(ahead, survey, discards_newer=True) == Join(leader)


async def test_the_other_members_protect_those_entries_while_the_forced_one_is_absent(tmp_path: Path) -> None:
    """The cluster was forced on m1 and m2 has joined it. Then m2 restarts and leads, and m0 returns."""
    forced = running_report(1, term=3, removed=frozenset({1}), forcing=Forcing(frozenset({1}), LogEnd(2, 50)))
    joined = running_report(2, term=3, removed=frozenset({1}), is_leader=True)
    evidence = Evidence(tmp_path, joined)
    evidence.learn(joined, Survey((forced,)))
    await evidence.save()
    ahead = running_report(0, state=State.REMOVED, log_end=LogEnd(2, 51))
    for known in (evidence, Evidence(tmp_path, joined)):
        decision = decide(ahead, Survey((known.added_to(joined),)))
        assert isinstance(decision, Wait)
        assert "join-anyway" in decision.reason


async def test_a_member_keeps_its_own_later_record_of_forcing(tmp_path: Path) -> None:
    own, earlier, later = (
        running_report(2),
        Forcing(frozenset({8}), LogEnd(1, 9)),
        Forcing(frozenset({9}), LogEnd(2, 50)),
    )
    evidence, survey = Evidence(tmp_path, own), Survey((running_report(1, forcing=earlier),))
    evidence.learn(own, survey)
    await evidence.set_forcing(later)
    evidence.learn(own, survey)
    await evidence.save()
    assert Evidence(tmp_path, own).added_to(own).forcing == Forcing(later.removed, later.log_end, earlier)


def test_a_learner_replaces_the_record_of_a_member_that_a_later_forcing_left_behind(tmp_path: Path) -> None:
    """The learner has not applied the removals yet, so it takes m2 for a peer."""
    first = Forcing(frozenset({1}), LogEnd(2, 50))
    second = Forcing(frozenset({1, 3}), LogEnd(3, 60), first)
    learner, left_behind = running_report(3), running_report(2, forcing=first)
    evidence = Evidence(tmp_path, learner)
    for reports in ((left_behind,), (left_behind, running_report(1, forcing=second)), (left_behind,)):
        evidence.learn(learner, Survey(reports))
    assert evidence.added_to(learner).forcing == second


async def test_forcing_again_still_protects_the_entries_that_the_first_forcing_lacked(tmp_path: Path) -> None:
    """The first forcing left m0 behind and the second m2, at a later term than any in m0's log."""
    forced = running_report(1, term=4, removed=frozenset({1, 3}), is_leader=True)
    await Evidence(tmp_path, forced).set_forcing(Forcing(frozenset({1}), LogEnd(2, 50)))
    await Evidence(tmp_path, forced).set_forcing(Forcing(frozenset({1, 3}), LogEnd(3, 60)))
    survey = Survey((Evidence(tmp_path, forced).added_to(forced),))
    for number, accepted in ((0, LogEnd(2, 50)), (2, LogEnd(3, 60))):
        ahead = LogEnd(accepted.term, accepted.last_index + 1)
        assert isinstance(decide(running_report(number, state=State.REMOVED, log_end=accepted), survey), Join)
        assert isinstance(decide(running_report(number, state=State.REMOVED, log_end=ahead), survey), Wait)
