"""Elections that start when the leader is reported down, without waiting for the election timeout."""

from __future__ import annotations

from itertools import permutations
from typing import Any

import pytest

from dualmode.raft import StateType
from tests.raft.group import ELECTION_TICKS, Group


def exchange(group: Group) -> None:
    """Deliver messages until none is left. No time passes."""
    while True:
        for member in group.members.values():
            while member.node.has_ready():
                member.work()
        if not group.network:
            return
        while group.network:
            group.deliver()


def led_by_one(size: int = 3, **settings: Any) -> Group:
    group = Group(0, size, **{"pre_vote": True, "check_quorum": True, **settings})
    group.lossy = False
    group.members[1].node.campaign()
    exchange(group)
    assert views(group) == {(1, 1)}
    return group


def views(group: Group) -> set[tuple[int, int]]:
    """Return the (leader, term) pairs that the reachable nodes believe in."""
    return {(one.node.leader, one.node.term) for one in group.members.values() if one.number not in group.cut_off}


@pytest.mark.parametrize("is_simultaneous", [True, False])
@pytest.mark.parametrize("order", [*permutations((2, 3)), *permutations((2, 3, 4, 5))])
def test_one_election_replaces_a_dead_leader(order: tuple[int, ...], is_simultaneous: bool) -> None:
    group = led_by_one(len(order) + 1)
    group.cut_off = {1}
    for number in order:
        group.members[number].node.report_down(1)
        if not is_simultaneous:
            exchange(group)
    exchange(group)
    ((leader, term),) = views(group)
    assert leader in order
    assert term == 2


@pytest.mark.parametrize("order", [(2, 3), (3, 2)])
def test_the_longer_log_wins(order: tuple[int, ...]) -> None:
    group = led_by_one()
    group.cut_off = {2}
    group.propose(group.members[1])
    exchange(group)
    group.cut_off = {1}
    for number in order:
        group.members[number].node.report_down(1)
        exchange(group)
    assert views(group) == {(3, 2)}


def test_a_lost_pre_vote_is_repeated_at_the_next_tick() -> None:
    group = led_by_one()
    group.cut_off = {1}
    group.members[2].node.report_down(1)
    exchange(group)
    group.members[3].node.forget_leader()
    group.members[2].node.tick()
    exchange(group)
    assert views(group) == {(2, 2)}


@pytest.mark.parametrize("pre_vote", [True, False])
def test_false_reports_from_one_follower_do_not_depose_the_leader(pre_vote: bool) -> None:
    group = led_by_one(pre_vote=pre_vote)
    for _ in range(3 * ELECTION_TICKS):
        group.members[2].node.report_down(1)
        exchange(group)
        for member in group.members.values():
            member.node.tick()
        exchange(group)
    assert views(group) == {(1, 1)}


def test_a_report_about_another_follower_changes_nothing() -> None:
    node = led_by_one().members[2].node
    node.report_down(3)
    assert (node.state, node.leader, node.has_ready()) == (StateType.FOLLOWER, 1, False)
