"""Revocation, auditing and draining with mutual TLS and authentication, at a follower and through a proxy."""

from __future__ import annotations

import base64
import json
import os
import signal
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import grpc
import pytest

from tests.harness.cluster import Cluster
from tests.harness.grpc_client import Client
from tests.harness.secure_cluster import secure_cluster
from tests.harness.servers import Certificates, Server
from tests.harness.waiting import eventually
from tests.harness.websocket import WebSocketClient

pytestmark = [pytest.mark.interop, pytest.mark.slow]

PUT, WATCH = "etcdserverpb.KV/Put", "etcdserverpb.Watch/Watch"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("secure")
    flags = "--enforce-revocation", "--drain-delay=1h"
    with secure_cluster(directory, lambda name: (*flags, f"--audit-log={directory / name}.audit")) as running:
        yield running


@pytest.fixture(params=["follower", "proxy"])
def node(request: pytest.FixtureRequest, cluster: Cluster) -> Server:
    return cluster.server(request.param)


def logged_in(cluster: Cluster, node: Server, name: str, tls: Certificates | None = None) -> Client:
    """Return a connection with a token, after a read that makes sure the node has applied all changes so far."""
    client = cluster.connect(node, tls).log_in(name, f"{name}-password")
    client.Range(key=f"{name}/a".encode())
    return client


def watch(client: Client, *keys: bytes) -> Any:
    """Watch `keys` on one stream, with the IDs 1, 2 and so on."""
    requests = [{"create_request": {"key": key, "watch_id": number}} for number, key in enumerate(keys, 1)]
    responses = client.stream(WATCH, *requests)
    for _ in keys:
        created = next(responses)
        assert (created.created, created.canceled) == (True, False)
    return responses


def test_a_revoked_permission_cancels_only_its_watch(cluster: Cluster, node: Server) -> None:
    """Losing a permission cancels an open watch. `kept` is watch 1 and `lost` is watch 2."""
    name = f"reader{node.port}"
    kept, lost = f"{name}/a".encode(), f"{name}/b".encode()
    cluster.add_user(name, kept, lost)
    streams = [watch(logged_in(cluster, node, name), kept, lost) for _ in range(2)]
    cluster.root.RoleRevokePermission(role=name, key=lost, range_end=lost + b"\xff")
    for responses in streams:
        canceled = next(responses)
        assert (canceled.watch_id, canceled.canceled) == (2, True)
        assert "permission denied" in canceled.cancel_reason
    for key in (lost, kept):
        cluster.root(PUT, key=key)
    for responses in streams:
        assert [event.kv.key for event in next(responses).events] == [kept]


def test_a_deleted_user_loses_watches_and_election_observers(cluster: Cluster, node: Server) -> None:
    name = f"leaver{node.port}"
    prefix = f"{name}/a".encode()
    cluster.add_user(name, prefix)
    client = logged_in(cluster, node, name)
    cluster.root("v3electionpb.Election/Campaign", name=prefix, value=b"first")
    observer = client.stream("v3electionpb.Election/Observe", {"name": prefix}, keep_open=False)
    assert next(observer).kv.value == b"first"
    responses = watch(client, prefix)
    # The status page lists the watch behind the observer as the client's own.
    url = f"https://127.0.0.1:{cluster.server('follower').port}/status/watches"
    assert cluster.http.get(url, headers={"authorization": cluster.root.token}).text.count(f'"{name}"') == 2

    cluster.root.UserDelete(name=name)
    assert next(responses).canceled
    with pytest.raises(grpc.RpcError, match="permission denied"):
        next(observer)


