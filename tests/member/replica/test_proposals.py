"""Proposals that wait to be proposed, and the table of those that wait for their entry."""

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.api import membershippb
from dualmode.errors import RpcError
from dualmode.member.replica.proposals import IncomingProposals, Proposal, WaitingProposals


class IgnoredReply:
    is_awaited = True

    def reply(self, message: bytes) -> None: ...

    def fail(self, error: RpcError) -> None: ...


def proposal(deadline: float = 10.0, request_id: int = 0) -> Proposal:
    return Proposal(b"data", None, IgnoredReply(), deadline, request_id=request_id)


def test_a_waiting_proposal_is_taken_once_by_its_log_index_and_term() -> None:
    """`enter(first_index, term, proposals)` tracks appended proposals, and `take(index, term)` removes one."""
    waiting, one, two = WaitingProposals(), proposal(), proposal()
    waiting.enter(7, 3, [one, two])
    assert waiting.take(8, 3) is two
    assert waiting.take(8, 3) is None
    assert len(waiting) == 1


def test_an_entry_of_another_term_displaces_a_proposal() -> None:
    """The proposal was appended at index 7 in term 3, but the entry committed at index 7 has term 4."""
    waiting, one = WaitingProposals(), proposal()
    waiting.enter(7, 3, [one])
    assert waiting.take(7, 4) is None
    assert waiting.displaced(7) is one
    assert waiting.displaced(7) is None


def test_keep_reserves_the_proposal_with_the_entrys_request_id_not_an_overwritten_one_at_its_index() -> None:
    """`keep(index, proposal)` exempts a proposal from its timeout while its entry is applied in steps.

    Index 7 was appended locally in term 3, but the committed entry is request 2, forwarded in term 4.
    """
    waiting, replaced, forwarded = WaitingProposals(), proposal(request_id=1), proposal(request_id=2)
    waiting.enter(7, 3, [replaced])
    waiting.enter_forwarded(4, [forwarded])
    waiting.keep(7, waiting.take_forwarded(2, b"data"))
    assert waiting.take(7, 4) is forwarded
    assert waiting.all() == [replaced]


def test_only_overdue_proposals_expire_oldest_first() -> None:
    """`proposal` takes a deadline. `expired(now)` and `all` both remove the proposals that they return."""
    waiting, early, late = WaitingProposals(), proposal(1.0), proposal(2.0)
    waiting.enter(1, 1, [early, late])
    assert list(waiting.expired(1.5)) == [early]
    assert waiting.all() == [late]
    assert len(waiting) == 0


def test_an_overwritten_proposal_waits_while_another_member_may_commit_it() -> None:
    """This member led, had entries overwritten by another leader, and now leads again with a shorter log.

    `enter` takes (first index, term). `take_lost` (safe to retry) and `take_abandoned` take the applied term.
    """
    waiting, overwritten, fresh = WaitingProposals(), [proposal(request_id=one) for one in (1, 2, 3)], proposal()
    waiting.enter(7, 2, overwritten)
    waiting.enter(8, 4, [fresh])
    assert waiting.take(8, 4) is fresh
    assert waiting.take_abandoned(2) == []
    assert waiting.take_forwarded(2, b"data") is overwritten[1]
    assert waiting.take_lost(4) == []
    assert waiting.take_abandoned(4) == [overwritten[0], overwritten[2]]


def test_a_forwarded_proposal_is_lost_once_a_later_term_is_applied() -> None:
    """`enter_forwarded` takes the leader's term, and `take_lost` the term of the last applied entry."""
    waiting, old, new = WaitingProposals(), proposal(request_id=1), proposal(request_id=2)
    waiting.enter_forwarded(2, [old])
    waiting.enter_forwarded(3, [new])
    assert waiting.take_lost(2) == []
    assert waiting.take_lost(3) == [old]
    assert waiting.all() == [new]


def test_a_forwarded_proposal_that_a_snapshot_may_include_is_abandoned_instead_of_retried() -> None:
    """Both were forwarded in term 2, and `keep(index, term, request_id)` marks one as being applied.

    After term 3 is applied, `take_lost` returns the proposals to retry and `take_abandoned` those to fail.
    """
    waiting, forwarded, prepared = WaitingProposals(), proposal(request_id=1), proposal(request_id=2)
    waiting.enter_forwarded(2, [forwarded, prepared])
    waiting.keep(9, waiting.take_forwarded(2, b"data"))
    waiting.note_snapshot()
    assert waiting.take_lost(3) == []
    assert waiting.take_abandoned(3) == [forwarded, prepared]


def test_only_announcements_are_repeated_after_a_snapshot() -> None:
    requests = [None, pb.PutRequest(), pb.AlarmRequest(), membershippb.ClusterMemberAttrSetRequest()]
    waiting, proposals = WaitingProposals(), [proposal(request_id=number) for number in range(1, 5)]
    for one, request in zip(proposals, requests, strict=True):
        one.request = request
    waiting.enter_forwarded(2, proposals)
    assert waiting.note_snapshot() == proposals[3:]
    assert len(waiting) == 3


def test_a_delivery_failure_from_an_earlier_term_does_not_affect_a_proposal_forwarded_again() -> None:
    """The proposal is forwarded in term 2 and again in term 3. `take_undelivered` takes a term and request IDs."""
    waiting, one = WaitingProposals(), proposal(request_id=1)
    waiting.enter_forwarded(2, [one])
    waiting.enter_forwarded(3, waiting.take_lost(3))
    assert waiting.take_undelivered(2, [1, 9]) == []
    assert waiting.take_undelivered(3, [1, 9]) == [one]


