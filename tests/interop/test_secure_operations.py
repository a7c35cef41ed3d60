"""Revocation and draining on three members with mutual TLS and authentication, at a follower and through a proxy."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import grpc
import pytest

from tests.interop.clusters.cluster import eventually
from tests.interop.secure_cluster import Caller, Node, SecureCluster, secure_cluster

pytestmark = [pytest.mark.interop, pytest.mark.slow]

PUT, WATCH = "etcdserverpb.KV/Put", "etcdserverpb.Watch/Watch"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecureCluster]:
    directory = tmp_path_factory.mktemp("secure")
    with secure_cluster(directory, lambda name: ("--enforce-revocation", "--drain-delay=1h")) as running:
        yield running


@pytest.fixture(params=["follower", "proxy"])
def node(request: pytest.FixtureRequest, cluster: SecureCluster) -> Node:
    return cluster.nodes[request.param]


def logged_in(cluster: SecureCluster, node: Node, name: str, pair: tuple[str, str] | None = None) -> Caller:
    """Return a connection with a token, after a read that makes sure the node has applied all changes so far."""
    caller = cluster.connect(node, pair).log_in(name, f"{name}-password")
    caller("etcdserverpb.KV/Range", key=f"{name}/a".encode())
    return caller


def watch(caller: Caller, *keys: bytes) -> Any:
    """Watch `keys` on one stream, with the IDs 1, 2 and so on."""
    requests = [{"create_request": {"key": key, "watch_id": number}} for number, key in enumerate(keys, 1)]
    responses = caller.stream(WATCH, *requests)
    for _ in keys:
        created = next(responses)
        assert (created.created, created.canceled) == (True, False)
    return responses


def test_a_revoked_permission_cancels_only_its_watch(cluster: SecureCluster, node: Node) -> None:
    name = f"reader{node.port}"
    kept, lost = f"{name}/a".encode(), f"{name}/b".encode()
    cluster.add_user(name, kept, lost)
    streams = [watch(logged_in(cluster, node, name), kept, lost) for _ in range(2)]
    # A new password invalidates the tokens, but the user keeps its permissions and so its watches.
    cluster.root("etcdserverpb.Auth/UserChangePassword", name=name, password="new")
    cluster.root("etcdserverpb.Auth/RoleRevokePermission", role=name, key=lost, range_end=lost + b"\xff")
    for responses in streams:
        canceled = next(responses)
        assert (canceled.watch_id, canceled.canceled) == (2, True)
        assert "permission denied" in canceled.cancel_reason
    for key in (lost, kept):
        cluster.root(PUT, key=key)
    for responses in streams:
        assert [event.kv.key for event in next(responses).events] == [kept]


def test_a_deleted_user_loses_watches_and_election_observers(cluster: SecureCluster, node: Node) -> None:
    name = f"leaver{node.port}"
    prefix = f"{name}/a".encode()
    cluster.add_user(name, prefix)
    caller = logged_in(cluster, node, name)
    cluster.root("v3electionpb.Election/Campaign", name=prefix, value=b"first")
    observer = caller.stream("v3electionpb.Election/Observe", {"name": prefix}, keep_open=False)
    assert next(observer).kv.value == b"first"
    responses = watch(caller, prefix)
    # The status page lists the watch behind the observer as the client's own.
    url = f"https://127.0.0.1:{cluster.nodes['follower'].port}/status/watches"
    assert cluster.http.get(url, headers={"authorization": cluster.root.token}).text.count(f'"{name}"') == 2

    cluster.root("etcdserverpb.Auth/UserDelete", name=name)
    assert next(responses).canceled
    with pytest.raises(grpc.RpcError, match="permission denied"):
        next(observer)


@pytest.mark.parametrize("cause", ["revoked", "expired"])
def test_an_invalid_certificate_loses_its_connections(cluster: SecureCluster, cause: str) -> None:
    key = f"{cause}/a".encode()
    cluster.add_user(cause, key)
    nodes = [cluster.nodes["follower"], cluster.nodes["proxy"]]
    bystanders = [logged_in(cluster, node, cause) for node in nodes]
    kept = [watch(caller, key) for caller in bystanders]
    pair = cluster.issue(cause, not_after=datetime.now(UTC) + timedelta(seconds=6 if cause == "expired" else 3600))
    lost = []
    for node, bystander in zip(nodes, bystanders, strict=True):
        caller = cluster.connect(node, pair)
        caller.token = bystander.token
        lost.append(watch(caller, key))
    if cause == "revoked":
        cluster.revoke(pair[0])
    for node, responses in zip(nodes, lost, strict=True):
        with pytest.raises(grpc.RpcError) as raised:
            next(responses)
        assert raised.value.code() is grpc.StatusCode.UNAVAILABLE
        assert any(line["msg"] == "closed connection" and cause in line["error"] for line in cluster.log_of(node))
    cluster.root(PUT, key=key)
    assert all(next(responses).events for responses in kept)


def test_a_draining_node_fails_readiness_and_keeps_serving(cluster: SecureCluster, node: Node) -> None:
    name = f"drained{node.port}"
    key = f"{name}/a".encode()
    cluster.add_user(name, key)
    caller = logged_in(cluster, node, name)
    responses = watch(caller, key)

    def status(path: str) -> int:
        return cluster.http.get(f"https://127.0.0.1:{node.port}{path}").status_code

    assert (status("/readyz"), status("/health"), caller("grpc.health.v1.Health/Check").status) == (200, 200, 1)
    os.kill(node.process.pid, signal.SIGTERM)
    try:
        eventually(lambda: status("/readyz") == 503, "readiness fails")
        assert (status("/health"), caller("grpc.health.v1.Health/Check").status) == (503, 2)
        assert (status("/livez"), status("/health?serializable=true")) == (200, 200)
        logged_in(cluster, node, name)(PUT, key=key)
        assert next(responses).events
    finally:
        node.process.kill()
        node.process.start()
        cluster.nodes["proxy"].process.wait_ready()
