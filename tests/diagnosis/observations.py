"""Peers, findings and reports from which the tests of diagnosis build their cases."""

from dualmode.diagnosis.checks import diagnose
from dualmode.diagnosis.findings import Diagnosis, ListedMember
from dualmode.diagnosis.observation import Observation, ObservedPeer

UP, DOWN, ALSO_DOWN = (
    ObservedPeer("m2"),
    ObservedPeer("m3", error="10.0.0.3 refused"),
    ObservedPeer("m2", error="10.0.0.2 refused"),
)
LEARNER = ObservedPeer("m4", is_voter=False)


def findings(**facts):
    return diagnose(Observation("m1", **facts))


def member(name, state, *found, listed=("m1", "m2", "m3"), learners=(), **fields):
    members = tuple(ListedMember(one, (), one not in learners) for one in listed)
    return Diagnosis("", state, found, name, name, "cluster", members=members, **fields)