def test_a_repeated_proposal_expires_on_time_although_it_is_queued_after_a_newer_one() -> None:
    """`old`, with deadline 1.0, is lost in term 2 and forwarded again in term 3, after `young` with deadline 5.0."""
    waiting, old, young = WaitingProposals(), proposal(1.0, request_id=1), proposal(5.0, request_id=2)
    waiting.enter_forwarded(2, [old])
    waiting.enter_forwarded(3, [young])
    waiting.enter_forwarded(3, waiting.take_lost(3))
    assert waiting.expired(0.5) == []
    assert waiting.expired(1.5) == [old]


def test_a_forwarded_proposal_is_found_by_its_id() -> None:
    """The deadlines are 10 (the default) and 20. `take_forwarded` and `expired(now)` remove what they return."""
    waiting, one, two = WaitingProposals(), proposal(), proposal(20.0)
    one.request_id, two.request_id = 5, 6
    assert waiting.take_forwarded(5, b"data") is None
    waiting.enter_forwarded(1, [one, two])
    assert waiting.take_forwarded(6, b"other data") is None
    assert waiting.take_forwarded(6, b"data") is two
    assert waiting.take_forwarded(6, b"data") is None
    assert list(waiting.expired(15.0)) == [one]
    assert len(waiting) == 0


def incoming(*proposals: Proposal, **limits: int) -> IncomingProposals:
    queue = IncomingProposals(**limits)
    for one in proposals:
        queue.proposals.append(one)
    return queue


def test_a_batch_is_limited_by_the_number_of_proposals() -> None:
    proposals = [proposal() for _ in range(5)]
    waiting = incoming(*proposals, per_batch=2)
    assert waiting.take_batch() == proposals[:2]
    assert waiting.take_batch() == proposals[2:4]
    assert waiting.take_batch() == proposals[4:]
    assert waiting.take_batch() == []


def test_a_batch_is_bounded_by_size_but_takes_at_least_one_proposal() -> None:
    proposals = [proposal() for _ in range(3)]
    waiting = incoming(*proposals, bytes_per_batch=3 * len(b"data") - 1)
    assert waiting.take_batch() == proposals[:2]
    assert waiting.take_batch() == proposals[2:]
    waiting = incoming(*proposals, bytes_per_batch=1)
    assert waiting.take_batch() == proposals[:1]


def test_a_batch_that_is_put_back_comes_first() -> None:
    """`all` returns the queued proposals in order and empties the queue."""
    one, two, three = proposal(), proposal(), proposal()
    waiting = incoming(one, two)
    batch = waiting.take_batch()
    waiting.proposals.append(three)
    waiting.put_back(batch)
    assert len(waiting) == 3
    assert waiting.all() == [one, two, three]
    assert not waiting


def test_incoming_proposals_expire() -> None:
    """`proposal` takes a deadline, and `expired(now)` removes and returns the proposals that have reached it."""
    early, late = proposal(1.0), proposal(2.0)
    waiting = incoming(early, late)
    assert waiting.expired(0.5) == []
    assert waiting.expired(1.0) == [early]
    assert waiting.all() == [late]


def test_a_term_bound_proposal_is_not_proposed_in_another_term() -> None:
    """A leader's own decision, such as a lease expiry, is valid only in its term.

    `take_outdated` takes the current term, and `has_bound` is set while such a proposal is queued.
    """
    incoming, anytime, bound = IncomingProposals(), proposal(), proposal()
    bound.term = 3
    incoming.proposals += [anytime, bound]
    incoming.has_bound = True
    assert incoming.take_outdated(3) == []
    assert incoming.has_bound
    assert incoming.take_outdated(4) == [bound]
    assert not incoming.has_bound
    assert incoming.take_batch() == [anytime]


@pytest.mark.parametrize(
    ("window_bytes", "terms", "counts"),
    [
        (100, "00000", [3, 2]),
        (8, "00000", [2, 3]),
        (19, "00000", [3, 1, 1]),
        (1, "00000", [1, 3, 1]),
        (100, "05050", [1, 2, 2]),
        (100, "55005", [3, 1, 1]),
    ],
)
def test_a_batch_ends_at_its_size_at_the_disks_window_and_before_a_leaders_decision(window_bytes, terms, counts):
    """A proposal has 4 bytes, and a batch 12. Once the window is used up, only what adds no data is offered."""
    incoming = IncomingProposals(bytes_per_batch=12)
    incoming.proposals = [Proposal(b"data", None, IgnoredReply(), 10.0, term=int(term)) for term in terms]
    incoming.window_bytes = window_bytes
    assert [len(incoming.take_batch()) for _ in counts] == counts
    assert (len(incoming), incoming.window_bytes) == (0, window_bytes - 20)


def test_only_the_proposals_that_add_data_are_held_back_and_both_kinds_keep_their_order() -> None:
    requests = [pb.PutRequest(), pb.DeleteRangeRequest(), None, pb.LeaseGrantRequest(), pb.LeaseRevokeRequest()]
    incoming = IncomingProposals()
    incoming.proposals = [Proposal(b"", one, IgnoredReply(), 10.0, request_id=n) for n, one in enumerate(requests)]
    assert [one.request_id for one in incoming.take_growing()] == [0, 3]
    assert [one.request_id for one in incoming.take_batch()] == [1, 2, 4]
