"""Which peers count as witnesses of a member that may be an older copy, and the vote floor that they set."""

from dataclasses import replace

import pytest

from dualmode.member.directory.vote_floor import VoteFloor
from dualmode.member.startup.survey import Survey
from dualmode.member.startup.witnesses import missing_witnesses, vote_floor, witnesses_among
from dualmode.raft.log_end import LogEnd
from tests.member.startup.reports import empty_report, members, restarting_report, running_report


@pytest.mark.parametrize(
    ("peer", "own_fields", "is_witness"),
    [
        pytest.param(restarting_report(1), {}, True, id="nothing is known of it"),
        pytest.param(restarting_report(1), {"reached": {2: 50}}, True, id="it has what it had"),
        pytest.param(restarting_report(1), {"reached": {2: 51}}, False, id="it had more"),
        pytest.param(restarting_report(1, reached={2: 51}), {}, False, id="it had more by its own record"),
        pytest.param(running_report(1), {"reached": {2: 51}}, True, id="it runs, and may have advanced since"),
        pytest.param(
            restarting_report(1), {"reached": {2: 51}, "data_dirs": {2: "other"}}, True, id="another directory had more"
        ),
    ],
)
def test_a_peer_is_a_witness_unless_it_is_an_older_copy(peer, own_fields, is_witness):
    """The log of the peer m1, whose ID is 2, ends at entry 50."""
    assert witnesses_among([peer], restarting_report(0, **own_fields)) == ([peer] if is_witness else [])


def test_a_learner_without_witnesses_has_only_a_term_as_its_floor():
    assert vote_floor(restarting_report(0, is_only_learner=True), [], {2}, True) == VoteFloor(2, LogEnd())


@pytest.mark.parametrize(("responses", "expected"), [(1, ["m2"]), (2, [])])
def test_data_from_before_the_cluster_grew_waits_for_every_host(responses, expected):
    own = replace(restarting_report(0), members=members(1))
    survey = Survey((empty_report(1), empty_report(2))[:responses], ("m2",)[responses - 1 :])
    assert missing_witnesses(own, own, survey, []) == expected
