"""The findings for what a member observes, and their remedies for each kind of cluster."""

import json

import pytest

from dualmode.diagnosis.comparison import combine
from dualmode.diagnosis.findings import Diagnosis, ListedMember, RemedyKind
from dualmode.diagnosis.observation import Explanation, ObservedCertificate, ObservedPeer
from dualmode.diagnosis.waits import WaitKind
from dualmode.peer.failures import FailureKind
from dualmode.version import OLDEST_PEER
from tests.diagnosis.observations import ALSO_DOWN, DOWN, LEARNER, UP, findings, member

REJECTING = ObservedPeer("m2", error="unknown CA", error_kind=FailureKind.TLS)
DAY = 86_400


@pytest.mark.parametrize(
    ("facts", "problems"),
    [
        ({"peers": (UP, LEARNER)}, []),
        ({"peers": (UP, DOWN)}, ["member-down"]),
        ({"peers": (UP, DOWN), "read_error": "timeout"}, ["reads-fail", "member-down"]),
        ({"peers": (ALSO_DOWN, DOWN, LEARNER), "read_error": "timeout"}, ["no-leader"]),
        ({"is_serving": False}, ["waiting"]),
        ({"is_serving": False, "unattended": Explanation(has_lost_writes=True)}, ["lost-writes"]),
        ({"lacks_leader": True, "is_disk_hung": True}, ["disk-hung"]),
        ({"is_disk_hung": True, "slow_syncs": 5, "syncs": 5}, ["disk-hung"]),
        ({"is_disk_full": True, "is_disk_hung": True, "lacks_leader": True, "slow_syncs": 5}, ["disk-full"]),
        ({"peers": (UP, DOWN), "is_disk_full": True}, ["disk-full", "member-down"]),
        ({"unattended": Explanation(rival="another cluster")}, ["two-clusters"]),
        ({"size_bytes": 79, "quota_bytes": 100}, []),
        ({"size_bytes": 80, "quota_bytes": 100}, ["quota-nearly-full"]),
        ({"size_bytes": 99, "quota_bytes": 100, "alarms": (("NOSPACE", "m1"), ("NOSPACE", "m2"))}, ["quota-exceeded"]),
        ({"alarms": (("CORRUPT", ""),)}, ["corrupt"]),
        ({"uncompacted_revisions": 99_999}, []),
        ({"uncompacted_revisions": 100_000}, ["no-compaction"]),
        ({"uncompacted_revisions": 1000, "size_bytes": 50, "quota_bytes": 100}, ["no-compaction"]),
        ({"syncs": 4, "slow_syncs": 4}, []),
        ({"syncs": 1000, "slow_syncs": 9}, []),
        ({"syncs": 1000, "slow_syncs": 10}, ["slow-disk"]),
        ({"syncs": 50, "slow_syncs": 5}, ["slow-disk"]),
        ({"certificates": (ObservedCertificate("a.pem", 2 * DAY, lifetime_seconds=7 * DAY),)}, []),
        ({"certificates": (ObservedCertificate("a.pem", DAY, lifetime_seconds=7 * DAY),)}, ["certificate-expiring"]),
        ({"certificates": (ObservedCertificate("a.pem", 15 * DAY),)}, []),
        (
            {"certificates": (ObservedCertificate("a.pem", 13 * DAY), ObservedCertificate("b.pem", -1))},
            ["certificate-expired", "certificate-expiring"],
        ),
    ],
)
def test_problems_are_found_from_their_thresholds_with_the_most_urgent_first(facts, problems):
    assert [found.problem for found in findings(**facts)] == problems


@pytest.mark.parametrize(
    "facts",
    [
        {"peers": (UP, DOWN)},
        {"alarms": (("CORRUPT", "m3"),)},
        {"is_disk_hung": True, "peers": (UP, ObservedPeer("m3"))},
    ],
)
@pytest.mark.parametrize("kind", [{}, {"unattended": Explanation()}, {"is_etcd": True}])
def test_only_a_manual_dualmode_cluster_is_told_to_use_replace_lost_member(facts, kind):
    [found] = findings(**facts, **kind)
    assert ("--replace-lost-member" in found.remedy) == (not kind)


