"""Clients leave a member whose disk hangs, in a cluster of three with mutual TLS, authentication and slow disks."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from dualmode import errors
from dualmode.api import etcdserverpb, v3electionpb, v3lockpb
from tests.harness import slow_disk
from tests.harness.cluster import ROOT_PASSWORD, TIMEOUT_SECONDS, Cluster
from tests.harness.grpc_client import Client, RequestFeed, once
from tests.harness.servers import make_certificates
from tests.harness.waiting import eventually

pytestmark = pytest.mark.interop

NAMES = ("a", "b", "c")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path, tls=make_certificates(tmp_path / "tls"), has_relays=False) as cluster:
        cluster.start_new({name: slow_disk.program(tmp_path / f"{name}.hung") for name in NAMES})
        cluster.enable_authentication()
        yield cluster


@contextlib.contextmanager
def hung_disk(cluster: Cluster, name: str) -> Iterator[None]:
    file = cluster.directory / f"{name}.hung"
    file.touch()
    try:
        yield
    finally:
        file.unlink()


def log_in(cluster: Cluster, name: str) -> Client:
    return cluster.connect(cluster.server(name)).log_in("root", ROOT_PASSWORD)


def put(client: Client, key: bytes) -> bool:
    """Put `key`, and return whether that succeeded within a second."""
    try:
        client.call("Put", etcdserverpb.PutRequest(key=key), timeout_seconds=1)
    except grpc.RpcError:
        return False
    return True


def requiring_leader(client: Client) -> dict[str, object]:
    """Return the options of a stream that requires a leader."""
    return {"metadata": [("token", client.token), ("hasleader", "true")], "timeout": 2 * TIMEOUT_SECONDS}


def metrics(cluster: Cluster, name: str, path: str = "/metrics") -> list[str]:
    return cluster.http.get(cluster.server(name).url + path).text.splitlines()


def endpoint_of_proxy(cluster: Cluster) -> str | None:
    """Return the name of the member that the proxy uses, or None while it changes to another."""
    endpoints = cluster.http.get(cluster.server("proxy").url + "/proxy/endpoints").json()["endpoints"]
    in_use = [one["endpoint"] for one in endpoints if one["in_use"]]
    return next((name for name in NAMES if cluster.server(name).url in in_use), None)


@pytest.mark.full
@pytest.mark.parametrize("is_leader", [True, False], ids=["leader", "follower"])
def test_a_proxy_moves_its_writes_and_watches_to_another_member(cluster: Cluster, is_leader: bool) -> None:
    cluster.launch_proxy("proxy").process.wait_ready()

    def endpoint_with_role() -> str | None:
        name = eventually(lambda: endpoint_of_proxy(cluster), "the proxy is connected")
        cluster.move_leader(name if is_leader else next(other for other in NAMES if other != name))
        return name if endpoint_of_proxy(cluster) == name else None  # The election can make the proxy move.

    hung = eventually(endpoint_with_role, "the proxy stays with its endpoint")
    client = log_in(cluster, "proxy")
    watch = client.stream(
        "etcdserverpb.Watch/Watch", {"create_request": {"key": b"key"}}, timeout_seconds=2 * TIMEOUT_SECONDS
    )
    assert next(watch).created

    with hung_disk(cluster, hung):
        eventually(lambda: put(client, b"key"), "a write through the proxy succeeds")
        assert next(watch).events[0].kv.version == 1
        no_leader = {"etcd_server_has_leader 0", "etcd_server_is_leader 0"}
        eventually(lambda: no_leader <= set(metrics(cluster, hung)), "the metrics report no leader")

    cluster.wait_until_equal()


@pytest.mark.full
def test_a_follower_ends_its_watches_but_forwards_keep_alives(cluster: Cluster) -> None:
    cluster.move_leader("a")
    client, leader = log_in(cluster, "b"), log_in(cluster, "a")
    renewal = etcdserverpb.LeaseKeepAliveRequest(ID=client.LeaseGrant(TTL=600).ID)
    renewals, watch_requests = RequestFeed(), RequestFeed()
    with contextlib.closing(renewals), contextlib.closing(watch_requests):
        renewed = client.keep_alive(renewals, **requiring_leader(client))
        watch = client.watch(watch_requests, **requiring_leader(client))
        watch_requests.send(etcdserverpb.WatchRequest(create_request={"key": b"watched"}))
        assert next(watch).created

        with hung_disk(cluster, "b"):
            leader.Put(key=b"key")
            with pytest.raises(grpc.RpcError) as ended:
                next(watch)
            assert ended.value.details() == errors.NO_LEADER.message
            renewals.send(renewal)
            assert next(renewed).TTL == 600
            assert next(client.keep_alive(once(renewal), **requiring_leader(client))).TTL == 600
            log = cluster.members["b"].running.log_since_launch
            eventually(lambda: "disk has stopped responding" in log(), "the log names the cause")

    eventually(lambda: client.Status().leader, "the member has a leader again")
    assert put(client, b"key")


@pytest.mark.full
def test_waiting_lock_and_campaign_calls_fail_and_can_be_repeated_elsewhere(cluster: Cluster) -> None:
    """They would otherwise never learn of their turn, and block all later waiters.

    A client may have repeated its call at another member, so the hung one must not delete its key when it recovers.
    """
    cluster.move_leader("a")
    client, leader = log_in(cluster, "b"), log_in(cluster, "a")
    first, second = (leader.LeaseGrant(TTL=600).ID for _ in range(2))
    requests = {
        "v3lockpb.Lock/Lock": v3lockpb.LockRequest(name=b"queue/lock", lease=second),
        "v3electionpb.Election/Campaign": v3electionpb.CampaignRequest(name=b"queue/election", lease=second),
    }
    for method, request in requests.items():
        leader(method, name=request.name, lease=first)
    waiting = [client.begin(method, request, 2 * TIMEOUT_SECONDS) for method, request in requests.items()]
    eventually(lambda: client.Range(key=b"queue/", range_end=b"queue0").count == 4, "both calls wait")

    with hung_disk(cluster, "b"):
        revision = leader.LeaseRevoke(ID=first).header.revision
        assert [call.exception().details() for call in waiting] == [errors.NO_LEADER.message] * 2
        for method, request in requests.items():
            leader.call(method, request)

    eventually(lambda: put(client, b"key"), "the member has recovered")
    assert [kv.create_revision < revision for kv in client.Range(key=b"queue/", range_end=b"queue0").kvs] == [True] * 2


@pytest.mark.full
def test_a_call_that_timed_out_does_not_release_the_lock_after_the_recovery(cluster: Cluster) -> None:
    cluster.move_leader("a")
    client, leader = log_in(cluster, "b"), log_in(cluster, "a")
    request = v3lockpb.LockRequest(name=b"lock", lease=leader.LeaseGrant(TTL=600).ID)

    with hung_disk(cluster, "b"):
        with pytest.raises(grpc.RpcError):
            client.call("v3lockpb.Lock/Lock", request, timeout_seconds=1)
        key = leader.call("v3lockpb.Lock/Lock", request).key

    for _ in range(2):  # The second write follows any deletion that the recovery has caused.
        eventually(lambda: put(client, b"key"), "the member has recovered")
    assert leader.Range(key=key).count == 1
