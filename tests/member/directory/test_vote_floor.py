"""The vote requests that a restarted member receives."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from dualmode.member.directory.vote_floor import VoteFloor, unused_term
from dualmode.raft import Message, MessageType
from dualmode.raft.log_end import LogEnd


@pytest.mark.parametrize(
    ("own_index", "candidate_index", "term", "is_admitted"),
    [
        (20, 24, 9, True),
        (20, 22, 9, False),
        (24, 24, 2, False),
        # Raft refuses this vote itself. Without pre-vote, the request is how the longest log learns the current term.
        (24, 22, 9, True),
    ],
)
def test_only_a_vote_that_could_undercut_the_floor_is_dropped(own_index, candidate_index, term, is_admitted) -> None:
    node = SimpleNamespace(term=2, last_index=own_index, core=SimpleNamespace(log=SimpleNamespace(last_term=lambda: 2)))
    request = Message(MessageType.VOTE, to=1, sender=2, term=term, log_term=2, index=candidate_index)
    assert VoteFloor(2, LogEnd(2, 24)).admits(request, node) is is_admitted


@pytest.mark.parametrize("ahead_seconds", [-1e9, -100, -5, 0, 0.2, 5, 30, 59, 100, 18_000])
def test_a_later_start_from_the_same_data_gets_a_later_term(ahead_seconds):
    """The data has its term from a start at which the clock was `ahead_seconds` beyond today's."""
    now, elections = 1_800_000_000, 5
    term = unused_term(3, now + ahead_seconds) + 1
    assert term + elections < unused_term(term, now) < unused_term(term, now + 10) - elections


def test_a_clock_that_was_set_back_to_the_same_second_gives_another_term():
    assert unused_term(3, 1_800_000_000.5) > unused_term(3, 1_800_000_000.4) + 5


def test_slightly_different_clocks_leave_the_term_below_that_of_the_next_start():
    now = 1_800_000_000
    assert unused_term(unused_term(3, now + 1), now) < unused_term(3, now + 5)