@pytest.mark.parametrize(
    ("peers", "unattended", "advises_forcing"),
    [
        ((ALSO_DOWN, DOWN), None, True),
        ((UP, DOWN), None, False),
        ((ALSO_DOWN, DOWN), Explanation(), False),
        ((ALSO_DOWN, DOWN), Explanation("start m1 with --force-new-cluster"), True),
        ((REJECTING, DOWN), None, False),
        ((REJECTING, DOWN), Explanation("start m1 with --force-new-cluster"), False),
    ],
)
def test_forcing_is_advised_only_if_a_quorum_may_be_lost(peers, unattended, advises_forcing):
    [found] = findings(lacks_leader=True, peers=peers, unattended=unattended)
    assert ("--force-new-cluster" in found.remedy) == advises_forcing
    assert "backup" not in found.remedy
    assert all(peer.error in found.evidence for peer in peers)


def test_a_partitioned_member_is_not_told_to_force_once_a_leader_has_responded():
    alone = Diagnosis("", "no leader", findings(lacks_leader=True, peers=(ALSO_DOWN, DOWN)), "m1")
    assert [found.remedy for found in combine([alone, alone])] == [alone.findings[0].remedy]
    [found] = combine([alone, Diagnosis("", "leader")])
    assert "do not force" in found.remedy


def test_a_waiting_member_is_not_also_reported_as_down():
    waiting = Diagnosis("", "waiting to start", findings(is_serving=False), "m3")
    assert combine([Diagnosis("", "leader", findings(peers=(UP, DOWN))), waiting]) == waiting.findings


def test_members_of_different_clusters_are_reported():
    [found] = combine([Diagnosis("", "leader", cluster_id="a"), Diagnosis("", "leader", cluster_id="b")])
    assert found.problem == "two-clusters"


def test_a_caller_without_credentials_learns_no_name_address_or_file():
    found = findings(peers=(UP, DOWN), certificates=(ObservedCertificate("a.pem", 1),), alarms=(("CORRUPT", "m2"),))
    diagnosis = Diagnosis("dualmode", "leader", found, "m1", members=(ListedMember("a", ("http://10.0.0.1",)),))
    public = json.dumps(diagnosis.without_details().to_json())
    assert not [text for text in ("m1", "m2", "m3", "10.0.0", "a.pem") if text in public]
    assert Diagnosis.from_json(json.loads(json.dumps(diagnosis.to_json())) | {"of a later release": 1}) == diagnosis


def survivor(name, **fields):
    advice = Explanation(f"start {name} with --force-new-cluster", remedy_kind=RemedyKind.REPLACE_CLUSTER)
    return member(name, "no leader", *findings(lacks_leader=True, peers=(ALSO_DOWN, DOWN), unattended=advice), **fields)


@pytest.mark.parametrize(
    ("other", "is_split"),
    [
        (member("m3", "leader"), True),
        (member("m3", "follower", listed=("m3", "m4")), True),
        (member("m1", "leader", run_id="of a copy"), True),
        (member("m2", "leader"), False),  # The leadership has moved between the two queries.
        (member("m3", "follower"), False),  # It is being added or removed.
    ],
)
def test_a_forced_or_copied_cluster_is_reported_although_it_has_the_same_id(other, is_split):
    found = combine([member("m1", "leader", listed=("m1", "m2"), run_id="original"), other])
    assert [one.problem for one in found] == ["two-clusters"] * is_split


def test_a_quorum_that_runs_behind_a_broken_network_is_not_told_to_force():
    [found] = combine([survivor("m1"), survivor("m2")])
    assert "do not force" in found.remedy


def test_a_learner_does_not_complete_a_quorum():
    [found] = combine([survivor(name, learners=["m2"]) for name in ("m1", "m2")])
    assert "--force-new-cluster" in found.remedy


def test_of_survivors_that_cannot_see_each_other_the_longest_log_is_forced():
    five = ("m1", "m2", "m3", "m4", "m5")
    older, newer = survivor("m1", listed=five, log_term=2, log_index=9), survivor("m2", listed=five, log_term=3)
    assert [found.remedy for found in combine([older, newer])] == [newer.findings[0].remedy]


def test_a_waiting_member_is_not_told_to_restore_beside_a_leader():
    found = findings(
        is_serving=False, unattended=Explanation("restore a backup", remedy_kind=RemedyKind.REPLACE_CLUSTER)
    )
    [found] = combine([Diagnosis("", "waiting to start", found, "m1"), member("m2", "leader")])
    assert "do not force" in found.remedy


