"""Notifications of leader changes, and the errors of requests that time out."""

from dataclasses import dataclass
from typing import cast

import pytest
import trio

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.member.replica.leadership import Leadership
from dualmode.raft import RawNode

#: These tests pass a fake Raft node, which compiled code rejects.
pytestmark = pytest.mark.plain


@dataclass
class FakeNode:
    """The part of a RawNode that the code under test reads."""

    id: int = 1
    leader: int = 0
    term: int = 1


def make_leadership(is_connected: bool = True) -> tuple[FakeNode, Leadership, list[object]]:
    node = FakeNode()
    leadership = Leadership(cast(RawNode, node), lambda since: is_connected)
    notifications: list[object] = []
    leadership.on_change.append(notifications.append)
    leadership.on_leader.append(notifications.append)
    return node, leadership, notifications


def test_each_leader_change_is_reported_once() -> None:
    """`notifications` gets the ID of each new leader, and a bool when this node (1) gains or loses leadership."""
    node, leadership, notifications = make_leadership()
    assert not leadership.update(0.0)
    node.leader, node.term = 1, 2
    assert leadership.update(1.0)
    assert notifications == [1, True]
    assert not leadership.update(1.0)
    node.term = 3  # re-elected
    assert not leadership.update(2.0)
    node.leader = 0
    assert leadership.update(3.0)
    assert notifications == [1, True, False]
    node.leader = 2
    assert leadership.update(4.0)
    assert notifications == [1, True, False, 2]
    assert leadership.leader == 2


def test_a_dropped_proposal_blocks_proposals_until_the_next_tick_or_leader() -> None:
    """`refused` records that Raft dropped a proposal, and `update(now)` reads the node's current leader."""
    node, leadership, _ = make_leadership()
    assert not leadership.takes_proposals
    node.leader = 2
    leadership.update(0.0)
    assert leadership.takes_proposals
    leadership.refused()
    assert not leadership.takes_proposals
    leadership.tick()
    assert leadership.takes_proposals
    leadership.refused()
    node.leader = 3
    leadership.update(1.0)
    assert leadership.takes_proposals


@pytest.mark.parametrize(
    ("leaders", "is_connected", "expected"),
    [
        ([(1.0, 2)], True, errors.TIMEOUT),
        ([(1.0, 2)], False, errors.TIMEOUT_CONNECTION_LOST),
        ([(1.0, 2), (6.0, 0), (7.0, 3)], True, errors.TIMEOUT_LEADER_FAIL),
        ([(1.0, 2), (6.0, 3)], False, errors.TIMEOUT_LEADER_FAIL),
        ([(1.0, 2), (3.0, 0), (4.0, 2)], True, errors.TIMEOUT),  # recovered before the request arrived
        ([(1.0, 2), (6.0, 0)], True, errors.TIMEOUT),  # there is no specific error for a missing leader
        ([], True, errors.TIMEOUT),
        ([], False, errors.TIMEOUT),
    ],
)
def test_a_timeout_error_names_a_leader_failure_or_lost_connection_during_the_request(
    leaders: list[tuple[float, int]], is_connected: bool, expected: RpcError
) -> None:
    """`leaders` lists (time, leader ID or 0 for none). The request begins at time 5."""
    node, leadership, _ = make_leadership(is_connected)
    for now, leader in leaders:
        node.leader = leader
        leadership.update(now)
    assert leadership.timeout(5.0) == expected


async def test_waiting_blocks_until_the_first_leader_is_known() -> None:
    node, leadership, _ = make_leadership()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(leadership.wait_for_leader)
        await trio.testing.wait_all_tasks_blocked()
        assert len(nursery.child_tasks) == 1
        node.leader = 2
        leadership.update(0.0)
    node.leader = 0
    leadership.update(1.0)
    await leadership.wait_for_leader()  # returns because there has been a leader
