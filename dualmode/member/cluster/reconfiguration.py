"""The membership policy: whether a change to the member list is safe now. There is no I/O here.

A change is safe if enough of the voters are present to be a quorum. The rules differ in which members count as present,
and in the voters of which they must be a quorum:

    Change                          Present             Quorum of
    Operator adds a voter           started; healthy    the voters after the change
    Operator adds a learner         connected           the voters after its promotion
    Operator removes a voter        started; healthy    the remaining voters
    A learner is promoted           started             the voters after the change
    A member joins or is replaced   connected           the current voters, including the one that it replaces
    A surplus member is removed     connected           the remaining voters
    An unreachable one is removed   connected           all remaining voters must be present, and at least three

The first four are etcd's --strict-reconfig-check, with its errors. A repair (--cluster-hosts, --replace-lost-member)
adds only a learner, so it need not wait for healthy voters. The operator has asked for a smaller size, so a surplus
member may take fault tolerance with it. The autopilot removes an unreachable one unasked, so that removal must cost
none.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Set
from typing import Final

from dualmode import errors
from dualmode.peer.member import Member
from dualmode.raft.quorum import quorum_of
from dualmode.runtime.frozen import frozen

#: The share of the leader's log that a learner must have, as in etcd.
LEARNER_READY_PERCENT: Final = 90
#: How long a peer must have been connected to count as healthy for a membership change (etcd's `HealthInterval`).
HEALTHY_AFTER_SECONDS: Final = 5.0
#: The fewest voters that tolerate a failure.
_MIN_VOTERS: Final = 3

#: Returns the event loop time since which a member has been connected, or None if it is not connected.
ConnectedSince = Callable[[int], float | None]


@frozen
class Roster:
    """The members as the deciding one sees them. If it is a member, it counts as connected and healthy."""

    members: Sequence[Member]
    connected: Set[int]
    #: The connected members that are not healthy yet.
    just_connected: Set[int] = frozenset()

    @property
    def voters(self) -> set[int]:
        return {member.id for member in self.members if not member.is_learner}

    @property
    def spare_voters(self) -> int:
        """How many more connected voters can fail without a loss of quorum; negative if it is lost already."""
        return len(self.voters & self.connected) - quorum_of(len(self.voters))

    def check_addition(self, is_learner: bool) -> None:
        """Raise NOT_ENOUGH_STARTED or UNHEALTHY unless an operator may add a member."""
        voters, needed = self.voters, quorum_of(len(self.voters) + 1)
        # A single-member cluster could never grow otherwise, because its second member cannot have started yet.
        if (is_learner and len(voters) <= 1) or len(voters) == len(voters & self._started) == 1:
            return
        if not is_learner and len(voters & self._started) < needed:
            raise errors.NOT_ENOUGH_STARTED
        if len(voters & (self.connected if is_learner else self._healthy)) < needed:
            raise errors.UNHEALTHY

    def check_removal(self, member_id: int) -> None:
        """Raise NOT_ENOUGH_STARTED or UNHEALTHY unless an operator may remove the member."""
        if member_id not in self.voters:
            return
        remaining = self.voters - {member_id}
        if not _is_quorum(self._started, remaining):
            raise errors.NOT_ENOUGH_STARTED
        # Like etcd, this takes a connected member for one of the healthy ones, even if it has only just connected.
        if member_id in self.connected and len(self.voters & self._healthy) - 1 < quorum_of(len(remaining)):
            raise errors.UNHEALTHY

    def check_promotion(self, member_id: int) -> None:
        """Raise NOT_ENOUGH_STARTED unless the learner, which counts as started, may be promoted."""
        if not _is_quorum(self._started | {member_id}, self.voters | {member_id}):
            raise errors.NOT_ENOUGH_STARTED

    def refusal_to_join(self, former: Member | None, admitted_id: int = 0) -> str:
        """Return why a member without data cannot join now, in place of `former` if it has one, or "" if it can.

        A quorum without `former` has every acknowledged write, and can commit both changes. The learner with
        `admitted_id` has joined by itself, and so requests its own promotion.
        """
        if former is not None and former.id in self.connected:
            return (
                f"member {former.id:x} ({former.name}) is still running at {', '.join(former.peer_urls)}: stop it, or "
                "give each member its own --name and URLs"
            )
        if learner := next((member for member in self.members if member.is_learner and member != former), None):
            remedy = "" if learner.id == admitted_id else ". If it was added manually, promote or remove it"
            return f"members join one at a time, and {learner.name or f'{learner.id:x}'} is still a learner{remedy}"
        if self.spare_voters < 0:
            return (
                f"only {len(self.voters & self.connected)} of {len(self.voters)} voters are connected, and "
                f"{quorum_of(len(self.voters))} are needed. Start the other members; if they are permanently lost, see "
                "`dualmode help clusters`"
            )
        return ""

    def may_remove_surplus(self, member: Member) -> bool:
        """Return whether the leader may remove a member that --cluster-size excludes."""
        return _is_quorum(self.connected, self.voters - {member.id})

    def may_remove_unreachable(self, member: Member) -> bool:
        """Return whether the autopilot may remove a member that is not connected."""
        if member.is_learner:
            # One that has never run is about to. A repair names its learner beforehand, so the name does not tell.
            return bool(member.client_urls)
        remaining = self.voters - {member.id}
        return remaining <= self.connected and len(remaining) >= _MIN_VOTERS

    @property
    def _started(self) -> set[int]:
        return {member.id for member in self.members if member.name}

    @property
    def _healthy(self) -> Set[int]:
        return self.connected - self.just_connected


def is_caught_up(match_index: int, leader_index: int) -> bool:
    """Return whether a learner has enough of the leader's log to be promoted without delaying commits."""
    return match_index * 100 >= leader_index * LEARNER_READY_PERCENT


def _is_quorum(present: Set[int], voters: Set[int]) -> bool:
    return len(present & voters) >= quorum_of(len(voters))
