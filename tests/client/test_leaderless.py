"""Every client leaves a member without a leader, unless its call is meant for that member."""

from __future__ import annotations

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import httpx
import pytest

import dualmode
from dualmode.api import etcdserverpb as pb
from dualmode.backups.recording.upstream import ClusterUpstream
from dualmode.client.drivers.blocking import BlockingLink
from dualmode.ctl.invocation.global_flags import GlobalOptions
from dualmode.ctl.invocation.session import Session
from dualmode.main import main
from dualmode.runtime.backoff import Backoff
from tests.client.relay import Relay
from tests.harness.servers import free_port, start_proxy
from tests.harness.waiting import eventually

pytestmark = pytest.mark.slow


def isolate(cluster: dualmode.Cluster, member: dualmode.Member) -> None:
    cluster.isolate(member)
    with member.client() as client:
        eventually(lambda: not client.status().leader_id, "the member has no leader")


@pytest.fixture(scope="module")
def urls() -> Iterator[tuple[str, str]]:
    """The URLs of a member without a leader, where "key" is "old", and of a healthy one, where it is "new"."""
    with dualmode.Cluster(3) as cluster:
        cut, other = cluster.followers
        with cut.client() as client:
            client.put("key", "old")
        isolate(cluster, cut)
        with other.client(timeout=60) as client:
            client.put("key", "new")
        yield cut.url, other.url


@pytest.mark.parametrize(
    ("command", "output"),
    [
        ("get key", "new"),
        ("get key -w json", "bmV3"),
        ("put other 1", "OK"),
        ("del missing", "0"),
        ("lease grant 60", "granted"),
        ("user list", ""),
        ("alarm list", ""),
        ("export key", '"new"'),
        ("get key --consistency=s", "old"),
        ("get key --consistency=s -w json", "b2xk"),
    ],
)
def test_ctl_reaches_the_member_that_can_serve_its_command(urls, capfd, command: str, output: str) -> None:
    assert main(["ctl", *command.split(), f"--endpoints={','.join(urls)}"], {}) == 0
    assert output in capfd.readouterr().out


@pytest.fixture
def one_round(monkeypatch) -> None:
    """Make a call fail after one attempt at each endpoint, so that its deadline cannot pass during an attempt."""
    monkeypatch.setattr("dualmode.client.core.cluster.retry_backoff", lambda: Backoff(600.0, 600.0, lambda: 1.0))


@pytest.mark.usefixtures("one_round")
@pytest.mark.parametrize("command", ["member list", "endpoint status --cluster", "export", "put key 1"])
def test_ctl_names_the_missing_leader_rather_than_the_stopped_members(urls, capfd, command: str) -> None:
    endpoints = ",".join([urls[0], *(f"http://127.0.0.1:{free_port()}" for _ in range(2))])
    assert main(["ctl", *command.split(), f"--endpoints={endpoints}"], {})
    assert "no leader" in capfd.readouterr().err


@pytest.mark.usefixtures("one_round")
def test_a_write_that_only_found_no_leader_and_a_stopped_member_was_not_applied(urls) -> None:
    stopped = f"http://127.0.0.1:{free_port()}"
    with dualmode.Client(urls[0], stopped) as client, pytest.raises(dualmode.EtcdError, match="no leader") as caught:
        client.put("key", "1")
    assert not caught.value.may_have_left
    assert "More than half" in caught.value.__notes__[0]
    assert "onnection refused" in caught.value.__notes__[1]


def test_a_lease_is_renewed_at_a_healthy_member(urls, capfd) -> None:
    with dualmode.Client(urls[1]) as client, client.lease(600) as lease:
        assert main(["ctl", "lease", "keep-alive", "--once", f"{lease.id:x}", f"--endpoints={','.join(urls)}"], {}) == 0
        assert main(["ctl", "lease", "keep-alive", "1", f"--endpoints={urls[0]}", "--command-timeout=1s"], {})
    output, error = capfd.readouterr()
    assert ("keepalived with TTL(600)" in output, "expired" in output + error) == (True, False)


def test_calls_about_one_member_still_reach_it(urls, capfd) -> None:
    main(["ctl", "endpoint", "status", "-w", "json", f"--endpoints={','.join(urls)}"], {})
    assert [bool(one["Status"].get("leader")) for one in json.loads(capfd.readouterr().out)] == [False, True]
    with dualmode.Client(*urls) as client:
        assert (client.status().leader_id, client.get("key", serializable=True).text) == (0, "old")
        assert (client.leases(), client.endpoints[0]) == ([], urls[0])
        client.users.add_role("by-the-healthy-member")


@pytest.mark.parametrize("is_balanced", [False, True])
def test_the_backup_job_leaves_it(urls, is_balanced: bool) -> None:
    with Relay(urls[0]) as balancer:
        endpoints = [balancer.url] if is_balanced else urls
        upstream = ClusterUpstream(lambda: Session(GlobalOptions({})).cluster(BlockingLink(), *endpoints))
        with closing(upstream):
            with pytest.raises(dualmode.EtcdError, match="no leader") as caught:
                upstream.watch(0)
            balancer.redirect(urls[1])
            upstream.stop_watching(caught.value)
            upstream.watch(0)
            assert b"new" in upstream.read([b"key"], 0)[0].value


@pytest.mark.full
def test_a_proxy_moves_the_reads_that_it_has_sent_there(tmp_path) -> None:
    """The clients make one attempt each, and a member would fail it after holding it."""
    with (
        dualmode.Cluster(3, heartbeat_interval=100, election_timeout=1000) as cluster,
        start_proxy(tmp_path, ",".join(cluster.endpoints)) as proxy,
        dualmode.Client(proxy.url, timeout=60) as client,
        ThreadPoolExecutor(2) as pool,
    ):
        client.put("a", "value")
        used_id = client.status().member_id
        cluster.isolate(next(one for one in cluster.members if one.client().status().member_id == used_id))
        request = pb.RangeRequest(key=b"a")
        by_grpc = pool.submit(client.call, "/etcdserverpb.KV/Range", request, pb.RangeResponse)
        by_json = pool.submit(httpx.post, f"{proxy.url}/v3/kv/range", json={"key": "YQ=="}, timeout=60)
        assert (by_grpc.result().count, by_json.result().json()["count"]) == (1, "1")
