"""The membership policy, as a table for each kind of change.

A cluster is written with one letter per member, whose IDs count from 1:

    H  a healthy voter                  J  a voter that has just connected    D  a voter that is down
    N  a voter that has never started   U  one that has connected, but has not published its name yet
    L  a connected learner              X  a learner that is down
    A  a learner that a repair has added under its name, and that has never started
"""

import pytest

from dualmode.errors import NOT_ENOUGH_STARTED, UNHEALTHY, RpcError
from dualmode.member.cluster.reconfiguration import Roster
from dualmode.peer.member import Member


def roster_of(kinds: str) -> Roster:
    by_id = dict(enumerate(kinds, 1))
    members = [
        Member(
            number,
            (f"http://m{number}:2380",),
            name="" if kind in "NU" else f"m{number}",
            client_urls=() if kind in "NUA" else (f"http://m{number}:2379",),
            is_learner=kind in "LXA",
        )
        for number, kind in by_id.items()
    ]
    connected = {number for number, kind in by_id.items() if kind in "HJUL"}
    return Roster(members, connected, {number for number, kind in by_id.items() if kind == "J"})


def error_from(check, argument) -> RpcError | None:
    try:
        check(argument)
    except RpcError as error:
        return error
    return None


@pytest.mark.parametrize(
    ("kinds", "as_voter", "as_learner"),
    [
        ("H", None, None),
        ("HH", None, None),
        ("HHH", None, None),
        ("HHX", None, None),
        ("HHJ", UNHEALTHY, None),
        ("HHD", UNHEALTHY, UNHEALTHY),
        ("HHDL", UNHEALTHY, UNHEALTHY),
        ("HHHD", None, None),
        ("HHHHD", None, None),  # Four of six are a majority.
        ("HHHDD", UNHEALTHY, UNHEALTHY),
        ("HN", NOT_ENOUGH_STARTED, UNHEALTHY),
        ("HHU", NOT_ENOUGH_STARTED, None),
        ("HHHU", None, None),
    ],
)
def test_an_operator_adds_a_member_only_if_the_larger_cluster_has_a_quorum(kinds, as_voter, as_learner) -> None:
    check = roster_of(kinds).check_addition
    assert (error_from(check, False), error_from(check, True)) == (as_voter, as_learner)


@pytest.mark.parametrize(
    ("kinds", "by_operator", "as_surplus"),
    [
        ("HHH", None, True),
        ("HHD", None, True),
        ("HDH", UNHEALTHY, False),
        ("HDD", None, False),
        ("HJH", UNHEALTHY, True),
        ("HHJ", UNHEALTHY, True),
        ("HDX", None, False),
        ("HHHDD", None, True),
        ("HH", None, True),
        ("H", NOT_ENOUGH_STARTED, False),
        ("NH", NOT_ENOUGH_STARTED, False),
        ("HN", None, True),
    ],
)
def test_removing_the_last_member_must_leave_a_quorum(kinds, by_operator, as_surplus) -> None:
    roster = roster_of(kinds)
    assert error_from(roster.check_removal, len(kinds)) == by_operator
    assert roster.may_remove_surplus(roster.members[-1]) is as_surplus


def test_the_removal_of_an_unknown_member_is_left_to_fail_when_it_is_applied() -> None:
    assert error_from(roster_of("HDD").check_removal, 9) is None


@pytest.mark.parametrize(
    ("kinds", "is_allowed"),
    [("HHHD", True), ("HJJD", True), ("HHD", False), ("HHLD", False), ("HHHDD", False), ("HHX", True), ("HHA", False)],
)
def test_the_autopilot_removes_the_last_member_only_if_that_costs_no_fault_tolerance(kinds, is_allowed) -> None:
    roster = roster_of(kinds)
    assert roster.may_remove_unreachable(roster.members[-1]) is is_allowed


@pytest.mark.parametrize(
    ("kinds", "expected"), [("HHL", None), ("HL", None), ("HNL", None), ("HDDL", None), ("HNNL", NOT_ENOUGH_STARTED)]
)
def test_promoting_a_learner_requires_enough_started_voters(kinds, expected) -> None:
    assert error_from(roster_of(kinds).check_promotion, len(kinds)) == expected


@pytest.mark.parametrize(
    ("kinds", "replaces_last", "refusal"),
    [
        ("H", False, ""),
        ("HHD", False, ""),
        ("HJD", True, ""),
        ("HHHDD", True, ""),
        ("HHA", True, ""),
        ("HDD", True, "only 1 of 3 voters are connected, and 2 are needed"),
        ("HHDDD", True, "only 2 of 5"),
        ("HD", True, "only 1 of 2"),
        ("D", True, "only 0 of 1"),
        ("HHH", True, "member 3 (m3) is still running at http://m3:2380"),
        ("HHLD", True, "members join one at a time, and m3 is still a learner"),
    ],
)
def test_a_member_without_data_joins_one_at_a_time_beside_a_quorum(kinds, replaces_last, refusal) -> None:
    roster = roster_of(kinds)
    found = roster.refusal_to_join(roster.members[-1] if replaces_last else None)
    assert found.startswith(refusal) if refusal else not found
