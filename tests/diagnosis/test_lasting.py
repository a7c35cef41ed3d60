"""Lasting conditions become findings, and the advice for a cluster agrees with what its members report."""

import json
from dataclasses import replace

import pytest

from dualmode.ctl.diagnosis.queries import usable_credentials
from dualmode.diagnosis.comparison import combine
from dualmode.diagnosis.findings import WAITING, Diagnosis, ListedMember, RemedyKind
from dualmode.diagnosis.observation import Explanation, ObservedPeer
from dualmode.diagnosis.waits import WaitKind
from dualmode.peer.failures import FailureKind
from dualmode.runtime.conditions import Condition
from tests.diagnosis.observations import ALSO_DOWN, DOWN, LEARNER, UP, findings, member

THIRD, READY = ObservedPeer("m3"), (("m4", "ab"),)


@pytest.mark.parametrize(
    ("facts", "found"),
    [
        ({"peers": (UP, LEARNER), "ready_learners": READY, "max_learners": 2}, [("learner-not-promoted", "m4")]),
        ({"peers": (UP, THIRD, LEARNER), "ready_learners": READY}, [("learner-not-promoted", "m4")]),
        ({"peers": (UP, THIRD, LEARNER), "ready_learners": READY, "max_learners": 2}, []),
        (
            {"peers": (UP, THIRD, ObservedPeer("m4", False, error="timeout")), "ready_learners": READY},
            [("member-down", "m4")],
        ),
        ({"elections": 3}, []),
        ({"elections": 4}, [("frequent-elections", "")]),
        ({"elections": 4, "peers": (UP,) * 4}, []),
        ({"peers": (UP, ObservedPeer("m3", clock_ahead_seconds=5))}, [("clock-skew", "m3")]),
        (
            {"peers": (ObservedPeer("m2", clock_ahead_seconds=5), ObservedPeer("m3", clock_ahead_seconds=5))},
            [("clock-skew", "m1")],
        ),
        (
            {"peers": (ObservedPeer("m2", disconnects=4), ObservedPeer("m3", disconnects=5))},
            [("member-unstable", "m3")],
        ),
        ({"peers": (ObservedPeer("m2", round_trip_seconds=0.2),)}, [("slow-network", "")]),
        ({"peers": (ObservedPeer("m2", round_trip_seconds=0.2),), "heartbeat_seconds": 0.3}, []),
        ({"peers": (ObservedPeer("m2", needs_release="3.5.9"),)}, [("etcd-outdated", "m2")]),
        ({"blocked_share": 0.3}, [("overloaded", "m1")]),
        ({"failing_writes_seconds": 90, "memory_refusals_seconds": 89}, [("writes-fail", "m1")]),
        ({"failing_writes_seconds": 89, "memory_refusals_seconds": 90}, [("memory-short", "m1")]),
        ({"minute_growth_bytes": 10**8, "quota_bytes": 2 * 10**9}, [("store-growing-fast", "")]),
        ({"minute_growth_bytes": 10**8, "quota_bytes": 8 * 10**9}, []),
        ({"minute_growth_bytes": 10**8}, []),
        ({"minute_growth_bytes": 10**6, "quota_bytes": 10**7}, []),
        ({"prefix_shares": (0.5, 0.95)}, [("prefix-nearly-full", "")]),
        ({"unattended": Explanation(repairs=2)}, [("repeated-repairs", "m1")]),
        (
            {"peers": (ObservedPeer("m2", conditions=(Condition("connection-limit", "e", "r"),)),)},
            [("connection-limit", "m2")],
        ),
        ({"peers": (ObservedPeer("m2", conditions=(Condition("of a later release", "e", "r"),)),)}, []),
    ],
)
def test_conditions_are_found_from_their_thresholds(facts, found):
    assert [(one.problem, one.member) for one in findings(**facts)] == found


@pytest.mark.parametrize("kind", [kind for kind in FailureKind if kind is not FailureKind.UNKNOWN])
def test_only_a_member_that_may_be_stopped_is_told_to_start(kind):
    [found] = findings(peers=(UP, ObservedPeer("m3", error="error", error_kind=kind)))
    assert "m3 is stopped" not in found.remedy


