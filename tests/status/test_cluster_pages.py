"""The /status/members and /status/watches endpoints, which the status page uses."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from dualmode import Client
from dualmode.member.cluster.overview import rows
from dualmode.peer.failures import Failure
from dualmode.peer.member import Member
from dualmode.peer.member_state import MemberState
from tests.harness.cluster import Cluster
from tests.harness.servers import start_dualmode
from tests.harness.waiting import eventually

pytestmark = pytest.mark.slow


def test_each_row_reports_the_known_state_of_a_member() -> None:
    """Member 10 is the leader and builds the rows, at commit index 8.

    The others' lag is measured against that: etcd (11) reports no state, but has replicated up to 6. The leader has
    applied 5 and trails member 13's 9. The numbers of `MemberState` start with the applied index.
    """
    names = ("dualmode", "etcd", "gone", "new")
    members = [Member(number, (), name, is_learner=name == "new") for number, name in enumerate(names, 10)]
    behind, ahead = MemberState("3.6.0", 5, 3, 2, 0), MemberState("3.6.0", 9, 3, 2, 0)
    states = {10: behind, 11: None, 12: Failure("no response"), 13: ahead}
    by_name = {row["name"]: row for row in rows(members, states, 10, 10, {11: 6}, 8)}
    assert {name: row.get("behind") for name, row in by_name.items()} == {
        "dualmode": 4,
        "etcd": 2,
        "gone": None,
        "new": 0,
    }
    assert {name: row["fault"] for name, row in by_name.items() if row["fault"]} == {"gone": "no response"}
    assert [row["role"] for row in by_name.values()] == ["leader", "follower", "follower", "learner"]
    assert [row["id"] for row in by_name.values()] == ["a", "b", "c", "d"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.start_new({"m1": "dualmode", "m2": "dualmode", "m3": "etcd"})
        yield cluster


def status_rows(cluster: Cluster, page: str = "members") -> dict[str, Any]:
    """Return the rows of m1's status endpoint by member name."""
    response = httpx.get(f"http://{cluster.members['m1'].target}/status/{page}", timeout=10)
    assert response.status_code == 200
    return {row["name"]: row for row in response.json()["members"]}


@pytest.mark.interop
def test_a_mixed_cluster_lists_its_members_and_watches(cluster: Cluster) -> None:
    """m1 and m2 run dualmode. m3 runs etcd, which reports neither its size nor its watches. Keys are in base64."""

    def rows_without_faults() -> dict[str, Any] | None:
        found = status_rows(cluster)  # The cached rows may be from another test, which suspends a member.
        return found if [row["fault"] for row in found.values()] == ["", "", ""] else None

    found = eventually(rows_without_faults, "all three members respond")
    assert {name for name, row in found.items() if "size_bytes" in row} == {"m1", "m2"}
    with Client(cluster.members["m2"].target) as client, client.watch("a/", prefix=True):
        watches = eventually(lambda: status_rows(cluster, "watches")["m2"]["watches"], "the watch is listed")
    assert [(row["key"], row["range_end"], row["count"]) for row in watches] == [("YS8=", "YTA=", 1)]
    assert status_rows(cluster, "watches")["m3"]["watches"] is None


@pytest.mark.interop
def test_a_hung_member_is_reported_promptly(cluster: Cluster) -> None:
    member = cluster.members["m2"]
    member.signal(signal.SIGSTOP)
    started_at = time.monotonic()
    try:
        eventually(lambda: status_rows(cluster)["m2"]["fault"], "m2 hangs", 3)
        assert not status_rows(cluster)["m1"]["fault"]
        assert time.monotonic() - started_at < 5, "a hung member must not delay the status requests"
    finally:
        member.signal(signal.SIGCONT)


def test_with_authentication_the_member_list_requires_a_user_and_the_watch_list_requires_root(tmp_path: Path) -> None:
    with start_dualmode(tmp_path, flags=("--bcrypt-cost=4",)) as server, Client(server.url) as client:
        for name in ("root", "reader"):
            client.users.add(name, "p")
        client.users.add_role("root")
        client.users.grant_role("root", "root")
        client.users.enable()
        allowed = {}
        for name in ("", "reader", "root"):
            login = httpx.post(f"{server.url}/v3/auth/authenticate", json={"name": name, "password": "p"}).json()
            fields = {"authorization": login.get("token", "")} if name else {}
            responses = [httpx.get(f"{server.url}/status/{page}", headers=fields) for page in ("members", "watches")]
            allowed[name] = [response.status_code for response in responses]
        assert allowed == {"": [400, 400], "reader": [200, 403], "root": [200, 200]}
        assert httpx.post(f"{server.url}/status/members").status_code == 405
