"""Decide whether a membership change is safe to propose (etcd's --strict-reconfig-check).

An added voter counts immediately but may be slow to start, and a removed voter may have been part of the quorum. A
change is refused if it would leave the cluster without a majority of started, connected voters. A member that is down
does not block a change that the others can sustain.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from dualmode import errors
from dualmode.peer.member import Member
from dualmode.raft.quorum import quorum_of

#: The share of the leader's log that a learner must have, as in etcd.
LEARNER_READY_PERCENT: Final = 90
#: How long a peer must have been connected to count as healthy for a membership change (etcd's `HealthInterval`).
HEALTHY_AFTER_SECONDS: Final = 5.0

#: Returns the event loop time since which a member has been connected, or None if it is not connected.
ConnectedSince = Callable[[int], float | None]


def check_addition(members: Sequence[Member], own_id: int, connected_since: ConnectedSince, now: float) -> None:
    """Raise NOT_ENOUGH_STARTED or UNHEALTHY if adding a voter could cost the quorum."""
    voters = [member for member in members if not member.is_learner]
    started = sum(bool(member.name) for member in voters)
    # A single-member cluster could never grow otherwise, because its second member cannot have started yet.
    if len(voters) == started == 1:
        return
    if started < quorum_of(len(voters) + 1):
        raise errors.NOT_ENOUGH_STARTED
    if _connected(voters, own_id, connected_since, now) < quorum_of(len(voters) + 1):
        raise errors.UNHEALTHY


def check_learner_addition(members: Sequence[Member], own_id: int, connected_since: ConnectedSince, now: float) -> None:
    """Raise UNHEALTHY if too few voters are connected for a cluster with one more, as etcd does even for a learner.

    A learner cannot cost the quorum, so a voter counts as soon as it is connected.
    """
    voters = [member.id for member in members if not member.is_learner]
    connected = sum(voter == own_id or connected_since(voter) is not None for voter in voters)
    if len(voters) > 1 and connected < quorum_of(len(voters) + 1):
        raise errors.UNHEALTHY


def check_removal(
    members: Sequence[Member], member_id: int, own_id: int, connected_since: ConnectedSince, now: float
) -> None:
    """Raise NOT_ENOUGH_STARTED or UNHEALTHY if removing the member could cost the quorum."""
    voters = [member for member in members if not member.is_learner]
    if all(member.id != member_id for member in voters):
        return
    others = [member for member in voters if member.id != member_id]
    if not others or sum(bool(member.name) for member in others) < quorum_of(len(others)):
        raise errors.NOT_ENOUGH_STARTED
    if member_id != own_id and connected_since(member_id) is None:
        return  # A member that is down does not contribute to the quorum.
    if _connected(voters, own_id, connected_since, now) - 1 < quorum_of(len(others)):
        raise errors.UNHEALTHY


def check_promotion(members: Sequence[Member], member_id: int) -> None:
    """Raise NOT_ENOUGH_STARTED if promoting the learner, which counts as started, could cost the quorum."""
    voters = [member for member in members if not member.is_learner and member.id != member_id]
    if sum(bool(member.name) for member in voters) + 1 < quorum_of(len(voters) + 1):
        raise errors.NOT_ENOUGH_STARTED


def is_caught_up(match_index: int, leader_index: int) -> bool:
    """Return whether a learner has enough of the leader's log to be promoted without delaying commits."""
    return match_index * 100 >= leader_index * LEARNER_READY_PERCENT


def spare_voters(voters: int, connected: int) -> int:
    """Return how many more connected voters can fail without losing the quorum; negative if it is lost already."""
    return connected - quorum_of(voters)


def not_connected(members: Sequence[Member], own_id: int, connected_since: ConnectedSince, now: float) -> list[Member]:
    """Return the other voters that are disconnected, or have not been connected long enough to count as healthy."""
    voters = [member for member in members if not member.is_learner and member.id != own_id]
    return [
        member
        for member in voters
        if (since := connected_since(member.id)) is None or now - since < HEALTHY_AFTER_SECONDS
    ]


def _connected(voters: Sequence[Member], own_id: int, connected_since: ConnectedSince, now: float) -> int:
    return len(voters) - len(not_connected(voters, own_id, connected_since, now))
