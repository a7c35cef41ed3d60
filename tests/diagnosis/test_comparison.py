"""One cause gives one remedy, whichever members and endpoints show its symptoms.

`findings(...)` are those that m1 draws from the given facts, and `member(name, state, *findings)` is one member's
response. As peers, `UP` is m2 while it is connected, and `DOWN` is m3 while it is not. `combine` takes the responses,
and `compare` also the endpoints that have failed.
"""

import pytest

from dualmode.diagnosis.comparison import combine, compare
from dualmode.diagnosis.findings import RELEASE, Diagnosis, ListedMember, RemedyKind, finding
from dualmode.diagnosis.observation import ObservedPeer
from dualmode.peer.failures import Failure, FailureKind
from dualmode.runtime.problems import Problem
from tests.diagnosis.observations import DOWN, UP, findings, member


def about(name, problem, remedy="Repair it.", kind=RemedyKind.OTHER):
    """Return a finding about the member `name`."""
    return finding(problem, name, evidence="It was observed.", remedy=remedy, kind=kind)


def test_a_member_that_rejects_this_commands_handshake_is_not_advised_to_be_replaced():
    down = about("m2", Problem.MEMBER_DOWN, "Start it with an empty data directory.", RemedyKind.START_MEMBERS)
    m2 = ListedMember(id="b", client_urls=("https://m2:1",), name="m2")
    outcomes = {
        "https://m1:1": Diagnosis(RELEASE, "leader", findings=(down,), members=(m2,)),
        "https://m2:1": Failure("unknown CA", FailureKind.TLS),
    }
    member_down, endpoint_down = compare(outcomes, inspected={})
    for found in (member_down, endpoint_down):
        assert "certs show" in found.remedy
        assert "empty" not in found.remedy


def test_a_finding_is_not_repeated_for_a_member_that_its_peer_knows_only_by_id():
    by_id, by_name = about("b", Problem.PACKETS_LOST), about("m2", Problem.PACKETS_LOST)
    leader = Diagnosis(RELEASE, "leader", findings=(by_id,), name="m1", member_id="a")
    joining = Diagnosis(RELEASE, "learner", findings=(by_name,), name="m2", member_id="b")
    assert compare({"http://m1:1": leader, "http://m2:1": joining}, inspected={}) == (by_id,)


@pytest.mark.parametrize(("hung", "problems"), [("m1", ["disk-full"]), ("m2", ["disk-full", "disk-hung"])])
def test_a_full_disk_explains_a_hung_disk_only_on_the_same_member(hung, problems):
    reported = about("m1", Problem.DISK_FULL), about(hung, Problem.DISK_HUNG)
    assert [found.problem for found in combine([member("m1", "no leader", *reported)])] == problems


def test_a_finding_without_details_is_not_taken_for_a_symptom():
    """A caller without credentials gets no names, so the two findings may be about different members."""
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
    [found] = compare(outcomes, inspected={})
    assert "cannot listen" in found.evidence
    assert "cannot tolerate another failure" in found.evidence


@pytest.mark.parametrize("problem", [Problem.MEMBER_EXITED, Problem.MEMBER_DOWN])
def test_a_note_never_hides_a_warning(problem):
    leader = member("m1", "leader", about("m3", problem).as_note_if(True))
    found = combine([leader, member("m2", "follower", *findings(peers=(UP, DOWN)))])
    assert [one.severity for one in found] == ["warning", "note"]


def test_the_remedy_for_a_silent_endpoint_does_not_suggest_the_metrics_port():
    """The endpoint may itself be that port."""
    [found] = compare({"http://m1:2381": Failure("no response within 5 s")}, inspected={})
    assert "metrics" not in found.remedy


def test_a_certificate_error_at_one_peer_outweighs_a_closed_connection_at_the_leader():
    rejected = ObservedPeer("m3", error="certificate verify failed", error_kind=FailureKind.TLS)
    leader = member("m1", "leader", *findings(peers=(UP, DOWN)))
    [found] = combine([leader, member("m2", "follower", *findings(peers=(UP, rejected))), member("m3", "follower")])
    assert "certificate verify failed" in found.evidence
    assert "certs show" in found.remedy


def test_a_member_that_also_responds_through_a_grpc_proxy_is_not_taken_for_a_copy():
    """etcd's API, which is all that such a proxy forwards, has no run ID."""
    assert combine([member("m1", "leader", run_id="run"), member("m1", "leader")]) == ()


def test_a_list_that_lacks_its_own_member_proves_no_split():
    """A load balancer may send Status to a new member, and MemberList to one that lags."""
    assert combine([member("m4", "follower"), member("m5", "follower")]) == ()


def test_a_member_with_several_addresses_counts_once():
    cut_off = about("", Problem.NO_LEADER, "Start the others.", RemedyKind.START_MEMBERS)
    survivor = member("m1", "no leader", cut_off, cluster_size=3, reached=1, run_id="run")
    [found] = combine([member("m1", "no leader"), survivor, survivor])
    assert found.remedy == "Start the others."