def test_a_member_that_responds_is_not_told_to_start_without_its_data():
    [found] = combine([member("m1", "leader", *findings(peers=(UP, DOWN))), member("m3", "follower")])
    assert "--listen-peer-urls" in found.remedy


def test_a_member_whose_peers_are_in_another_cluster_is_not_told_to_force():
    [found] = findings(
        lacks_leader=True, peers=(ObservedPeer("m2", error="mismatch", error_kind=FailureKind.OTHER_CLUSTER), DOWN)
    )
    assert "--force-new-cluster" not in found.remedy


@pytest.mark.parametrize("peers", [(), (UP,), (UP, DOWN)])
def test_a_hung_disk_that_the_quorum_needs_is_not_replaced_with_an_empty_one(peers):
    [found] = findings(is_disk_hung=True, peers=peers)
    assert "empty" not in found.remedy


@pytest.mark.parametrize(("peers", "problems"), [((UP,), ["too-few-members"]), ((UP, LEARNER), [])])
def test_an_unattended_cluster_below_its_size_is_reported(peers, problems):
    assert [found.problem for found in findings(peers=peers, unattended=Explanation(size=3))] == problems


@pytest.mark.parametrize("has_joined", [True, False])
def test_a_voter_that_never_joined_is_named_after_a_restart_but_not_from_a_partial_log(has_joined):
    added = ObservedPeer("ab", has_started=False, error="refused")
    [found] = findings(lacks_leader=True, is_serving=False, has_joined=has_joined, peers=(added,))
    assert ("has never joined" in found.remedy) == has_joined
    assert ("No acknowledged write is lost" in found.remedy) == has_joined


@pytest.mark.parametrize(
    "facts",
    [
        {"peers": (ALSO_DOWN, DOWN)},
        {"peers": (UP, DOWN), "read_error": "timeout"},
        {"peers": (UP, DOWN), "certificates": (ObservedCertificate("a.pem", -1),)},
    ],
)
def test_the_cluster_is_not_called_available_against_the_evidence(facts):
    assert "is available" not in str(findings(**facts))


def test_an_expired_certificate_explains_why_a_running_member_cannot_be_reached():
    expired = member(
        "m1", "leader", *findings(peers=(ALSO_DOWN, DOWN), certificates=(ObservedCertificate("a.pem", -1),))
    )
    found = combine([expired, member("m2", "follower")])
    assert [(one.problem, one.member) for one in found] == [("certificate-expired", "m1"), ("member-down", "m3")]


@pytest.mark.parametrize("facts", [{}, {"lacks_leader": True}, {"is_serving": False}])
def test_a_tls_failure_links_the_page_on_certificates(facts):
    [found] = findings(peers=(REJECTING, ObservedPeer("m3")), **facts)
    assert found.page == "docs/recover/certificates.md"


@pytest.mark.parametrize("lacks_leader", [False, True])
def test_the_error_of_an_exit_is_protected_and_is_shown_until_the_member_runs(lacks_leader):
    exited = ObservedPeer("m3", error="refused", error_kind=FailureKind.EXITED, exit_error="/data is damaged")
    informed = member("m1", "follower", *findings(peers=(UP, exited), lacks_leader=lacks_leader))
    assert "/data" in str(combine([member("m2", "leader", *findings(peers=(UP, DOWN))), informed]))
    assert "/data" not in str(informed.without_details())
    assert "/data" not in str(combine([informed, member("m3", "no leader")]))


@pytest.mark.parametrize(("max_learners", "blocks"), [(1, True), (2, False)])
def test_a_learner_that_is_down_is_named_as_what_blocks_new_members(max_learners, blocks):
    [found] = findings(peers=(UP, ObservedPeer("m4", False, error="refused")), max_learners=max_learners)
    assert ("too many learner members" in found.evidence) == ("If it is not needed" in found.remedy) == blocks


def test_a_member_that_cannot_resolve_a_running_peer_is_named():
    unresolved = ObservedPeer("m3", error="no such name", error_kind=FailureKind.UNRESOLVED)
    [found] = combine([member("m1", "follower", *findings(peers=(UP, unresolved))), member("m3", "leader")])
    assert found.evidence.startswith("m3 is running, but m1 cannot reach it.")
    assert "resolver of m1" in found.remedy