@pytest.mark.parametrize("cause", ["revoked", "expired"])
def test_connections_are_closed_when_their_certificate_is_revoked_or_expires(cluster: Cluster, cause: str) -> None:
    """Connections with the affected certificate are closed. The same user's other connections keep their watches."""
    key = f"{cause}/a".encode()
    cluster.add_user(cause, key)
    nodes = [cluster.server("follower"), cluster.server("proxy")]
    bystanders = [logged_in(cluster, node, cause) for node in nodes]
    kept = [watch(client, key) for client in bystanders]
    tls = cluster.tls.for_user(
        cause, not_after=datetime.now(UTC) + timedelta(seconds=6 if cause == "expired" else 3600)
    )
    lost = []
    for node, bystander in zip(nodes, bystanders, strict=True):
        client = cluster.connect(node, tls)
        client.token = bystander.token
        lost.append(watch(client, key))
    if cause == "revoked":
        tls.write_revocation_list(tls.client_certificate)
    for node, responses in zip(nodes, lost, strict=True):
        with pytest.raises(grpc.RpcError) as raised:
            next(responses)
        assert raised.value.code() is grpc.StatusCode.UNAVAILABLE
        assert any(line["msg"] == "closed connection" and cause in line["error"] for line in node.process.log_entries())
    cluster.root(PUT, key=key)
    assert all(next(responses).events for responses in kept)


def audit_records(cluster: Cluster, node: Server, user: str, count: int) -> list[dict[str, Any]]:
    """Wait for `count` records of a user, and return them without the fields that all of them share."""
    path = cluster.directory / f"{node.process.name}.audit"

    def read() -> list[dict[str, Any]]:
        found = [record for record in map(json.loads, path.read_text().split("\n")[:-1]) if record["user"] == user]
        return found if len(found) >= count else []

    records: list[dict[str, Any]] = eventually(read, f"{count} audit records")
    for record in records:
        assert datetime.fromisoformat(record.pop("ts")) <= datetime.now(UTC)
        assert record.pop("address").startswith("127.0.0.1:")
        del record["user"]
    for secret in ("-password", "secret", base64.b64encode(b"secret").decode(), cluster.root.token):
        assert secret not in path.read_text()
    return records


def test_grpc_calls_are_audited(cluster: Cluster, node: Server) -> None:
    """The audit log has one record per call or watch, with its keys and result but no values or passwords."""
    name = f"audited{node.port}"
    key = f"{name}/a"
    cluster.add_user(name, key.encode())
    client = cluster.connect(node).log_in(name, f"{name}-password")
    revision = client(PUT, key=key.encode(), value=b"secret" * 100_000).header.revision
    client.Range(key=key.encode(), range_end=f"{key}z".encode())
    with pytest.raises(grpc.RpcError):
        client.DeleteRange(key=b"\xff")
    compare, put = (
        {"key": key.encode(), "target": "VALUE", "value": b"secret"},
        {"key": key.encode(), "value": b"secret"},
    )
    client.Txn(compare=[compare], failure=[{"request_txn": {"success": [{"request_put": put}]}}])
    responses = client.stream(WATCH, {"create_request": {"key": b"other"}}, {"create_request": {"key": key.encode()}})
    assert [next(responses).canceled for _ in range(2)] == [True, False]

    records = audit_records(cluster, node, name, 6)
    assert {record.pop("transport") for record in records} == {"grpc"}
    operations = [{"op": "compare", "key": key}, {"op": "failure.success.put", "key": key}]
    ok, after = {"result": "OK", "revision": revision}, {"revision": revision + 1}
    assert records == [
        {"method": PUT, "key": key, **ok},
        {"method": "etcdserverpb.KV/Range", "key": key, "range_end": f"{key}z", **ok},
        {"method": "etcdserverpb.KV/DeleteRange", "key_base64": "/w==", "result": "PERMISSION_DENIED"},
        {"method": "etcdserverpb.KV/Txn", "operations": operations, "result": "OK", **after, "succeeded": False},
        {"method": WATCH, "key": "other", "result": "PERMISSION_DENIED", **after},
        {"method": WATCH, "key": key, "result": "OK", **after},
    ]
    logins = [record for record in audit_records(cluster, node, "", 1) if record.get("name") == name]
    assert [(login["method"], login["result"]) for login in logins] == [("etcdserverpb.Auth/Authenticate", "OK")]


