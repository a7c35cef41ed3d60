"""Which read index a leader returns, and when."""

from __future__ import annotations

import pytest

from dualmode.raft import ConfChange, ConfChangeType, Entry, HardState, Message, MessageType, ReadOnlyOption, ReadState
from tests.raft.leader_setup import acknowledge, heartbeat_response, leader
from tests.raft.recording import Harness

M = MessageType


def _contexts(messages: list[Message]) -> list[bytes]:
    return [message.context for message in messages if message.type == M.HEARTBEAT and message.to == 2]


def test_a_quorum_confirms_reads_in_order() -> None:
    """Each read sends a heartbeat whose context is a counter.

    Echoing a context also confirms the earlier reads. The leader's own read ends as a ReadState at commit index 11, and
    node 3's as a response message.
    """
    harness = leader((1, 2, 3, 4, 5))
    harness.node.read_index(b"first")
    (first,) = _contexts(harness.messages())
    harness.node.step(Message(M.READ_INDEX, to=1, sender=3, entries=[Entry(data=b"second")]))
    (second,) = _contexts(harness.messages())
    assert (first, second) == ((1).to_bytes(8, "little"), (2).to_bytes(8, "little"))
    heartbeat_response(harness, 2, second)
    heartbeat_response(harness, 2, first)
    assert harness.settle() == [], "node 2 and the leader are not a quorum of five"
    heartbeat_response(harness, 4, first)
    (ready,) = harness.settle()
    assert (ready.read_states, ready.messages) == ([ReadState(11, b"first")], [])
    heartbeat_response(harness, 4, second)
    (response,) = harness.messages()
    assert (response.type, response.to, response.index) == (M.READ_INDEX_RESPONSE, 3, 11)
    assert [item.data for item in response.entries] == [b"second"]
    harness.node.tick()
    assert _contexts(harness.messages()) == [b""], "no read is pending, so the heartbeat has no context"


def test_heartbeat_responses_with_an_unknown_context_confirm_no_reads() -> None:
    harness = leader()
    harness.node.read_index(b"r")
    harness.settle()
    for context in (b"", b"short", (7).to_bytes(8, "little"), b"much too long"):
        heartbeat_response(harness, 2, context)
    assert harness.settle() == []


def test_a_new_leader_postpones_reads_until_it_commits_an_entry_of_its_term() -> None:
    harness = Harness((1, 2, 3), hard_state=HardState(1, 1, 10))
    harness.node.campaign()
    harness.settle()
    harness.node.step(Message(M.VOTE_RESPONSE, to=1, sender=2, term=2))
    harness.settle()
    harness.node.read_index(b"r")
    harness.node.step(Message(M.READ_INDEX, to=1, sender=2))
    assert harness.settle() == []
    acknowledge(harness, 2, 11)
    (context,) = _contexts(harness.messages())
    heartbeat_response(harness, 3, context)
    (ready,) = harness.settle()
    assert ready.read_states == [ReadState(11, b"r")]


def test_lease_based_reads_are_served_immediately() -> None:
    """The leader returns its commit index, 11, without a round of heartbeats.

    A later heartbeat response adds nothing.
    """
    harness = leader(check_quorum=True, read_only=ReadOnlyOption.LEASE_BASED)
    harness.node.read_index(b"r")
    (ready,) = harness.settle()
    assert ready.read_states == [ReadState(11, b"r")]
    heartbeat_response(harness, 2, (1).to_bytes(8, "little"))
    assert harness.settle() == []


def test_a_follower_turns_a_read_index_response_into_a_read_state() -> None:
    harness = Harness((1, 2))
    harness.node.step(Message(M.HEARTBEAT, to=1, sender=2, term=1))
    harness.settle()
    response = Message(M.READ_INDEX_RESPONSE, to=1, sender=2, term=1, index=10, entries=[Entry(data=b"r")])
    harness.node.step(response)
    (ready,) = harness.settle()
    assert ready.read_states == [ReadState(10, b"r")]
    response.entries = []
    harness.node.step(response)
    assert harness.logger.lines[-1] == "ERROR 1 invalid format of MsgReadIndexResp from 2, entries count: 0"


@pytest.mark.parametrize(
    ("voters", "sender", "expected"),
    [
        ((1, 2, 3), 2, M.READ_INDEX_RESPONSE),
        ((1, 2, 3), 1, M.HEARTBEAT),
        ((1, 2, 3), 9, M.HEARTBEAT),
        ((1, 2, 3, 4), 2, M.HEARTBEAT),
    ],
    ids=["voter", "the leader itself", "not a voter", "four voters"],
)
def test_heartbeats_are_skipped_only_if_leader_and_requester_are_a_quorum(
    voters: tuple[int, ...], sender: int, expected: MessageType
) -> None:
    """With `requester_confirms_read`, a voter's read request counts as its confirmation of leader 1.

    The leader then responds directly if the two are a majority, and otherwise sends heartbeats.
    """
    harness = leader(voters, requester_confirms_read=True)
    harness.node.step(Message(M.READ_INDEX, to=1, sender=sender, entries=[Entry(data=b"r")]))
    assert {message.type for message in harness.messages()} == {expected}


def test_a_requester_in_a_later_term_discards_the_response_of_a_deposed_leader() -> None:
    """The leader responds without heartbeats, counting the requester towards its quorum.

    That is safe only because a requester that has moved to a later term ignores the response.
    """
    deposed = leader(requester_confirms_read=True)
    deposed.node.step(Message(M.READ_INDEX, to=1, sender=2, entries=[Entry(data=b"r")]))
    (response,) = deposed.messages()
    for term, is_accepted in ((response.term, True), (response.term + 1, False)):
        requester = Harness((1, 2, 3), number=2, hard_state=HardState(term, 0, 10))
        requester.node.step(response)
        assert any(ready.read_states for ready in requester.settle()) is is_accepted


def test_a_removed_leader_does_not_count_as_the_single_voter() -> None:
    """The remaining voter can elect itself and commit writes without the removed leader noticing."""
    harness = leader((1, 2))
    harness.node.apply_conf_change(ConfChange(ConfChangeType.REMOVE_NODE, 1))
    harness.node.read_index(b"r")
    assert not any(ready.read_states for ready in harness.settle())


@pytest.mark.parametrize(
    ("voters", "confirming", "is_served"),
    [((1, 2), (), True), ((1, 2, 3), (), False), ((1, 2, 3, 4), (3,), True), ((1, 2, 3, 4), (2,), False)],
)
def test_a_removal_serves_the_reads_that_a_quorum_of_the_remaining_voters_has_confirmed(voters, confirming, is_served):
    """Voter 2 is removed. A leader that remains alone receives no further heartbeat response."""
    harness = leader(voters)
    harness.node.read_index(b"r")
    (context,) = _contexts(harness.messages())
    for voter in confirming:
        heartbeat_response(harness, voter, context)
    assert not any(ready.read_states for ready in harness.settle())
    harness.node.apply_conf_change(ConfChange(ConfChangeType.REMOVE_NODE, 2))
    served = [state for ready in harness.settle() for state in ready.read_states]
    assert served == ([ReadState(11, b"r")] if is_served else [])
