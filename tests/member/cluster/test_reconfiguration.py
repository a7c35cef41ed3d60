"""The rules for safe membership changes."""

import pytest

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.member.cluster.reconfiguration import (
    check_addition,
    check_learner_addition,
    check_promotion,
    check_removal,
)
from dualmode.peer.member import Member


def members(kinds: str) -> list[Member]:
    """Return one member per letter: S is a started voter, n a voter that never started, and l a learner."""
    return [
        Member(number, (f"http://{number}:2380",), "x" if kind in "Sl" else "", is_learner=kind == "l")
        for number, kind in enumerate(kinds, 1)
    ]


def error_from(check: object, *arguments: object) -> RpcError | None:
    try:
        check(*arguments)  # type: ignore[operator]
    except RpcError as error:
        return error
    return None


@pytest.mark.parametrize(
    ("kinds", "connected", "expected"),
    [
        ("S", {}, None),
        ("SS", {2: 0.0}, None),
        ("SSS", {2: 0.0, 3: 0.0}, None),
        ("SSl", {2: 0.0}, None),
        ("SSS", {2: 0.0}, errors.UNHEALTHY),
        ("SSS", {2: 0.0, 3: 9.0}, errors.UNHEALTHY),
        ("SSSSS", {2: 0.0, 3: 0.0, 4: 0.0}, None),  # four of six are a majority
        ("SSSSS", {2: 0.0, 3: 0.0}, errors.UNHEALTHY),
        ("Sn", {}, errors.NOT_ENOUGH_STARTED),
        ("SSn", {2: 0.0}, errors.NOT_ENOUGH_STARTED),
        ("SSSn", {2: 0.0, 3: 0.0, 4: 0.0}, None),
    ],
)
def test_adding_a_voter_requires_a_healthy_quorum(
    kinds: str, connected: dict[int, float], expected: RpcError | None
) -> None:
    """`kinds`: S is a started voter, n an unstarted one, l a learner. `connected` maps IDs to connection times.

    Member 1 checks at time 10, and a peer counts as healthy once it has been connected for 5 s.
    """
    assert error_from(check_addition, members(kinds), 1, connected.get, 10.0) == expected


@pytest.mark.parametrize(
    ("kinds", "connected", "expected"),
    [
        ("S", {}, None),
        ("SS", {2: 0.0}, None),  # after a lost member of three was removed
        ("SSS", {2: 0.0, 3: 9.9}, None),
        ("SSS", {2: 0.0}, errors.UNHEALTHY),
        ("SSSl", {2: 0.0, 4: 0.0}, errors.UNHEALTHY),
        ("SSSS", {2: 0.0, 3: 0.0}, None),  # after a lost member of five was removed, while another is down
        ("SSSSS", {2: 0.0, 3: 0.0, 4: 0.0}, None),
        ("SSSSS", {2: 0.0, 3: 0.0}, errors.UNHEALTHY),
    ],
)
def test_adding_a_learner_requires_connected_voters(
    kinds: str, connected: dict[int, float], expected: RpcError | None
) -> None:
    """`kinds`: S is a started voter and l a learner. `connected` maps IDs to connection times.

    Member 1 checks at time 10. The connected voters must still be a quorum after the learner's promotion.
    """
    assert error_from(check_learner_addition, members(kinds), 1, connected.get, 10.0) == expected


@pytest.mark.parametrize(
    ("kinds", "removed", "connected", "expected"),
    [
        ("SSS", 3, {2: 0.0, 3: 0.0}, None),
        ("SSS", 1, {2: 0.0, 3: 0.0}, None),
        ("SSS", 3, {2: 0.0}, None),  # removing a member that is down is safe
        ("SSS", 2, {2: 0.0}, errors.UNHEALTHY),  # the third is down, so only one live member would remain
        ("SSl", 3, {}, None),
        ("S", 1, {}, errors.NOT_ENOUGH_STARTED),
        ("Sn", 1, {}, errors.NOT_ENOUGH_STARTED),
        ("Sn", 2, {}, None),
        ("SSS", 9, {}, None),  # existence is checked when the change is applied
    ],
)
def test_removing_a_member_must_leave_a_healthy_quorum(
    kinds: str, removed: int, connected: dict[int, float], expected: RpcError | None
) -> None:
    """`kinds`: S is a started voter, n an unstarted one, l a learner. `connected` maps IDs to connection times.

    Member 1 checks at time 10. IDs count from 1.
    """
    assert error_from(check_removal, members(kinds), removed, 1, connected.get, 10.0) == expected


@pytest.mark.parametrize(
    ("kinds", "promoted", "expected"),
    [("SSl", 3, None), ("Sl", 2, None), ("Snl", 3, None), ("Snnl", 4, errors.NOT_ENOUGH_STARTED)],
)
def test_promoting_a_learner_requires_enough_started_voters(
    kinds: str, promoted: int, expected: RpcError | None
) -> None:
    """`kinds`: S is a started voter, n an unstarted one, l a learner."""
    assert error_from(check_promotion, members(kinds), promoted) == expected
