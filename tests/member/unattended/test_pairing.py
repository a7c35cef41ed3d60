"""How two of three voters form and end a pair, and what a pair lets a restarted member do."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from dualmode.member.unattended.decision import Start, Wait, decide
from dualmode.member.unattended.pairing import Absence, next_pair
from dualmode.member.unattended.reports import LogEnd, Pair, Phase, Report, Survey
from dualmode.member.unattended.vote_floor import VoteFloor
from tests.member.unattended.reports import empty_report, members, restarting_report, running_report

#: m2, whose ID is 3, has been absent for long enough.
AWAY = {3: Absence(60.0, has_exited=False)}
WITH_LEARNER = (*members(3), replace(members(4)[3], is_learner=True))


def paired(number: int, phase: Phase | None, last_index: int = 50, term: int = 2, **fields) -> Report:
    """Return the report of m0 or m1, which misses m2 and is in `phase` of a pair with the other one."""
    pair = phase and Pair(phase, 2 - number, 3, term, last_index)
    return running_report(number, **{"pair": pair, "absent": frozenset({3}), **fields})


@pytest.mark.parametrize(
    ("own", "partner", "absences", "expected"),
    [
        (paired(0, None), paired(1, None), AWAY, Phase.OFFERED),
        (paired(0, None), paired(1, None), {3: Absence(1.0, has_exited=True)}, None),
        (paired(0, None), paired(1, None), {3: Absence(5.0, has_exited=True)}, Phase.OFFERED),
        (paired(0, None), paired(1, None), {3: Absence(15.0, has_exited=False)}, None),
        (paired(0, None), paired(1, None, absent=frozenset()), AWAY, None),  # m1 sees m2, or is an earlier release
        (paired(0, None, members=WITH_LEARNER), paired(1, None), AWAY, None),
        (paired(0, None, members=members(5)), paired(1, None), AWAY, None),
        (paired(0, Phase.OFFERED), paired(1, None), AWAY, Phase.OFFERED),
        (paired(0, Phase.OFFERED), paired(1, None, absent=frozenset()), AWAY, Phase.WITHDRAWN),
        (paired(0, Phase.OFFERED), paired(1, Phase.OFFERED), AWAY, Phase.CONFIRMED),
        (paired(0, Phase.OFFERED), paired(1, Phase.OFFERED, last_index=51), AWAY, Phase.OFFERED),
        (paired(0, Phase.OFFERED), paired(1, Phase.OFFERED, term=3), AWAY, Phase.OFFERED),
        (paired(0, Phase.CONFIRMED), None, AWAY, Phase.CONFIRMED),
        (paired(0, Phase.CONFIRMED), restarting_report(1), AWAY, Phase.CONFIRMED),  # m1 has lost its promise
        (paired(0, Phase.CONFIRMED), paired(1, None), AWAY, Phase.WITHDRAWN),
        (paired(0, Phase.CONFIRMED), paired(1, Phase.CONFIRMED), {}, Phase.WITHDRAWN),
        (paired(0, Phase.CONFIRMED, removed=frozenset({3})), None, {}, None),
        (paired(0, Phase.WITHDRAWN), paired(1, Phase.CONFIRMED), {}, Phase.WITHDRAWN),
        (paired(0, Phase.WITHDRAWN), None, {}, Phase.WITHDRAWN),
        (paired(0, Phase.WITHDRAWN, has_waived=True), None, {}, None),
        (paired(0, Phase.WITHDRAWN), paired(1, Phase.WITHDRAWN), {}, None),
        (paired(0, Phase.WITHDRAWN), empty_report(1), {}, None),
    ],
)
def test_a_pair_advances_only_on_the_partners_report(own, partner, absences, expected) -> None:
    pair = next_pair(own, Survey((partner,) if partner else ()), absences, may_offer=True)
    assert (pair and pair.phase) == expected


@pytest.mark.parametrize(
    ("floor", "expected"),
    [
        (VoteFloor(2, LogEnd(2, 70)), None),
        (VoteFloor(3, LogEnd(2, 50)), None),
        (VoteFloor(2, LogEnd(2, 50)), Phase.OFFERED),
        (VoteFloor(1, LogEnd(1, 70)), Phase.OFFERED),
    ],
)
def test_a_member_offers_no_pair_before_it_has_caught_up_with_its_witnesses(floor, expected) -> None:
    """It may be an older copy whose last writes only m2 still has. A pair would lower its floor to the log of m1."""
    pair = next_pair(paired(0, None), Survey((paired(1, None),)), AWAY, may_offer=True, floor=floor)
    assert (pair and pair.phase) == expected


@pytest.mark.slow
def test_a_member_never_vouches_for_a_partner_that_has_stopped_ignoring_the_third() -> None:
    """The third member comes and goes for each of the two separately, and a survey is acted on at any later time."""
    confirmations = 0
    for seed in range(100):
        rng = random.Random(seed)
        reports, surveys = [paired(0, None), paired(1, None)], [None, None]
        for _ in range(100):
            number = rng.randrange(2)
            if surveys[number] is None:
                surveys[number] = Survey((reports[1 - number],))
                continue
            absent = AWAY if rng.random() < 0.8 else {}
            own = replace(reports[number], absent=frozenset(absent))
            reports[number] = replace(own, pair=next_pair(own, surveys[number], absent, may_offer=True))
            surveys[number] = None
            for witness, partner in (reports, reports[::-1]):
                if witness.pair and witness.pair.phase is Phase.CONFIRMED:
                    confirmations += 1
                    assert partner.pair is not None, seed
    assert confirmations > 100


def test_a_restarted_member_needs_only_its_partner_and_takes_its_promise_and_floor_from_it() -> None:
    partner = paired(1, Phase.CONFIRMED, log_end=LogEnd(2, 70))
    expected = Start(VoteFloor(2, LogEnd(2, 70)), Pair(Phase.OFFERED, 2, 3, 2, 70))
    assert decide(restarting_report(0), Survey((partner,))) == expected


@pytest.mark.parametrize(
    "partner",
    [
        paired(1, Phase.OFFERED),
        paired(1, Phase.WITHDRAWN),
        paired(1, Phase.CONFIRMED, members=WITH_LEARNER, applied_index=51),
        running_report(1, pair=Pair(Phase.CONFIRMED, 3, 1, 2, 50)),  # with m2, and without the restarted member
    ],
)
def test_no_other_pair_replaces_the_absent_witness(partner) -> None:
    assert isinstance(decide(restarting_report(0), Survey((partner,))), Wait)


def test_the_returning_member_starts_once_neither_partner_ignores_it() -> None:
    own = restarting_report(2)
    decision = decide(own, Survey((paired(0, None), paired(1, Phase.WITHDRAWN))))
    assert "m0 and m1 continued without the third member" in decision.reason
    assert isinstance(decide(own, Survey((paired(0, None), paired(1, None)))), Start)
