"""Quorum arithmetic for majority and joint configurations.

A joint configuration has two halves, and every decision needs a majority of both. An empty half agrees to everything,
so an ordinary configuration is treated as a joint one with an empty second half.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import IntEnum

from dualmode.raft.types import NO_LIMIT


class VoteResult(IntEnum):
    """The state of an election. `printed` is the name in transcripts."""

    PENDING = 1
    LOST = 2
    WON = 3

    @property
    def printed(self) -> str:
        return ("", "VotePending", "VoteLost", "VoteWon")[self]


def quorum_of(voters: int) -> int:
    """Return how many of `voters` make a majority."""
    return voters // 2 + 1


def majority_committed(voters: Collection[int], acknowledged: Mapping[int, int]) -> int:
    """Return the highest index that a majority of `voters` has acknowledged, or `NO_LIMIT` if there are no voters."""
    count = len(voters)
    if count == 0:
        return NO_LIMIT
    ascending = sorted([acknowledged.get(voter, 0) for voter in voters])
    return ascending[count - quorum_of(count)]


def joint_committed(incoming: Collection[int], outgoing: Collection[int], acknowledged: Mapping[int, int]) -> int:
    """Return the highest index that majorities of both halves have acknowledged."""
    return min(majority_committed(incoming, acknowledged), majority_committed(outgoing, acknowledged))


def majority_vote(voters: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    """Return the state of an election among `voters`. A voter that is missing from `votes` has not responded yet."""
    if not voters:
        return VoteResult.WON
    needed = quorum_of(len(voters))
    responses = [votes.get(voter) for voter in voters]
    if responses.count(True) >= needed:
        return VoteResult.WON
    if responses.count(True) + responses.count(None) >= needed:
        return VoteResult.PENDING
    return VoteResult.LOST


def joint_vote(incoming: Collection[int], outgoing: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    """Return the state of a joint election, which is won if both halves are won and lost if either is lost."""
    results = {majority_vote(incoming, votes), majority_vote(outgoing, votes)}
    if len(results) == 1:
        return results.pop()
    return VoteResult.LOST if VoteResult.LOST in results else VoteResult.PENDING
