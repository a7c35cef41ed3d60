"""Let two of three voters restart without the third, by making each a full witness for the other. There is no I/O here.

A restarted member P cannot rule out that it has forgotten writes which only it and the absent member X had. So while X
is away, P promises its partner W to ignore X, and names its term and last index at that moment. From then on, no quorum
includes P without W. Once W has reached that term and applied that index, it confirms the pair: it has all that P can
have forgotten. Both members take both roles. `docs/architecture.md` has the safety argument.

    none -> OFFERED -> CONFIRMED -> WITHDRAWN -> none

A member ignores X in all three phases, and vouches for its partner only while CONFIRMED. Each step is saved before it
is reported, and is based on a survey that began after the previous step.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from dualmode.member.unattended.reports import Pair, Phase, Report, State, Survey
from dualmode.member.unattended.vote_floor import NO_FLOOR, VoteFloor
from dualmode.peer.member import Member

#: How long the third voter must have been absent before the other two form a pair. One that has exited needs both of
#: them to start anyway. One that may only be cut off could stand in for either, which a pair prevents.
EXITED_SECONDS: Final = 3.0
UNREACHABLE_SECONDS: Final = 20.0


class Absence(NamedTuple):
    """How long a member has shown no sign of life, and whether its host refuses connections to it."""

    seconds: float
    has_exited: bool

    @property
    def is_lasting(self) -> bool:
        return self.seconds >= (EXITED_SECONDS if self.has_exited else UNREACHABLE_SECONDS)


def vouches_for(witness: Report, own: Report, members: Sequence[Member]) -> bool:
    """Return whether `witness` has everything that this member can have acknowledged to the other `members`."""
    pair = _promise_to(own, witness)
    return pair is not None and pair.phase is Phase.CONFIRMED and _are_all_voters(own, pair, witness, members)


def pair_without(own: Report, peers: Sequence[Report]) -> Pair | None:
    """Return the pair for which a running peer ignores this member, if there is one."""
    pairs = (report.pair for report in peers if report.state is State.RUNNING)
    return next((pair for pair in pairs if pair is not None and pair.absent_id == own.member_id), None)


def pair_at_start(own: Report, peers: Sequence[Report]) -> Pair | None:
    """Return the pair with which a member starts. It takes its promise from its partner, since it may have lost it."""
    for partner in peers:
        if (theirs := _promise_to(own, partner)) is None:
            continue
        ours = _promise_to(partner, own)
        if ours and (ours.phase, ours.absent_id) == (Phase.CONFIRMED, theirs.absent_id) and _has_reached(own, theirs):
            return ours
        term, last_index = max(one.term for one in (own, *peers)), max(one.log_end.last_index for one in (own, *peers))
        return Pair(Phase.OFFERED, partner.member_id, theirs.absent_id, term, last_index)
    return own.pair and replace(own.pair, phase=Phase.WITHDRAWN)


def next_pair(
    own: Report, survey: Survey, absences: Mapping[int, Absence], may_offer: bool, floor: VoteFloor = NO_FLOOR
) -> Pair | None:
    """Return a running member's pair after a survey. `absences` is indexed by member ID."""
    pair, peers = own.pair, survey.peers_of(own)
    if pair is None:
        # Below its floor, this member's log may lack entries that it once acknowledged, so an offer would omit them.
        has_caught_up = own.term >= floor.term and own.log_end >= floor.log_end
        return _offer(own, peers, absences) if may_offer and has_caught_up else None
    if pair.partner_id in own.removed or pair.absent_id in own.removed:
        return None
    partner = next((report for report in peers if report.member_id == pair.partner_id), None)
    theirs = _promise_to(own, partner) if partner else None
    if theirs is not None and theirs.absent_id != pair.absent_id:
        theirs = None
    if pair.phase is Phase.WITHDRAWN:
        # Only the partner's own response shows that it no longer relies on the promise, with or without its data.
        listed = [member for member in own.members if member.id == pair.partner_id]
        has_responded = partner is not None or any(one.is_from(member) for one in survey.reports for member in listed)
        return None if own.has_waived or (has_responded and theirs is None) else pair
    is_running = partner is not None and partner.state is State.RUNNING
    if partner is not None and is_running and theirs is None:
        may_still_offer = pair.phase is Phase.OFFERED and partner.pair is None and pair.absent_id in partner.absent
        if not may_still_offer:
            return replace(pair, phase=Phase.WITHDRAWN)
    if pair.absent_id not in absences or len(own.members) != 3:
        return replace(pair, phase=Phase.WITHDRAWN)
    if is_running and theirs is not None and _has_reached(own, theirs):
        return replace(pair, phase=Phase.CONFIRMED)
    return pair


def _offer(own: Report, peers: Sequence[Report], absences: Mapping[int, Absence]) -> Pair | None:
    for partner in peers:
        if partner.state is not State.RUNNING or (partner.pair is not None and _promise_to(own, partner) is None):
            continue
        for absent_id in partner.absent:
            pair = Pair(Phase.OFFERED, partner.member_id, absent_id, own.term, own.log_end.last_index)
            is_away = absent_id in absences and absences[absent_id].is_lasting
            if is_away and _are_all_voters(own, pair, partner, own.members):
                return pair
    return None


def _promise_to(recipient: Report, report: Report) -> Pair | None:
    """Return the pair in `report` if it is with `recipient` and has not been withdrawn."""
    pair = report.pair
    is_promise = pair is not None and pair.partner_id == recipient.member_id and pair.phase is not Phase.WITHDRAWN
    return pair if is_promise else None


def _has_reached(own: Report, theirs: Pair) -> bool:
    return own.term >= theirs.term and own.applied_index >= theirs.last_index


def _are_all_voters(own: Report, pair: Pair, partner: Report, members: Sequence[Member]) -> bool:
    """Return whether `members` are exactly the two and the absent one. A learner might have been promoted unseen."""
    expected = sorted((own.member_id, partner.member_id, pair.absent_id))
    return sorted(member.id for member in members) == expected and not any(member.is_learner for member in members)
