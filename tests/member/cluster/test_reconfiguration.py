"""The rules for safe membership changes."""

import pytest

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.member.cluster.reconfiguration import check_addition, check_promotion, check_removal
from dualmode.peer.member import Member


def members(started: str) -> list[Member]:
    """Return one member per letter: S is a started voter, n a voter that never started, and l a learner."""
    return [
        Member(number, (f"http://{number}:2380",), "x" if kind in "Sl" else "", is_learner=kind == "l")
        for number, kind in enumerate(started, 1)
    ]


def error_from(check: object, *arguments: object) -> RpcError | None:
    try:
        check(*arguments)  # type: ignore[operator]
    except RpcError as error:
        return error
    return None


@pytest.mark.parametrize(
    ("started", "connected", "expected"),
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
def test_adding_a_voter(started: str, connected: dict[int, float], expected: RpcError | None) -> None:
    assert error_from(check_addition, members(started), 1, connected.get, 10.0) == expected


@pytest.mark.parametrize(
    ("started", "removed", "connected", "expected"),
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
def test_removing_a_member(started: str, removed: int, connected: dict[int, float], expected: RpcError | None) -> None:
    assert error_from(check_removal, members(started), removed, 1, connected.get, 10.0) == expected


@pytest.mark.parametrize(
    ("started", "promoted", "expected"),
    [("SSl", 3, None), ("Sl", 2, None), ("Snl", 3, None), ("Snnl", 4, errors.NOT_ENOUGH_STARTED)],
)
def test_promoting_a_learner(started: str, promoted: int, expected: RpcError | None) -> None:
    assert error_from(check_promotion, members(started), promoted) == expected
