"""One cause gives one remedy, whichever members and endpoints show its symptoms."""

import pytest

from dualmode.diagnosis.comparison import combine, compare
from dualmode.diagnosis.findings import Diagnosis, ListedMember, RemedyKind, finding
from dualmode.diagnosis.observation import ObservedPeer
from dualmode.peer.failures import Failure, FailureKind
from dualmode.runtime.problems import Problem
from tests.diagnosis.observations import DOWN, UP, findings, member


def test_a_member_that_rejects_this_commands_handshake_is_not_advised_to_be_replaced():
    down = finding(Problem.MEMBER_DOWN, "m2", "", "Start it with an empty data directory.", RemedyKind.START_MEMBERS)
    leader = Diagnosis("", "leader", (down,), members=(ListedMember("b", ("https://m2:1",), name="m2"),))
    found = compare({"https://m1:1": leader, "https://m2:1": Failure("?", FailureKind.TLS)}, {})
    assert [("certs show" in one.remedy, "empty" in one.remedy) for one in found] == [(True, False)] * 2


def test_a_finding_is_not_repeated_for_a_member_that_its_peer_knows_only_by_id():
    leader = Diagnosis("", "leader", (finding(Problem.PACKETS_LOST, "b", "", ""),), "m1", "a")
    joining = Diagnosis("", "learner", (finding(Problem.PACKETS_LOST, "m2", "", ""),), "m2", "b")
    assert len(compare({"http://m1:1": leader, "http://m2:1": joining}, {})) == 1


@pytest.mark.parametrize(("hung", "problems"), [("m1", ["disk-full"]), ("m2", ["disk-full", "disk-hung"])])
def test_a_full_disk_explains_only_its_own_silence(hung, problems):
    reported = finding(Problem.DISK_FULL, "m1", "Full.", ""), finding(Problem.DISK_HUNG, hung, "Hung.", "")
    assert [found.problem for found in combine([member("m1", "no leader", *reported)])] == problems


def test_a_finding_without_details_is_not_taken_for_a_symptom():
    full = member("m1", "follower", *findings(is_disk_full=True)).without_details()
    hung = member("m2", "no leader", *findings(is_disk_hung=True)).without_details()
    assert [found.problem for found in combine([full, hung])] == ["disk-full", "disk-hung"]


def test_an_exit_explains_why_its_peers_and_the_command_miss_a_member():
    exited = ObservedPeer("m3", error="refused", error_kind=FailureKind.EXITED, exit_error="cannot listen")
    outcomes = {
        "http://m1:1": member("m1", "follower", *findings(peers=(UP, exited))),
        "http://m2:1": member("m2", "leader", *findings(peers=(UP, DOWN))),
        "http://m3:1": Failure("Connection refused"),
    }
    [found] = compare(outcomes, {})
    assert "cannot listen" in found.evidence
    assert "cannot tolerate another failure" in found.evidence


@pytest.mark.parametrize("problem", [Problem.MEMBER_EXITED, Problem.MEMBER_DOWN])
def test_a_note_never_hides_a_warning(problem):
    leader = member("m1", "leader", finding(problem, "m3", "Seen.", "").as_note_if(True))
    found = combine([leader, member("m2", "follower", *findings(peers=(UP, DOWN)))])
    assert [one.severity for one in found] == ["warning", "note"]


def test_a_silent_endpoint_is_not_referred_to_the_metrics_port_that_it_may_be():
    [found] = compare({"http://m1:2381": Failure("no response within 5 s")}, {})
    assert "metrics" not in found.remedy
