"""Proposals that wait to be proposed, and the table of those that wait for their entry."""

from dualmode.errors import RpcError
from dualmode.member.replica.proposals import IncomingProposals, Proposal, WaitingProposals


class Nobody:
    is_awaited = True

    def reply(self, message: bytes) -> None: ...

    def fail(self, error: RpcError) -> None: ...


def proposal(deadline: float = 10.0) -> Proposal:
    return Proposal(b"data", 4, None, Nobody(), deadline)


def test_a_proposal_is_found_once_at_its_index_and_term() -> None:
    waiting, one, two = WaitingProposals(), proposal(), proposal()
    waiting.enter(7, 3, [one, two])
    assert waiting.take(8, 3) is two
    assert waiting.take(8, 3) is None
    assert len(waiting) == 1


def test_an_entry_of_another_term_displaces_a_proposal() -> None:
    waiting, one = WaitingProposals(), proposal()
    waiting.enter(7, 3, [one])
    assert waiting.take(7, 4) is None
    assert waiting.displaced(7) is one
    assert waiting.displaced(7) is None


def test_only_overdue_proposals_expire_oldest_first() -> None:
    waiting, early, late = WaitingProposals(), proposal(1.0), proposal(2.0)
    waiting.enter(1, 1, [early, late])
    assert list(waiting.expired(1.5)) == [early]
    assert waiting.all() == [late]
    assert len(waiting) == 0


def test_a_batch_displaces_older_proposals_at_the_same_indexes() -> None:
    """This member led, had entries overwritten by another leader, and now leads again with a shorter log."""
    waiting, lost = WaitingProposals(), [proposal() for _ in range(3)]
    kept, fresh = proposal(), [proposal(), proposal()]
    assert waiting.enter(6, 2, [kept]) == []
    assert waiting.enter(7, 2, lost) == []
    assert waiting.enter(8, 4, fresh) == lost[1:]
    assert waiting.take(8, 4) is fresh[0]
    assert waiting.take(9, 4) is fresh[1]
    assert waiting.displaced(7) is lost[0]
    assert waiting.all() == [kept]


def test_a_forwarded_proposal_is_found_by_its_id() -> None:
    waiting, one, two = WaitingProposals(), proposal(), proposal(20.0)
    one.request_id, two.request_id = 5, 6
    assert waiting.take_forwarded(5) is None
    waiting.enter_forwarded(1, [one, two])
    assert waiting.take_forwarded(6) is two
    assert waiting.take_forwarded(6) is None
    assert list(waiting.expired(15.0)) == [one]
    assert len(waiting) == 0


def incoming(*proposals: Proposal, **bounds: int) -> IncomingProposals:
    made = IncomingProposals(**bounds)
    for one in proposals:
        made.proposals.append(one)
    return made


def test_a_batch_is_bounded_by_number() -> None:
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
    one, two, three = proposal(), proposal(), proposal()
    waiting = incoming(one, two)
    batch = waiting.take_batch()
    waiting.proposals.append(three)
    waiting.put_back(batch)
    assert len(waiting) == 3
    assert waiting.all() == [one, two, three]
    assert not waiting


def test_incoming_proposals_expire() -> None:
    early, late = proposal(1.0), proposal(2.0)
    waiting = incoming(early, late)
    assert waiting.expired(0.5) == []
    assert waiting.expired(1.0) == [early]
    assert waiting.all() == [late]


def test_a_term_bound_proposal_is_not_proposed_in_another_term() -> None:
    incoming, anytime, bound = IncomingProposals(), proposal(), proposal()
    bound.term = 3
    incoming.proposals += [anytime, bound]
    incoming.has_bound = True
    assert incoming.take_outdated(3) == []
    assert incoming.has_bound
    assert incoming.take_outdated(4) == [bound]
    assert not incoming.has_bound
    assert incoming.take_batch() == [anytime]
