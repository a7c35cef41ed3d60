"""What a member decides, given the other members' reports."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from dualmode.member.unattended.decision import (
    Abandon,
    Found,
    Join,
    Start,
    Wait,
    decide,
    has_quorum,
    is_beyond_size,
    is_outvoted,
)
from dualmode.member.unattended.reports import LogEnd, Report, State, Survey
from dualmode.member.unattended.vote_floor import VoteFloor
from dualmode.urls import Url
from tests.member.unattended.reports import empty, members, running, starting

LEADER = running(1, is_leader=True)


def test_the_first_of_the_empty_members_founds_the_cluster() -> None:
    assert decide(empty(2), Survey((empty(10), empty(9)))) == Found(frozenset({"run2", "run9", "run10"}))


@pytest.mark.parametrize("state", [State.EMPTY, State.DAMAGED, State.REMOVED])
def test_a_member_without_usable_data_joins_the_latest_leader(state: State) -> None:
    assert decide(empty(0, state=state), Survey((running(2, is_leader=True, term=1), LEADER))) == Join(LEADER)


@pytest.mark.parametrize(
    ("own", "survey", "reason"),
    [
        (empty(1), Survey((empty(0), empty(2))), "m0 founds the cluster"),
        (empty(0), Survey((empty(1),)), "exactly 3 empty members"),
        (empty(0), Survey((empty(1), empty(2), empty(3))), "exactly 3 empty members"),
        (empty(0), Survey((empty(1), empty(1, run="twin"))), "with different names"),
        (empty(0), Survey((empty(1), empty(2)), ("10.0.0.9",)), "no response from 10.0.0.9"),
        (empty(0), Survey((empty(1), empty(2, size=5))), "m2 has a different --cluster-size"),
        (empty(0), Survey((empty(1), empty(2, backups="digest"))), "--restore-from"),
        (empty(0), Survey((empty(1), starting(2))), "--force-new-cluster"),
        (empty(0), Survey((empty(1), empty(2, state=State.DAMAGED))), "restore a backup"),
        (empty(0), Survey((empty(1), Report("", ("http://m2:2380",), State.UNKNOWN))), "http://m2:2380 is unknown"),
        (empty(3, size=7), Survey(tuple(empty(number, size=7) for number in (4, 5, 6))), "exactly 7"),
        (empty(0), Survey((running(0, run="twin"), LEADER)), "also named m0"),
        (empty(0), Survey((LEADER, running(2, is_leader=True, cluster_id=8))), "different clusters"),
        (running(0, state=State.DAMAGED, cluster_id=8), Survey((LEADER,)), "belongs to cluster 8"),
        (starting(0, cluster_id=8), Survey((LEADER, running(2))), "belongs to cluster 8"),
        (starting(0), Survey((running(1),)), "no response from m2"),
        (starting(0), Survey((empty(1),)), "no response from m2"),
        (starting(0, 5), Survey((running(1, 5), running(2, 5), empty(3))), "no response from m4"),
        (starting(0, size=5), Survey((running(1, 5, applied_index=60), running(2))), "no response from m3, m4"),
        (starting(0, members=members(1)), Survey((), ("m1", "m2")), "no response from m1, m2"),
    ],
)
def test_a_member_waits_rather_than_guesses(own: Report, survey: Survey, reason: str) -> None:
    decision = decide(own, survey)
    assert isinstance(decision, Wait)
    assert reason in decision.reason


@pytest.mark.parametrize(
    ("own", "others"),
    [
        (starting(0), (starting(1), starting(2))),
        (starting(0), (starting(1), empty(2))),
        (starting(0), (starting(1), Report("", ("http://m2:2380",), State.UNKNOWN))),
        (starting(0, 1), ()),
        (starting(0, 5), (running(1, 5), running(2, 5), running(4, 5))),
        (starting(2, 5, size=3), (running(0, 5), running(1, 5))),
        (starting(0, size=7), (running(1), running(2))),
        (starting(0, 1, removed=frozenset({2})), (starting(1, reached={1: 99}, term=7),)),
    ],
)
def test_a_member_with_enough_witnesses_starts(own: Report, others: tuple[Report, ...]) -> None:
    assert decide(own, Survey(others)) == Start(VoteFloor(2, LogEnd(2, 50)))


def test_the_floor_has_the_latest_term_and_log_of_the_witnesses() -> None:
    survey = Survey((running(1, term=5, log_end=LogEnd(2, 90)), running(2, term=3, log_end=LogEnd(3, 60))))
    assert decide(starting(0), survey) == Start(VoteFloor(5, LogEnd(3, 60)))


@pytest.mark.parametrize(("voters", "last_index"), [(2, 60), (3, 50)])
def test_the_log_of_a_learner_counts_only_if_it_may_have_the_only_copy(voters: int, last_index: int) -> None:
    listed = (*members(voters), replace(members(voters + 1)[-1], is_learner=True))
    others = [starting(number, members=listed) for number in range(1, voters)]
    learner = starting(voters, members=listed, log_end=LogEnd(2, 60))
    assert decide(starting(0, members=listed), Survey((*others, learner))) == Start(VoteFloor(2, LogEnd(2, last_index)))


def test_the_floor_ignores_entries_that_only_a_learner_kept_in_a_power_cut() -> None:
    survey = Survey((starting(1), starting(2, term=3, log_end=LogEnd(2, 51), is_only_learner=True)))
    assert decide(starting(0), survey) == Start(VoteFloor(3, LogEnd(2, 50)))


def test_the_operator_can_limit_the_wait_for_witnesses() -> None:
    assert isinstance(decide(starting(0), Survey((running(1),)), is_overdue=True), Start)


@pytest.mark.parametrize(
    ("own", "other", "state"),
    [
        (starting(0), starting(1, reached={1: 51}), State.DAMAGED),
        (starting(0, members=members(1), applied_index=49), starting(1), State.DAMAGED),
        (starting(0), running(1, removed=frozenset({1})), State.REMOVED),
        (starting(0, removed=frozenset({1})), empty(1), State.REMOVED),
        (starting(0, log_end=LogEnd(), cluster_id=8), LEADER, State.REMOVED),
    ],
)
def test_obsolete_data_is_abandoned(own: Report, other: Report, state: State) -> None:
    decision = decide(own, Survey((other,)), is_overdue=True)
    assert isinstance(decision, Abandon)
    assert decision.state is state


@pytest.mark.parametrize(("alarmed", "expected"), [([1], True), ([2], False), ([1, 2], False), ([0], False)])
def test_only_a_minority_is_replaced_after_a_corruption_alarm(alarmed: list[int], expected: bool) -> None:
    assert is_outvoted(running(0), alarmed) is expected


@pytest.mark.parametrize(
    ("name", "host", "expected"),
    [("etcd-3", "etcd-3.etcd.ns", True), ("etcd-2", "etcd-2.etcd.ns", False), ("node-3", "node-3.example", False)],
)
def test_only_the_ordinals_of_pods_are_compared_with_the_size(name: str, host: str, expected: bool) -> None:
    own = empty(0, name=name, peer_urls=(f"https://{host}:2380",))
    assert is_beyond_size(own, [Url("https", "etcd.ns", 2380)]) is expected


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        ((LEADER,), True),
        ((running(1), running(2)), True),
        ((running(1), empty(2)), False),
        ((running(1, 5), running(2, 5)), False),
        ((running(1, members=()),), False),
    ],
)
def test_a_cluster_that_can_elect_a_leader_needs_no_forcing(others: tuple[Report, ...], expected: bool) -> None:
    assert has_quorum(Survey(others)) is expected


def test_a_report_survives_transmission() -> None:
    report = running(0, is_leader=True, removed=frozenset({2**63 + 1}), reached={2: 7}, token="t", backups="b")
    assert Report.from_json(json.loads(json.dumps(report.to_json()))) == report


@pytest.mark.parametrize("fields", [None, [], {}, {**empty(0).to_json(), "state": "new"}])
def test_a_malformed_report_is_refused(fields: object) -> None:
    with pytest.raises(ValueError, match=r"invalid report|not a valid State"):
        Report.from_json(fields)
