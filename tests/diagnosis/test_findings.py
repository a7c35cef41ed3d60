"""During a rolling upgrade, `ctl` and the members of this release and of 0.4.0 understand each other's reports."""

import json

import pytest

from dualmode.diagnosis.checks import diagnose
from dualmode.diagnosis.comparison import combine
from dualmode.diagnosis.findings import Diagnosis, RemedyKind
from dualmode.diagnosis.observation import Observation, ObservedPeer
from dualmode.member.startup.reports import State
from dualmode.member.startup.survey import Survey
from dualmode.member.unattended import advice
from tests.diagnosis.released_reports import report_of_0_4_0
from tests.member.startup.reports import empty_report, restarting_report

FORCE = (
    "Start m2 and m3, or restore the network: they may be running without this member. Only if their data is lost for "
    "good, stop all survivors, start the one with the longest log once with --force-new-cluster, and add new members."
)
FIX_TLS = "TLS fails, which is no reason to replace any data. Check each member's peer certificate."
LEADER = Diagnosis("dualmode", "leader")


@pytest.mark.parametrize("more", [{}, {"remedy_kind": "of a later release", "unknown": 1}])
def test_the_advice_of_another_release_to_force_is_withdrawn_beside_a_leader(more):
    alone = Diagnosis.from_json(report_of_0_4_0(FORCE, **more))
    assert "--force-new-cluster" in combine([alone])[0].remedy
    assert "--force-new-cluster" not in combine([alone, LEADER])[0].remedy


def test_the_advice_of_0_4_0_on_tls_is_kept_beside_a_leader():
    assert combine([Diagnosis.from_json(report_of_0_4_0(FIX_TLS)), LEADER])[0].remedy == FIX_TLS


def test_a_report_has_every_field_that_0_4_0_requires():
    required = report_of_0_4_0(FORCE)
    sent = json.loads(json.dumps(Diagnosis.from_json(required).to_json()))
    assert sent.keys() >= required.keys()
    assert all(sent[name][0].items() >= required[name][0].items() for name in ("findings", "members"))


def test_0_4_0_recognises_each_remedy_that_forces_or_restores():
    silent = Survey(silent=("m1", "m2"))
    given = [advice.without_witnesses(restarting_report(0), silent, ["m1", "m2"])]
    given += [
        advice.without_leader(own, silent) for own in (restarting_report(0), empty_report(0, state=State.DAMAGED))
    ]
    [manual] = diagnose(Observation("m0", lacks_leader=True, peers=(ObservedPeer("m1", error="refused"),)))
    for text, kind in [*((one.text, one.remedy_kind) for one in given), (manual.remedy, manual.remedy_kind)]:
        assert (kind, "lost for good" in text) == (RemedyKind.REPLACE_CLUSTER, True)


@pytest.mark.parametrize("body", [None, [], {}, {"findings": [{}], "members": []}, {"findings": [], "members": []}])
def test_other_json_is_rejected(body):
    with pytest.raises((KeyError, TypeError)):
        Diagnosis.from_json(body)
