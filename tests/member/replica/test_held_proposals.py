"""Proposals of other members that wait for a leader."""

from dataclasses import replace

from dualmode.member.replica.peer_messages import HeldProposals
from dualmode.raft import Entry, Message, MessageType


def proposal(data: bytes) -> Message:
    return Message(MessageType.PROPOSAL, sender=3, to=1, entries=[Entry(data=data)])


def test_proposals_waiting_for_a_leader_are_limited_and_retried_in_order_after_a_tick() -> None:
    held = HeldProposals(ticks=5, limit=2)
    assert [held.hold(proposal(data)) for data in (b"a", b"b", b"c")] == [True, True, False]
    assert not held.may_be_tried
    held.tick()
    assert held.may_be_tried
    assert [one.entries[0].data for one in held.take_all()] == [b"a", b"b"]
    assert len(held) == 0


def test_proposals_waiting_for_a_leader_expire_individually() -> None:
    """Each proposal is dropped two ticks after its own arrival."""
    held = HeldProposals(ticks=2)
    held.hold(proposal(b"a"))
    held.tick()
    held.hold(proposal(b"b"))
    held.tick()
    assert [one.entries[0].data for one in held.take_all()] == [b"b"]


def test_a_proposal_that_is_queued_again_keeps_its_original_expiry() -> None:
    held = HeldProposals(ticks=3)
    held.hold(Message(MessageType.PROPOSAL, entries=[Entry(data=b"late")]))
    for _ in range(3):
        [message] = held.take_all()
        held.hold(replace(message, sender=1))
        held.tick()
    assert len(held) == 0