def test_writes_are_not_called_blocked_while_a_quorum_serves():
    alone = member("m1", "no leader", *findings(lacks_leader=True, peers=(ALSO_DOWN, DOWN)))
    assert alone.findings[0].summary.endswith("blocked at this member")
    assert combine([alone])[0].summary.endswith("are blocked")
    [found] = combine([alone, member("m2", "follower")])
    assert "blocked" not in found.summary
    assert "start" not in found.remedy.lower()


def test_waiting_members_behind_a_broken_network_are_not_told_to_start_or_force():
    told = Explanation("Start them, or use --force-new-cluster", remedy_kind=RemedyKind.REPLACE_CLUSTER)
    waiting = Diagnosis("", WAITING, findings(is_serving=False, unattended=told), cluster_size=3, reached=1)
    assert combine([waiting]) == waiting.findings
    [found] = combine([waiting] * 3)
    assert found.remedy.startswith("All members are running")


def test_the_kind_of_a_wait_is_public_but_not_its_addresses_or_positions():
    told = Explanation("10.0.0.2 is silent", "entry 7", wait_kind=WaitKind.WITNESSES, silent=("10.0.0.2",))
    public = json.dumps(Diagnosis("", WAITING, findings(is_serving=False, unattended=told)).without_details().to_json())
    assert WaitKind.WITNESSES.cause in public
    assert not [text for text in ("10.0.0.2", "entry 7", "m1") if text in public]


@pytest.mark.parametrize(
    ("scheme", "state", "takes_certificates", "usable"),
    [
        ("http", WAITING, True, set()),
        ("https", WAITING, False, set()),
        ("https", "no leader", True, {"--cert and --key"}),
        ("http", "follower", False, {"--user"}),
    ],
)
def test_only_credentials_that_can_work_are_asked_for(scheme, state, takes_certificates, usable):
    assert usable_credentials(f"{scheme}://m1", Diagnosis("", state, takes_certificates=takes_certificates)) == usable


@pytest.mark.parametrize(
    ("urls", "is_reported"),
    [
        (["https://localhost:2379"] * 2, True),
        (["http://0.0.0.0:2379"] * 2, True),
        (["http://[::1]:2379"] * 2, True),
        (["https://balancer.example.org:2379"] * 2, False),
        (["http://127.0.0.1:2379", "http://127.0.0.1:22379"], False),
        (["http://127.0.0.1:2379,http://m1:2379", "http://127.0.0.1:2379,http://m2:2379"], False),
        (["not a URL"] * 2, False),
    ],
)
def test_members_that_advertise_one_local_address_are_reported(urls, is_reported):
    listed = tuple(ListedMember(f"m{number}", tuple(text.split(","))) for number, text in enumerate(urls, 1))
    diagnoses = [replace(member(one.id, "follower"), members=listed) for one in listed]
    assert [found.problem for found in combine(diagnoses)] == ["wrong-client-address"] * is_reported
    assert not combine(diagnoses[:1]), "a proxy lists its own address for every member"


@pytest.mark.parametrize(("others", "loses_nothing"), [((), True), ((ALSO_DOWN,), False)])
def test_forcing_is_called_safe_only_beside_a_second_voter_that_never_joined(others, loses_nothing):
    [found] = findings(lacks_leader=True, peers=(ObservedPeer("ab", has_started=False, error="refused"), *others))
    assert ("No acknowledged write is lost" in found.remedy) == loses_nothing
    assert ("are then gone" in found.remedy) != loses_nothing


@pytest.mark.parametrize(("responding", "is_only_there"), [(1, True), (2, False)])
def test_writes_are_not_called_blocked_if_tls_hides_a_quorum(responding, is_only_there):
    """Members with expired certificates keep serving on their open connections."""
    peers = tuple(ObservedPeer(name, error="expired", error_kind=FailureKind.TLS) for name in ("m2", "m3"))
    alone = Diagnosis("", "no leader", findings(peers=peers, lacks_leader=True), "m1", cluster_size=3)
    [found] = combine([alone] * responding)
    assert ("may still serve" in found.summary, "blocked" in found.summary) == (is_only_there, not is_only_there)


@pytest.mark.parametrize("stalls", [0, 3])
def test_elections_are_blamed_on_the_disk_only_if_it_has_stalled(stalls):
    elections, *others = findings(elections=4, stalled_syncs=stalls)
    assert "CPU limits" in elections.remedy
    assert [(found.problem, found.member) for found in others] == [("slow-disk", "m1")] * bool(stalls)
