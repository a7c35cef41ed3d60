"""Rate limits over every transport: a greedy client gets only its allowance, and others are unaffected."""

from __future__ import annotations

import http.client
import json
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import httpx
import pytest

from dualmode.api import etcdserverpb
from tests.interop.grpc_client import Client
from tests.interop.servers import Server, start_dualmode, start_proxy
from tests.interop.test_auth import Side
from tests.interop.websocket import WebSocketClient

pytestmark = pytest.mark.interop
PER_SECOND = 10
#: docs/limits.md has the figures of two.
SECONDS = 1.0
#: Makes one request and returns its status code and retry delay.
Ask = Callable[[], tuple[int, float]]


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    flags = ("--bcrypt-cost=4", f"--max-requests-per-second={PER_SECOND}", "--log-outputs=stderr")
    with start_dualmode(tmp_path_factory.mktemp("member"), flags=flags) as server:
        side = Side(server)
        side.ask("", "RoleAdd", name="all")
        side.ask("", "RoleGrantPermission", name="all", perm={"permType": 2, "key": b"\0", "range_end": b"\0"})
        for name in ("root", "greedy", "modest"):
            side.ask("", "UserAdd", name=name, password="p")
            side.ask("", "UserGrantRole", user=name, role="root" if name == "root" else "all")
        side.ask("", "AuthEnable")
        side.close()
        yield server


@pytest.fixture(scope="module")
def proxy(member: Server, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with start_proxy(tmp_path_factory.mktemp("proxy"), member.url) as server:
        yield server


def over_grpc(server: Server, user: str) -> Ask:
    client = Client(server.target)
    metadata = [("token", client.Authenticate(name=user, password="p").token)]
    call = client.channel.unary_unary("/etcdserverpb.KV/Range")
    request = etcdserverpb.RangeRequest(key=b"a").SerializeToString()

    def ask() -> tuple[int, float]:
        try:
            call(request, metadata=metadata, timeout=10)
        except grpc.RpcError as error:
            return error.code().value[0], int(dict(error.trailing_metadata())["grpc-retry-pushback-ms"]) / 1000
        return 0, 0.0

    return ask


def over_json(server: Server, user: str) -> Ask:
    connection = http.client.HTTPConnection(server.target, timeout=10)

    def post(path: str, body: object, token: str = "") -> tuple[http.client.HTTPResponse, dict[str, object]]:
        connection.request("POST", path, json.dumps(body), {"authorization": token} if token else {})
        response = connection.getresponse()
        return response, json.loads(response.read())

    token = str(post("/v3/auth/authenticate", {"name": user, "password": "p"})[1]["token"])

    def ask() -> tuple[int, float]:
        response, answer = post("/v3/kv/range", {"key": "YQ=="}, token)
        assert response.status == (429 if "code" in answer else 200)
        return int(str(answer.get("code", 0))), float(response.headers.get("retry-after", 0))

    return ask


def count(ask: Ask, codes: Counter[int], pause_seconds: float = 0.0) -> None:
    """Send requests continuously for a fixed time and count the outcomes."""
    end = time.monotonic() + SECONDS
    while time.monotonic() < end:
        code, wait_seconds = ask()
        codes[code] += 1
        assert (wait_seconds > 0) is (code != 0)
        time.sleep(pause_seconds)


@pytest.mark.parametrize("way", [over_grpc, over_json], ids=["grpc", "json"])
@pytest.mark.parametrize("through", ["member", "proxy"])
def test_each_client_gets_its_own_allowance(
    request: pytest.FixtureRequest, way: Callable[..., Ask], through: str
) -> None:
    server: Server = request.getfixturevalue(through)
    greedy, modest = Counter[int](), Counter[int]()
    threads = [threading.Thread(target=count, args=(way(server, "greedy"), greedy)) for _ in range(2)]
    for thread in threads:
        thread.start()
    count(way(server, "modest"), modest, 2 / PER_SECOND)
    for thread in threads:
        thread.join()
    print(f"{through}, {way.__name__}: greedy {greedy[0]} of {greedy.total()}, modest {modest[0]} of {modest.total()}")
    assert modest.keys() == {0}
    assert greedy.keys() == {0, 8}, "8 is RESOURCE_EXHAUSTED"
    assert greedy[0] <= PER_SECOND * (SECONDS + 2), "what the seconds bring, and one ahead"
    assert greedy[0] >= PER_SECOND


def statuses(server: Server, address: str, requests: int) -> Counter[int]:
    """Count the statuses of sequential reads from one address."""
    found = Counter[int]()
    connection = http.client.HTTPConnection(server.target, timeout=10, source_address=(address, 0))
    for _ in range(requests):
        connection.request("POST", "/v3/kv/range", '{"key":"YQ=="}')
        response = connection.getresponse()
        response.read()
        found[response.status] += 1
    connection.close()
    return found


def test_a_proxy_limits_each_client_separately_and_members_trust_it(tmp_path: Path) -> None:
    """Without authentication, the member would count all of the proxy's clients as one."""
    flags = ("--max-requests-per-second=5",)
    with (
        start_dualmode(tmp_path, flags=(*flags, "--unlimited-clients=127.0.0.1")) as member,
        start_proxy(tmp_path, member.url, flags=flags) as proxy,
    ):
        for server in (member, proxy):
            assert statuses(server, "127.0.0.2", 100).keys() == {200, 429}
            assert statuses(server, "127.0.0.3", 5) == {200: 5}
        page = http.client.HTTPConnection(proxy.target, timeout=10)
        page.request("GET", "/proxy/metrics")
        assert b'dualmode_requests_refused_total{limit="max-requests-per-second"} 9' in page.getresponse().read()
        page.close()


def test_cross_origin_and_websocket_clients_see_rate_limit_errors(tmp_path: Path) -> None:
    """A cross-origin page cannot read a response that lacks CORS headers."""
    with start_dualmode(tmp_path, flags=("--max-bytes-per-second=1", "--cors=http://page")) as member:
        headers = {"origin": "http://page"}
        answers = [httpx.post(f"{member.url}/v3/kv/range", json={"key": "YQ=="}, headers=headers) for _ in range(2)]
        assert [answer.status_code for answer in answers] == [200, 429], "the first one is owed for minutes"
        assert {answer.headers["access-control-allow-origin"] for answer in answers} == {"http://page"}
        with WebSocketClient(member.target, "/v3/watch", ("origin", "http://page")) as socket:
            assert "--max-bytes-per-second" in str(socket.next_text())


@pytest.mark.parametrize("limit", ["--max-requests-per-second=500", "--max-bytes-per-second=1000000"])
def test_a_proxy_with_a_limit_forwards_grpc_calls(member: Server, tmp_path: Path, limit: str) -> None:
    with start_proxy(tmp_path, member.url, flags=(limit,)) as limited:
        assert over_grpc(limited, "root")() == (0, 0.0)