def test_a_volume_without_inodes_is_not_said_to_lack_space():
    [found] = findings(is_disk_full=True, lacks_inodes=True)
    assert ("inodes" in found.evidence, "free space" in found.evidence) == (True, False)


@pytest.mark.parametrize(
    ("lost", "others", "flags"),
    [
        pytest.param({"may_be_etcd": True}, (UP,), "", id="etcd"),
        pytest.param({"is_voter": False}, (UP,), " --learner", id="a learner"),
        pytest.param({}, (UP, ObservedPeer("m4", is_voter=False)), "", id="a voter beside a learner"),
        pytest.param({}, (ObservedPeer("m2", may_be_etcd=True),), "", id="dualmode beside etcd"),
    ],
)
def test_a_member_that_cannot_replace_itself_gets_the_commands(lost, others, flags):
    down = ObservedPeer("m3", error="refused", member_id="3c", peer_urls=("http://m3:2380",), **lost)
    [found] = findings(peers=(*others, down))
    commands = {"dualmode ctl member remove 3c", f"dualmode ctl member add m3 --peer-urls http://m3:2380{flags}"}
    assert set(found.remedy.split("`")[1::2]) == commands


def test_an_etcd_member_beside_unattended_ones_is_not_expected_to_repair_itself():
    [found] = findings(peers=(UP, ObservedPeer("m3", error="refused", may_be_etcd=True)), unattended=Explanation())
    assert "member add m3" in found.remedy


def test_a_store_beyond_the_size_for_sqlite_is_sent_to_rocksdb_instead_of_a_larger_quota():
    assert not findings(uses_sqlite=True, size_bytes=10**9)
    assert not findings(size_bytes=2 * 10**9)
    found = findings(uses_sqlite=True, size_bytes=2 * 10**9, quota_bytes=2**31)
    assert {one.problem for one in found} == {"store-too-large", "quota-nearly-full"}
    assert all("Move to RocksDB" in one.remedy and "--quota" not in one.remedy for one in found)


@pytest.mark.parametrize(
    ("kind", "remedy"), [(WaitKind.STARTING, "Wait. It reports: catching up."), (WaitKind.NO_SPACE, "catching up.")]
)
def test_a_step_that_needs_no_operator_is_not_given_as_a_remedy(kind, remedy):
    [found] = findings(is_serving=False, unattended=Explanation("catching up", wait_kind=kind))
    assert found.remedy == remedy


def test_a_manual_member_is_not_told_to_force_while_names_fail_to_resolve():
    peers = tuple(ObservedPeer(name, error="no address", error_kind=FailureKind.UNRESOLVED) for name in ("m2", "m3"))
    [found] = findings(peers=peers, lacks_leader=True)
    assert "resolver" in found.remedy
    assert "force" not in found.remedy


def outdated(name):
    return ObservedPeer(name, error="it runs an old dualmode", error_kind=FailureKind.OUTDATED)


@pytest.mark.parametrize("state", [{"lacks_leader": True}, {"is_serving": False}])
@pytest.mark.parametrize("unattended", [None, Explanation(advice="the cluster has no leader")])
def test_a_member_that_was_upgraded_too_far_goes_back_while_the_others_serve(state, unattended):
    [found] = findings(peers=(outdated("m2"), outdated("m3")), unattended=unattended, **state)
    for remedy in (found.remedy, found.public_remedy):
        assert f"Restart each upgraded member with {OLDEST_PEER}" in remedy


def test_the_last_outdated_member_is_upgraded():
    [found] = findings(peers=(UP, outdated("m3")))
    assert found.remedy.startswith("Restart m3 with this release")
    for state in ({"lacks_leader": True}, {"is_serving": False}):
        [found] = findings(peers=(UP, outdated("m3")), **state)
        assert "Restart each upgraded member" not in found.remedy


@pytest.mark.parametrize(
    ("facts", "has_positions"),
    [({}, True), ({"has_serving_peer": True}, False), ({"has_serving_peer": True, "has_lost_writes": True}, True)],
)
def test_a_member_that_joins_a_serving_cluster_does_not_report_each_log_position(facts, has_positions):
    [found] = findings(is_serving=False, unattended=Explanation(logs="m1: entry 7", **facts))
    assert ("entry 7" in found.evidence) == has_positions
