"""WebSockets on the JSON gateway's paths, compared with etcd."""

from __future__ import annotations

import base64
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from wsproto.events import CloseConnection, Pong

from dualmode.api import authpb
from tests.differential.reset import call_method
from tests.interop.conftest import ServerPool
from tests.interop.grpc_client import Client, connect, reset_servers
from tests.interop.server_under_test import IS_DUALMODE, start_server_under_test
from tests.interop.servers import Server
from tests.interop.websocket import WebSocketClient

pytestmark = pytest.mark.interop


@pytest.fixture(params=["tested", "proxy"])
def servers(request: pytest.FixtureRequest, server_pool: ServerPool) -> tuple[Server, Server]:
    """etcd, and either the tested server or a dualmode proxy in front of another etcd."""
    pair = server_pool.etcd(), server_pool.tested() if request.param == "tested" else server_pool.proxy()
    with ExitStack() as stack:
        reset_servers(*(stack.enter_context(connect(server)) for server in pair))
    return pair


def encoded(key: bytes) -> str:
    return base64.b64encode(key).decode()


def plain(answer: Any) -> Any:
    """Return a response without its server-specific fields."""
    header = answer.get("result", answer).get("header", {})
    for name in ("cluster_id", "member_id", "raft_term"):
        header.pop(name, None)
    return answer


def watch_with_puts(server: Server) -> list[Any]:
    """Watch two keys on one socket, cancel one watch, request progress, and return the responses."""
    told = []
    with connect(server) as client, WebSocketClient(server.target, "/v3/watch") as socket:
        assert socket.is_open
        for number, key in enumerate((b"a", b"b"), 1):
            socket.ask({"create_request": {"key": encoded(key), "watch_id": number, "prev_kv": True}})
            told.append(plain(socket.next_json()))
        for key in (b"a", b"b"):
            client.Put(key=key, value=b"1")
            told.append(plain(socket.next_json()))
        client.DeleteRange(key=b"a")
        told.append(plain(socket.next_json()))
        socket.ask({"cancel_request": {"watch_id": 1}})
        told.append(plain(socket.next_json()))
        socket.ping()
        assert socket.next_event() == Pong(payload=b"are you there")
        client.Put(key=b"a", value=b"not heard")
        client.Put(key=b"b", value=b"2")
        told.append(plain(socket.next_json()))
        socket.send(CloseConnection(code=1000))
        assert socket.next_text() is None
    return told


def test_a_watch_matches_etcd(servers: tuple[Server, Server]) -> None:
    theirs, ours = (watch_with_puts(server) for server in servers)
    assert ours == theirs
    assert len(ours) == 7


def test_leases_are_kept_alive_one_message_each(servers: tuple[Server, Server]) -> None:
    answers = []
    for server in servers:
        with connect(server) as client, WebSocketClient(server.target, "/v3/lease/keepalive") as socket:
            client.LeaseGrant(ID=5, TTL=100)
            for lease in ("5", 5, 6):
                socket.ask({"ID": lease})
                answers.append(plain(socket.next_json()))
    assert answers[3:] == answers[:3]
    assert answers[0]["result"]["TTL"] == "100"


@pytest.mark.parametrize("path", ["/v3/watch?method=GET", "/v3/watch", "/v3/nothing"])
def test_the_handshake_accepts_any_origin_and_gateway_path(servers: tuple[Server, Server], path: str) -> None:
    headers = ("Origin", "http://a-page")
    for server in servers:
        with WebSocketClient(server.target, path, headers, subprotocols=("Bearer", "token")) as socket:
            assert getattr(socket.answer, "subprotocol", None) == "Bearer"
            if path == "/v3/nothing":
                assert "Not Found" in (socket.next_text() or "")
                assert socket.next_text() is None


def test_other_endpoints_are_not_upgraded(servers: tuple[Server, Server]) -> None:
    for server in servers:
        with WebSocketClient(server.target, "/health") as socket:
            assert socket.status == 200


@pytest.mark.skipif(not IS_DUALMODE, reason="etcd 3.5.1 takes the word Bearer for a part of the token")
def test_a_user_authenticates_with_a_subprotocol(tmp_path: Path) -> None:
    with start_server_under_test(tmp_path, flags=("--bcrypt-cost=4",)) as server, Client(server.target) as client:
        for name, role in (("root", "root"), ("reader", "r")):
            call_method(client, "UserAdd", name=name, password="p")
            if role != "root":
                call_method(client, "RoleAdd", name=role)
                call_method(client, "RoleGrantPermission", name=role, perm=authpb.Permission(key=b"a"))
            call_method(client, "UserGrantRole", user=name, role=role)
        call_method(client, "AuthEnable")
        token = call_method(client, "Authenticate", name="reader", password="p").token
        root = call_method(client, "Authenticate", name="root", password="p").token
        with WebSocketClient(server.target, "/v3/watch", subprotocols=("Bearer", token)) as socket:
            socket.ask({"create_request": {"key": encoded(b"a")}})
            assert socket.next_json()["result"]["created"] is True
            socket.ask({"create_request": {"key": encoded(b"b")}})
            assert "permission denied" in socket.next_json()["result"]["cancel_reason"]
            call_method(client, "Put", root, key=b"a", value=b"1")
            assert socket.next_json()["result"]["events"][0]["kv"]["value"] == encoded(b"1")
        with WebSocketClient(server.target, "/v3/watch") as socket:
            socket.ask({"create_request": {"key": encoded(b"a")}})
            assert "user name is empty" in socket.next_json()["result"]["cancel_reason"]


def test_a_stopping_server_closes_its_websockets(tmp_path: Path) -> None:
    with start_server_under_test(tmp_path) as server:
        socket = WebSocketClient(server.target, "/v3/watch")
        socket.ask({"create_request": {"key": encoded(b"a")}})
        assert socket.next_json()["result"]["created"] is True
        server.stop()
        while socket.next_text() is not None:
            pass
        socket.close()
