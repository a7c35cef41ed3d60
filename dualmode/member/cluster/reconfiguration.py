"""Decides: whether a change of members may be asked for now (etcd's --strict-reconfig-check).

A voter that is added counts at once and may take long to start, one that is removed may have been holding the quorum
up: so a change is refused that would leave the cluster without a majority of started, connected voters. One member that
is down is no reason to refuse what the others can carry.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from dualmode import errors
from dualmode.peer.member import Member

#: The share of the leader's log that a learner must have, as in etcd.
LEARNER_READY_PERCENT: Final = 90
#: How long a peer must have been connected to count as healthy for a membership change (etcd's `HealthInterval`).
HEALTHY_AFTER_SECONDS: Final = 5.0

#: Since when (the loop's clock) a member is connected; None when it is not.
ConnectedSince = Callable[[int], float | None]


def check_addition(members: Sequence[Member], own_id: int, connected_since: ConnectedSince, now: float) -> None:
    """Of a voter. Raises NOT_ENOUGH_STARTED, UNHEALTHY."""
    voters = [one for one in members if not one.is_learner]
    started = sum(bool(one.name) for one in voters)
    # A member alone could never grow otherwise: the second one cannot have started.
    if len(voters) == started == 1:
        return
    if started < _majority(len(voters) + 1):
        raise errors.NOT_ENOUGH_STARTED
    if _connected(voters, own_id, connected_since, now) < _majority(len(voters) + 1):
        raise errors.UNHEALTHY


def check_removal(
    members: Sequence[Member], member_id: int, own_id: int, connected_since: ConnectedSince, now: float
) -> None:
    """Raises NOT_ENOUGH_STARTED, UNHEALTHY."""
    voters = [one for one in members if not one.is_learner]
    if all(one.id != member_id for one in voters):
        return
    others = [one for one in voters if one.id != member_id]
    if not others or sum(bool(one.name) for one in others) < _majority(len(others)):
        raise errors.NOT_ENOUGH_STARTED
    if member_id != own_id and connected_since(member_id) is None:
        return  # one that is down holds nothing up
    if _connected(voters, own_id, connected_since, now) - 1 < _majority(len(others)):
        raise errors.UNHEALTHY


def check_promotion(members: Sequence[Member], member_id: int) -> None:
    """Of a learner, which counts as started. Raises NOT_ENOUGH_STARTED."""
    voters = [one for one in members if not one.is_learner and one.id != member_id]
    if sum(bool(one.name) for one in voters) + 1 < _majority(len(voters) + 1):
        raise errors.NOT_ENOUGH_STARTED


def is_caught_up(match_index: int, leader_index: int) -> bool:
    """Return whether a learner has enough of the leader's log to be promoted without delaying commits."""
    return match_index * 100 >= leader_index * LEARNER_READY_PERCENT


def spare_voters(voters: int, connected: int) -> int:
    """How many of the connected voters may fail before nothing can be written any more; below 0: nothing can now."""
    return connected - _majority(voters)


def _majority(count: int) -> int:
    return count // 2 + 1


def not_connected(members: Sequence[Member], own_id: int, connected_since: ConnectedSince, now: float) -> list[Member]:
    """The voters that are not there, or not for long enough to be called healthy."""
    voters = [one for one in members if not one.is_learner and one.id != own_id]
    return [one for one in voters if (since := connected_since(one.id)) is None or now - since < HEALTHY_AFTER_SECONDS]


def _connected(voters: Sequence[Member], own_id: int, connected_since: ConnectedSince, now: float) -> int:
    return len(voters) - len(not_connected(voters, own_id, connected_since, now))
