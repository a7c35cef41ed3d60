"""Membership changes are proposed, retried, completed or timed out."""

import pytest

from dualmode.errors import RpcError
from dualmode.member.replica.proposals import ProposedChanges
from dualmode.raft import ConfChange, ConfChangeType, ProposalDropped


class IgnoredReply:
    is_awaited = True

    def reply(self, message: bytes) -> None: ...

    def fail(self, error: RpcError) -> None: ...


def change(number: int) -> ConfChange:
    return ConfChange(ConfChangeType.ADD_NODE, number, id=number)


def test_a_membership_change_is_proposed_once_and_its_reply_is_taken_once() -> None:
    """`add` queues a change with a deadline, `enter(propose, now)` proposes it, and `take(id)` returns its reply."""
    changes, reply, proposed = ProposedChanges(), IgnoredReply(), []
    changes.add(change(1), reply, 5.0)
    assert changes.are_waiting_to_enter
    changes.enter(proposed.append, 0.0)
    assert proposed == [change(1)]
    assert not changes.are_waiting_to_enter
    assert changes.take(1) is reply
    assert changes.take(1) is None


def test_a_membership_change_that_raft_drops_keeps_its_queue_position() -> None:
    """Each `enter(propose, now)` passes the oldest queued change to `propose`."""
    changes, proposed = ProposedChanges(), []

    def only_first(one: ConfChange) -> None:
        if proposed:
            raise ProposalDropped
        proposed.append(one)

    for number in (1, 2, 3):
        changes.add(change(number), IgnoredReply(), 5.0)
    changes.enter(only_first, 0.0)
    with pytest.raises(ProposalDropped):
        changes.enter(only_first, 0.0)
    changes.enter(proposed.append, 0.0)
    changes.enter(proposed.append, 0.0)
    assert proposed == [change(1), change(2), change(3)]


def test_a_membership_change_is_not_retried_after_its_client_has_left() -> None:
    """`enter(propose, now)` proposes the oldest queued change, and `retry(now)` queues overdue ones again."""
    changes, reply, proposed = ProposedChanges(retry_seconds=1), IgnoredReply(), []
    changes.add(change(1), reply, 9.0)
    changes.enter(proposed.append, 0.0)
    reply.is_awaited = False
    assert changes.retry(1.0)
    changes.enter(proposed.append, 1.0)
    assert proposed == [change(1)]
    assert not changes.are_waiting_to_enter


def test_a_membership_change_is_proposed_again_if_its_entry_does_not_arrive() -> None:
    """`enter(propose, now)` proposes the oldest queued change, and `retry(now)` queues overdue ones again.

    `take(id)` completes a change whose log entry has arrived.
    """
    changes, replies, proposed = ProposedChanges(retry_seconds=1), [IgnoredReply() for _ in range(3)], []
    for number, reply in enumerate(replies, 1):
        changes.add(change(number), reply, 9.0)
        changes.enter(proposed.append, 0.0)
    assert not changes.retry(0.9)
    assert changes.take(1) is replies[0]
    assert changes.retry(1.0)
    assert changes.take(2) is replies[1]  # Its entry arrived late.
    changes.enter(proposed.append, 1.0)
    assert proposed[3:] == [change(3)]
    assert not changes.retry(1.5)
    assert changes.take(3) is replies[2]


def test_a_peer_url_update_is_not_retried() -> None:
    """A repeated update could undo a later change."""
    changes = ProposedChanges(retry_seconds=1)
    changes.add(ConfChange(ConfChangeType.UPDATE_NODE, 1, id=1), IgnoredReply(), 9.0)
    changes.enter(lambda one: None, 0.0)
    assert not changes.retry(5.0)


def test_overdue_membership_changes_expire_whether_proposed_or_still_queued() -> None:
    """Changes 1 and 2 have been proposed, and 3 and 4 are queued. `expired(now)` and `all` remove what they return."""
    changes = ProposedChanges()
    for number, deadline in ((1, 1.0), (2, 9.0)):
        changes.add(change(number), IgnoredReply(), deadline)
    for _ in range(2):
        changes.enter(lambda one: None, 0.0)
    for number, deadline in ((3, 1.0), (4, 9.0)):
        changes.add(change(number), IgnoredReply(), deadline)
    assert changes.expired(0.5) == []
    assert [one.change.id for one in changes.expired(1.0)] == [1, 3]
    assert changes.take(1) is None
    assert [one.change.id for one in changes.all()] == [4, 2]
    assert changes.all() == []
