"""WebSockets on the JSON gateway's paths, compared with etcd."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from wsproto.events import CloseConnection, Pong

from dualmode.api import authpb
from tests.harness.grpc_client import Client, connect, reset_servers
from tests.harness.json_client import b64
from tests.harness.server_under_test import IS_DUALMODE, start_server_under_test
from tests.harness.servers import Server
from tests.harness.websocket import WebSocketClient
from tests.system.interop.server_pool import ServerPool

pytestmark = pytest.mark.interop


@pytest.fixture(params=["tested", "proxy"])
def servers(request: pytest.FixtureRequest, server_pool: ServerPool) -> tuple[Server, Server]:
    """etcd, and either the tested server or a dualmode proxy in front of another etcd."""
    pair = server_pool.etcd(), server_pool.tested() if request.param == "tested" else server_pool.proxy()
    with ExitStack() as stack:
        reset_servers(*(stack.enter_context(connect(server)) for server in pair))
    return pair


def normalize(response: Any) -> Any:
    """Return a response without its server-specific fields."""
    header = response.get("result", response).get("header", {})
    for name in ("cluster_id", "member_id", "raft_term"):
        header.pop(name, None)
    return response


def watch_with_puts(server: Server) -> list[Any]:
    """Watch two keys on one socket, cancel one watch, request progress, and return the responses."""
    responses = []
    with connect(server) as client, WebSocketClient(server.target, "/v3/watch") as socket:
        assert socket.is_open
        for number, key in enumerate((b"a", b"b"), 1):
            socket.send_json({"create_request": {"key": b64(key), "watch_id": number, "prev_kv": True}})
            responses.append(normalize(socket.next_json()))
        for key in (b"a", b"b"):
            client.Put(key=key, value=b"1")
            responses.append(normalize(socket.next_json()))
        client.DeleteRange(key=b"a")
        responses.append(normalize(socket.next_json()))
        socket.send_json({"cancel_request": {"watch_id": 1}})
        responses.append(normalize(socket.next_json()))
        socket.ping()
        assert socket.next_event() == Pong(payload=b"are you there")
        client.Put(key=b"a", value=b"not watched")
        client.Put(key=b"b", value=b"2")
        responses.append(normalize(socket.next_json()))
        socket.send(CloseConnection(code=1000))
        assert socket.next_text() is None
    return responses


def test_a_watch_matches_etcd(servers: tuple[Server, Server]) -> None:
    """`watch_with_puts` collects 7 responses: two watches created, three events, a cancellation and one more event."""
    expected, actual = (watch_with_puts(server) for server in servers)
    assert actual == expected
    assert len(actual) == 7


def test_leases_are_kept_alive_with_one_response_per_request(servers: tuple[Server, Server]) -> None:
    responses = []
    for server in servers:
        with connect(server) as client, WebSocketClient(server.target, "/v3/lease/keepalive") as socket:
            client.LeaseGrant(ID=5, TTL=100)
            for lease in ("5", 5, 6):
                socket.send_json({"ID": lease})
                responses.append(normalize(socket.next_json()))
    assert responses[3:] == responses[:3]
    assert responses[0]["result"]["TTL"] == "100"


@pytest.mark.parametrize("path", ["/v3/watch?method=GET", "/v3/watch", "/v3/nothing"])
def test_the_handshake_accepts_any_gateway_path(servers: tuple[Server, Server], path: str) -> None:
    """The upgrade succeeds and echoes the Bearer subprotocol even for an unknown path, which then sends "Not Found"."""
    for server in servers:
        headers = ("Origin", server.url)
        with WebSocketClient(server.target, path, headers, subprotocols=("Bearer", "token")) as socket:
            assert getattr(socket.handshake_response, "subprotocol", None) == "Bearer"
            if path == "/v3/nothing":
                assert "Not Found" in (socket.next_text() or "")
                assert socket.next_text() is None


def test_a_websocket_handshake_on_health_gets_a_plain_http_response(servers: tuple[Server, Server]) -> None:
    for server in servers:
        with WebSocketClient(server.target, "/health") as socket:
            assert socket.status == 200


@pytest.mark.skipif(not IS_DUALMODE, reason="etcd 3.5.1 treats the word Bearer as part of the token")
def test_a_user_authenticates_with_a_subprotocol(tmp_path: Path) -> None:
    with start_server_under_test(tmp_path, flags=("--bcrypt-cost=4",)) as server, Client(server.target) as client:
        for name, role in (("root", "root"), ("reader", "r")):
            client.UserAdd(name=name, password="p")
            if role != "root":
                client.RoleAdd(name=role)
                client.RoleGrantPermission(name=role, perm=authpb.Permission(key=b"a"))
            client.UserGrantRole(user=name, role=role)
        client.AuthEnable()
        token = client.Authenticate(name="reader", password="p").token
        with WebSocketClient(server.target, "/v3/watch", subprotocols=("Bearer", token)) as socket:
            socket.send_json({"create_request": {"key": b64(b"a")}})
            assert socket.next_json()["result"]["created"] is True
            socket.send_json({"create_request": {"key": b64(b"b")}})
            assert "permission denied" in socket.next_json()["result"]["cancel_reason"]
            client.log_in("root", "p").Put(key=b"a", value=b"1")
            assert socket.next_json()["result"]["events"][0]["kv"]["value"] == b64(b"1")
        with WebSocketClient(server.target, "/v3/watch") as socket:
            socket.send_json({"create_request": {"key": b64(b"a")}})
            assert "user name is empty" in socket.next_json()["result"]["cancel_reason"]


def test_a_stopping_server_closes_its_websockets(tmp_path: Path) -> None:
    with start_server_under_test(tmp_path) as server:
        socket = WebSocketClient(server.target, "/v3/watch")
        socket.send_json({"create_request": {"key": b64(b"a")}})
        assert socket.next_json()["result"]["created"] is True
        server.stop()
        while socket.next_text() is not None:
            pass
        socket.close()