def test_json_and_websocket_calls_are_audited(cluster: Cluster, node: Server) -> None:
    name = f"browser{node.port}"
    key = f"{name}/a"
    cluster.add_user(name, key.encode())
    token = cluster.connect(node).log_in(name, f"{name}-password").token
    target, put = f"127.0.0.1:{node.port}", {"key": base64.b64encode(key.encode()).decode(), "value": "c2VjcmV0"}

    def post(path: str, **body: Any) -> Any:
        return cluster.http.post(f"https://{target}{path}", headers={"authorization": token}, **body)

    def over_websocket(path: str, message: Any) -> None:
        with WebSocketClient(target, path, subprotocols=("Bearer", token), tls=cluster.tls.client_context()) as socket:
            socket.send_json(message)
            socket.next_json()

    revision = int(post("/v3beta/kv/put", json=put).json()["header"]["revision"])
    post("/v3/kv/put", content=json.dumps({"key": "eA==", "value": "c2VjcmV0"}).encode("utf-16"))
    post("/v3/kv/put", content=b'{"key": secret}')
    cluster.http.get(f"https://{target}/status/watches?secret", headers={"authorization": token})
    over_websocket("/v3/kv/put", put)
    over_websocket("/v3/watch", {"create_request": {"key": put["key"]}})
    after = {"key": key, "result": "OK", "revision": revision + 1}
    assert audit_records(cluster, node, name, 6) == [
        {"transport": "http", "method": PUT, "key": key, "result": "OK", "revision": revision},
        {"transport": "http", "method": PUT, "key": "x", "result": "PERMISSION_DENIED"},
        {"transport": "http", "method": PUT, "unreadable": True, "result": "INVALID_ARGUMENT"},
        {"transport": "http", "method": "GET /status/watches", "result": "HTTP 403"},
        {"transport": "websocket", "method": PUT, **after},
        {"transport": "websocket", "method": WATCH, **after},
    ]


def test_padded_and_oversized_writes_are_audited_with_their_keys(cluster: Cluster, node: Server) -> None:
    """Thousands of comparisons cannot push a put out of its audit record, and a put refused for size names its key."""
    name = f"padder{node.port}"
    key = f"{name}/a"
    cluster.add_user(name, key.encode())
    client = logged_in(cluster, node, name)
    padding = [{"request_txn": {"compare": [{"key": key.encode()}] * 60}}] * 60
    client.Txn(success=[*padding, {"request_put": {"key": key.encode()}}])
    with pytest.raises(grpc.RpcError):
        client(PUT, key=key.encode(), value=bytes(3_000_000))
    _, txn, put = audit_records(cluster, node, name, 3)
    assert (txn["operations"], txn["result"]) == ([{"op": "success.put", "key": key}], "OK")
    assert (put["key"], put["result"]) == (key, "RESOURCE_EXHAUSTED")


def test_a_certificate_user_is_audited(cluster: Cluster) -> None:
    node = cluster.server("follower")
    cluster.add_user("holder", b"holder")
    client = cluster.connect(node, cluster.tls.for_user("holder"))
    cluster.connect(node).log_in("holder", "holder-password")  # the follower has now applied the new user
    client(PUT, key=b"holder")
    (record,) = audit_records(cluster, node, "holder", 1)
    assert (record["certificate"], record["result"]) == ("holder", "OK")


def test_a_draining_node_fails_readiness_and_keeps_serving(cluster: Cluster, node: Server) -> None:
    """After SIGTERM, a member or proxy keeps serving for --drain-delay (an hour here), but reports it is not ready."""
    name = f"drained{node.port}"
    key = f"{name}/a".encode()
    cluster.add_user(name, key)
    client = logged_in(cluster, node, name)
    responses = watch(client, key)

    def status(path: str) -> int:
        return cluster.http.get(f"https://127.0.0.1:{node.port}{path}").status_code

    # The gRPC health status 1 is SERVING, and 2 is NOT_SERVING.
    assert (status("/readyz"), status("/health"), client("grpc.health.v1.Health/Check").status) == (200, 200, 1)
    os.kill(node.process.pid, signal.SIGTERM)
    try:
        eventually(lambda: status("/readyz") == 503, "readiness fails")
        assert (status("/health"), client("grpc.health.v1.Health/Check").status) == (503, 2)
        assert (status("/livez"), status("/health?serializable=true")) == (200, 200)
        logged_in(cluster, node, name)(PUT, key=key)
        assert next(responses).events
    finally:
        node.process.kill()
        node.process.start()
        cluster.server("proxy").process.wait_ready()
