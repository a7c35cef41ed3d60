"""When --force-new-cluster is refused, and which members give up their logs for a forced cluster."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from dualmode.member.unattended.decision import Join, Wait, decide, find_defect
from dualmode.member.unattended.evidence import Evidence
from dualmode.member.unattended.forcing import better_survivor
from dualmode.member.unattended.progress_record import Progress, write_progress
from dualmode.member.unattended.reports import Forcing, LogEnd, Report, State, Survey
from tests.member.unattended.reports import members, restarting_report, running_report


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


@pytest.mark.parametrize("state", [State.REMOVED, State.DAMAGED])
def test_a_member_with_entries_that_the_forced_cluster_lacks_joins_only_when_told_to(state: State) -> None:
    leader = running_report(1, is_leader=True, term=3, forcing=Forcing(frozenset({1, 3}), LogEnd(2, 50)))
    survey, ahead = Survey((leader,)), running_report(0, state=state, log_end=LogEnd(2, 51))
    assert decide(running_report(0, state=state), survey) == Join(leader)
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


def cluster_of(*numbers: int, removed: tuple[int, ...] = (), **fields):
    """Return the report of the first of these members, which lists them all and has removed the others."""
    listed = tuple(members(9)[number] for number in numbers)
    return running_report(numbers[0], members=listed, removed=frozenset(number + 1 for number in removed), **fields)


#: m0 was forced while it knew m1 and m2.
RECORD = Forcing(frozenset({2, 3}), LogEnd(2, 40))
ALONE = cluster_of(0, removed=(1, 2), forcing=RECORD, is_leader=True)
GROWN = cluster_of(0, 5, removed=(1, 2), forcing=RECORD, is_leader=True)


@pytest.mark.parametrize(
    ("forced", "other", "is_left_behind"),
    [
        pytest.param(ALONE, cluster_of(3, 0, 2, removed=(1,)), True, id="replaced one member of the old cluster"),
        pytest.param(ALONE, cluster_of(3, 0, 4, removed=(1, 2), applied_index=99), True, id="replaced both"),
        pytest.param(ALONE, cluster_of(3, 4, 2, removed=(0, 1)), True, id="replaced the forced member"),
        pytest.param(ALONE, cluster_of(3, 0, 4, removed=(1, 2), applied_index=99, size=0), False, id="is manual"),
        pytest.param(GROWN, cluster_of(3, 0, 4, removed=(1, 2), applied_index=99), True, id="lacks a new member"),
        pytest.param(GROWN, cluster_of(3, 0, 5, removed=(1, 2), applied_index=99), False, id="joined, lost the record"),
        pytest.param(GROWN, cluster_of(3, 0, 5, removed=(1, 2), forcing=RECORD), False, id="joined meanwhile"),
        pytest.param(GROWN, running_report(3, members=members(3), applied_index=5), False, id="is catching up"),
        pytest.param(replace(ALONE, forcing=None), cluster_of(3, 0, 2, removed=(1,)), False, id="was never forced"),
    ],
)
def test_a_member_that_the_forced_one_never_knew_is_left_behind_unless_it_joined_later(
    forced, other, is_left_behind: bool
) -> None:
    assert Survey((other,)).peers_of(forced) == ([] if is_left_behind else [other])
    defect = find_defect(other, Survey((forced,)))
    assert (defect and defect.state) == (State.REMOVED if is_left_behind else None)
    decision = decide(replace(other, state=State.REMOVED), Survey((forced,)))
    assert isinstance(decision, Wait if is_left_behind else Join)


#: The same, with the ID of the forced member.
OF_M0 = replace(RECORD, member_id=1)
#: The data of m0 from which the forced copy was taken, and which has grown since.
ORIGINAL = restarting_report(0, name="original")


@pytest.mark.parametrize("forced", [ALONE, cluster_of(5, 0, 6, removed=(1, 2), is_leader=True)], ids=["m0", "m5"])
@pytest.mark.parametrize(("log_end", "expected"), [(LogEnd(2, 40), Join), (LogEnd(2, 41), Wait)])
def test_the_original_of_a_forced_copy_is_left_behind(forced, log_end: LogEnd, expected: type) -> None:
    forced, original = replace(forced, forcing=OF_M0), replace(ORIGINAL, log_end=log_end)
    assert Survey((original,)).peers_of(forced) == []
    assert find_defect(original, Survey((forced,))).state is State.REMOVED
    assert isinstance(decide(replace(original, state=State.REMOVED), Survey((forced,))), expected)


def test_a_forced_copy_on_another_machine_does_not_yield_to_its_original() -> None:
    assert find_defect(replace(ALONE, name="m1", forcing=OF_M0), Survey((restarting_report(0),))) is None


def test_the_forced_member_stays_in_its_cluster_without_its_record() -> None:
    peer = cluster_of(6, 0, removed=(1, 2, 5), forcing=OF_M0)
    assert find_defect(replace(GROWN, forcing=None), Survey((peer,))) is None


def test_a_learner_that_is_catching_up_does_not_take_the_forced_member_for_its_original() -> None:
    learner = running_report(7, members=(), applied_index=0, forcing=OF_M0)
    assert find_defect(replace(GROWN, forcing=None), Survey((learner,))) is None


def test_a_record_that_an_earlier_build_has_shortened_is_still_the_same() -> None:
    shortened = Forcing.from_json(OF_M0.to_json()[:4])
    assert replace(GROWN, forcing=OF_M0).shares_history(replace(GROWN, forcing=shortened))


def test_the_original_is_compared_with_the_forcing_of_its_copy_and_not_with_a_later_one() -> None:
    second = Forcing(frozenset({1, 2, 3}), LogEnd(3, 60), OF_M0, member_id=6)
    leader = cluster_of(5, removed=(0, 1, 2), forcing=second, is_leader=True)
    assert "join-anyway" in decide(replace(ORIGINAL, state=State.REMOVED), Survey((leader,))).reason


def test_a_forced_cluster_accepts_an_unlisted_sender_only_once_a_peer_lists_it(tmp_path: Path) -> None:
    assert Evidence(tmp_path, GROWN).admits_unlisted(4)
    write_progress(tmp_path, GROWN.data_identity, Progress(forcing=RECORD))
    evidence = Evidence(tmp_path, GROWN)
    old, new = cluster_of(3, 0, 2, removed=(1,)), cluster_of(5, 0, 6, removed=(1, 2), forcing=RECORD)
    evidence.learn(GROWN, Survey((old, new)))
    assert [evidence.admits_unlisted(member_id) for member_id in (4, 7)] == [False, True]


@pytest.mark.parametrize(
    ("peer", "is_admitted"),
    [
        pytest.param(cluster_of(5, 0, 6), True, id="its own cluster lists the sender"),
        pytest.param(cluster_of(5, 0), False, id="no peer lists the sender"),
        pytest.param(cluster_of(5, 0, 6, removed=(1, 2), forcing=OF_M0), False, id="its copy was forced"),
        pytest.param(Report("", (), State.UNKNOWN), True, id="etcd members list nobody"),
    ],
)
def test_a_member_without_witnesses_checks_unlisted_senders(tmp_path: Path, peer: Report, is_admitted: bool) -> None:
    evidence = Evidence(tmp_path, ORIGINAL)
    evidence.lacks_witnesses = True
    evidence.learn(ORIGINAL, Survey((peer,)))
    assert evidence.admits_unlisted(7) is is_admitted


@pytest.mark.parametrize(
    ("own", "peer", "adopts"),
    [
        pytest.param(running_report(5, members=()), GROWN, True, id="it has joined"),
        pytest.param(cluster_of(3, 0, 2, removed=(1,)), GROWN, False, id="it is not listed"),
        pytest.param(running_report(1), running_report(0, forcing=RECORD), False, id="its removal is being replayed"),
    ],
)
def test_only_a_member_of_the_forced_cluster_adopts_its_record(tmp_path: Path, own, peer, adopts: bool) -> None:
    evidence = Evidence(tmp_path, own)
    evidence.learn(own, Survey((peer,)))
    assert evidence.added_to(own).forcing == (RECORD if adopts else None)


@pytest.mark.parametrize(("own", "is_kept"), [(ALONE, True), (running_report(0), False)])
def test_a_record_is_dropped_if_the_other_members_were_not_removed(tmp_path: Path, own, is_kept: bool) -> None:
    write_progress(tmp_path, own.data_identity, Progress(forcing=RECORD))
    evidence = Evidence(tmp_path, own)
    evidence.forget_unfinished_forcing(own)
    assert evidence.added_to(own).forcing == (RECORD if is_kept else None)


async def test_the_record_survives_a_failed_save(tmp_path: Path) -> None:
    write_progress(tmp_path, GROWN.data_identity, Progress(forcing=RECORD))
    (tmp_path / "progress.tmp").mkdir()
    evidence = Evidence(tmp_path, GROWN)
    evidence.learn(replace(GROWN, reached={6: 50}), Survey())
    assert await evidence.save()
    assert Evidence(tmp_path, GROWN).added_to(GROWN).forcing == RECORD


@pytest.mark.parametrize("fields", [[[2, 3], [2, 40]], [[2, 3], [2, 40], None], RECORD.to_json()])
def test_every_saved_form_of_the_record_is_read(fields) -> None:
    assert Forcing.from_json(fields) == RECORD


def test_a_member_that_was_removed_after_the_forcing_joins_again_even_without_the_record() -> None:
    leader = cluster_of(0, 5, removed=(1, 2, 6), forcing=RECORD, is_leader=True)
    assert decide(cluster_of(6, 0, 5, removed=(1, 2), state=State.REMOVED), Survey((leader,))) == Join(leader)


@pytest.mark.parametrize("state", [State.STARTING, State.REMOVED])
@pytest.mark.parametrize(
    "other",
    [
        cluster_of(1, 5, removed=(0, 2), forcing=Forcing(frozenset({1, 3}), LogEnd(9, 9)), is_leader=True),
        cluster_of(5, 0, 6, removed=(1, 2), forcing=replace(RECORD, id="other"), is_leader=True),
    ],
    ids=["on another member", "on the same copy"],
)
def test_members_that_were_forced_separately_are_two_clusters(state: State, other) -> None:
    decision = decide(replace(ALONE, state=state, is_leader=False), Survey((other,)))
    assert "belongs to another one (restored or forced separately" in decision.reason


def test_forcing_again_still_protects_the_entries_that_the_first_forcing_lacked() -> None:
    """The first forcing left m0 behind and the second m2, at a later term than any in m0's log."""
    first = Forcing(frozenset({1}), LogEnd(2, 50))
    second = Forcing(frozenset({1, 3}), LogEnd(3, 60), first)
    survey = Survey((running_report(1, term=4, removed=second.removed, is_leader=True, forcing=second),))
    for number, held, accepted in ((0, None, LogEnd(2, 50)), (2, first, LogEnd(3, 60))):
        own = running_report(number, state=State.REMOVED, log_end=accepted, forcing=held)
        assert isinstance(decide(own, survey), Join)
        assert isinstance(decide(replace(own, log_end=LogEnd(accepted.term, accepted.last_index + 1)), survey), Wait)
