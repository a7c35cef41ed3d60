"""What the members' values prove."""

from itertools import accumulate, product

import pytest

from dualmode.member.cluster.corruption import UNKNOWN_MEMBER
from dualmode.member.cluster.positions import Position, Positions
from dualmode.member.mixed.verdicts import revision_offset, verdict_on, verdict_on_revisions


@pytest.mark.parametrize(
    ("values", "failures", "is_confirmed", "outvoted"),
    [
        ({1: 5}, {}, True, []),
        ({1: 5, 2: 5}, {3: "down"}, True, []),
        ({1: 5}, {2: "down"}, False, []),
        ({1: 5, 2: 5, 3: 6}, {}, True, [3]),
        ({1: 5, 2: 6, 3: 6}, {}, False, [1]),
        ({1: 5, 2: 6}, {}, False, [UNKNOWN_MEMBER]),
        ({1: 5, 2: 6}, {3: "down"}, False, [UNKNOWN_MEMBER]),
    ],
)
def test_only_a_majority_of_all_members_confirms_or_blames_one(values, failures, is_confirmed, outvoted):
    verdict = verdict_on(1, "hashes", values, failures)
    assert (verdict.is_confirmed, verdict.outvoted) == (is_confirmed, outvoted)


@pytest.mark.parametrize(
    ("after", "peer", "outvoted"),
    [(5, 5, []), (5, 4, [3]), (5, 6, [3]), (7, 6, []), (5, -1, []), (7, 4, [0]), (7, 8, [0])],
)
def test_a_revision_that_this_member_did_not_pass_meanwhile_proves_a_difference(after, peer, outvoted):
    peers = {2: Position(11, 5, 1), 3: Position(11, peer, 1)}
    found = Positions(Position(10, 5, 1), peers, Position(12, after, 1), {})
    assert verdict_on_revisions(1, found).outvoted == outvoted


@pytest.mark.parametrize("inconclusive", [-1, 5, 6, 7])
def test_a_peer_whose_revision_proves_nothing_still_counts_as_a_member(inconclusive):
    def verdict(*revisions):
        peers = {member_id: Position(11, revision, 1) for member_id, revision in enumerate(revisions, 2)}
        return verdict_on_revisions(1, Positions(Position(10, 5, 1), peers, Position(12, 7, 1), {}))

    assert not verdict(inconclusive, inconclusive).is_confirmed
    assert verdict(9, 9, inconclusive, inconclusive).outvoted == [UNKNOWN_MEMBER]


@pytest.mark.parametrize("offset", [-1, 0, 1])
def test_the_offset_is_exact_whichever_entries_have_written(offset):
    for writes in product((0, 1), repeat=5):
        *earlier, last = revisions = list(accumulate(writes, initial=5))
        for index, revision in enumerate(revisions):
            assert revision_offset(Position(index, revision + offset, 1), enumerate(earlier, 1), last) == offset
