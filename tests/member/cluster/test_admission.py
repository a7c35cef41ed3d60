"""When a leader admits a member without data, and which identity it replaces."""

from __future__ import annotations

import json
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from dualmode.member.cluster.admission import Admissions, Applicant, former_identity, refusal_of
from dualmode.member.cluster.reconfiguration import Roster
from tests.harness.waiting import until
from tests.member.cluster.group import URLS, running_group
from tests.member.startup.reports import members

THREE_VOTERS = members(3)
WITH_LEARNER = (*THREE_VOTERS, replace(members(4)[3], is_learner=True))


def make_applicant(name: str, host: str, size: int = 3) -> Applicant:
    return Applicant(name, (f"http://{host}:2380",), 9, size)


@pytest.mark.parametrize(
    ("applicant", "listed", "connected", "former_id"),
    [
        (make_applicant("m2", "m2"), THREE_VOTERS, {1, 2}, 3),  # same name and URL
        (make_applicant("m2", "moved"), THREE_VOTERS, {1, 2}, 3),  # matched by name
        (make_applicant("renamed", "m2", size=0), THREE_VOTERS, {1, 2}, 3),  # without a size, matched by URL
        (make_applicant("m6", "m6", size=7), THREE_VOTERS, {1, 2}, None),  # a new member
        (make_applicant("m3", "m3", size=5), WITH_LEARNER, {1, 2}, 4),  # replaces the learner
    ],
)
def test_a_member_without_data_is_admitted_and_matched_to_its_former_identity(
    applicant: Applicant, listed: Any, connected: set[int], former_id: int | None
) -> None:
    """`make_applicant` takes a name, a host and --cluster-size. The members m0, m1, ... have the IDs 1, 2, ..."""
    former = former_identity(applicant, listed)
    assert (refusal_of(applicant, Roster(listed, connected)), former and former.id) == ("", former_id)


@pytest.mark.parametrize(
    ("applicant", "listed", "connected", "reason"),
    [
        (make_applicant("m2", "twin"), THREE_VOTERS, {1, 2, 3}, "still running"),
        (make_applicant("m2", "m2"), THREE_VOTERS, {1}, "only 1 of 3 voters"),
        (make_applicant("m10", "m10"), THREE_VOTERS, {1, 2, 3}, "surplus"),
        (make_applicant("first", "first"), THREE_VOTERS, {1, 2, 3}, "surplus"),
        (make_applicant("m2", "m1"), THREE_VOTERS, {1, 2}, "m1 has this member's peer URL"),
        (make_applicant("m2", "m2", size=5), WITH_LEARNER, {1, 2, 4}, "one at a time"),
    ],
)
def test_an_unsafe_admission_is_refused_with_its_reason(
    applicant: Applicant, listed: Any, connected: set[int], reason: str
) -> None:
    """`make_applicant` takes the name and host of a member that asks to join. m0, m1, ... have the IDs 1, 2, ..."""
    assert reason in refusal_of(applicant, Roster(listed, connected))


@pytest.mark.parametrize(
    ("is_trusted", "body", "status"),
    [
        (False, b'{"name": "m", "peerURLs": ["http://m:2380"], "clusterID": 9, "size": 3}', 403),
        (True, b'{"name": "m", "peerURLs": ["m"], "clusterID": 9, "size": 3}', 400),
        (True, b'{"name": "m", "peerURLs": [1], "clusterID": 9, "size": 3}', 400),
        (True, b"[]", 400),
    ],
)
async def test_untrusted_and_malformed_admission_requests_are_refused_before_the_raft_log(
    is_trusted: bool, body: bytes, status: int
) -> None:
    unusable: Any = None
    assert (await Admissions(unusable, 8, unusable, is_trusted, "", unusable).handle(unusable, body))[0] == status


@pytest.mark.parametrize(
    ("host", "token", "hosts", "own_token", "own_hosts", "is_refused"),
    [
        ("new", "prod", [], "prod", [], False),
        ("new", "dev", [], "prod", [], True),
        ("new", None, [], "prod", [], True),
        ("configured", None, [], "prod", [], False),
        ("m2", None, [], "prod", [], False),
        ("new", "etcd-cluster", ["new", "m1"], "etcd-cluster", ["m0", "m1"], True),
        ("new", "etcd-cluster", ["new", "m0"], "etcd-cluster", ["m0"], True),
        ("new", "etcd-cluster", ["new", "m0", "m1"], "etcd-cluster", ["m0", "m1"], False),
        ("new", "etcd-cluster", ["new", "m0", "m1", "m2"], "etcd-cluster", ["m0", "m1", "m2", "removed"], False),
    ],
)
async def test_only_a_member_that_was_configured_for_the_cluster_is_considered(
    host, token, hosts, own_token, own_hosts, is_refused
) -> None:
    """An applicant that is considered fails at the next check, because it names another cluster ID."""

    async def is_configured(url: Any) -> bool:
        return url.host == "configured"

    cluster: Any = SimpleNamespace(members=THREE_VOTERS, deciding=trio.Lock())
    request = {
        "name": "a",
        "peerURLs": [f"http://{host}:2380"],
        "clusterID": 9,
        "size": 3,
        "token": token,
        "hosts": hosts,
    }
    admissions = Admissions(None, 8, cluster, True, own_token, is_configured, own_hosts)
    assert (await admissions.handle(None, json.dumps(request).encode()))[0] == (403 if is_refused else 409)


@pytest.mark.slow
async def test_a_replacement_is_completed_although_the_leadership_moves(tmp_path) -> None:
    """A member with --replace-lost-member asks only once, and exits if it is refused."""
    async with running_group(tmp_path) as group:
        leader, successor = await group.leader(), await group.follower()
        [lost] = (member for member in group.members.values() if member not in (leader, successor))
        name, lost_id = group.name_of(lost), lost.replica.node.id
        await until(lambda: all(member.name for member in leader.services.cluster.members))
        await group.stop(name)
        leader.services.cluster.connected_since = lambda member_id: None if member_id == lost_id else -1e9
        remove = leader.services.cluster.remove_member

        async def transfer_and_remove(*arguments):
            leader.replica.transfer_leadership(successor.replica.node.id)
            return await remove(*arguments)

        leader.services.cluster.remove_member = transfer_and_remove
        request = {"name": name, "peerURLs": URLS[name], "clusterID": leader.state.headers.cluster_id, "size": 0}
        admissions = Admissions(
            leader.replica, leader.opened.cluster_id, leader.services.cluster, True, "token", is_configured=None
        )
        status, body, _ = await admissions.handle(None, json.dumps(request).encode())
        assert status == 200, body
        assert [member.is_learner for member in leader.services.cluster.members if member.peer_urls == URLS[name]] == [
            True
        ]


@pytest.mark.parametrize(("admitted_id", "needs_operator"), [(0, True), (4, False)])
def test_only_a_learner_that_has_not_joined_by_itself_is_left_to_the_operator(admitted_id, needs_operator) -> None:
    refusal = refusal_of(make_applicant("m4", "m4", size=5), Roster(WITH_LEARNER, {1, 2, 3, 4}), admitted_id)
    assert "m3 is still a learner" in refusal
    assert ("promote or remove it" in refusal) is needs_operator
