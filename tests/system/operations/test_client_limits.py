"""Rate limits over every transport: a greedy client gets only its allowance, and others are unaffected."""

from __future__ import annotations

import http.client
import json
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import httpx
import pytest

from dualmode.api import etcdserverpb
from tests.harness.grpc_client import Client
from tests.harness.servers import Server, start_dualmode, start_proxy
from tests.harness.websocket import WebSocketClient

pytestmark = pytest.mark.interop
PER_SECOND = 10
#: The load lasts for this many requests of the modest client, and until the greedy one has used 3 s of allowance.
LEAST_REQUESTS = 5
TIMEOUT_SECONDS = 30
#: Makes one request and returns its status code and retry delay.
SendRequest = Callable[[], tuple[int, float]]


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    flags = ("--bcrypt-cost=4", f"--max-requests-per-second={PER_SECOND}", "--log-outputs=stderr")
    with start_dualmode(tmp_path_factory.mktemp("member"), flags=flags) as server:
        admin = Client(server.target)
        admin.RoleAdd(name="all")
        admin.RoleGrantPermission(name="all", perm={"permType": 2, "key": b"\0", "range_end": b"\0"})
        for name in ("root", "greedy", "modest"):
            admin.UserAdd(name=name, password="p")
            admin.UserGrantRole(user=name, role="root" if name == "root" else "all")
        admin.AuthEnable()
        admin.close()
        yield server


@pytest.fixture(scope="module")
def proxy(member: Server, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with start_proxy(tmp_path_factory.mktemp("proxy"), member.url) as server:
        yield server


def over_grpc(server: Server, user: str) -> SendRequest:
    """Log in over gRPC, and return a function that sends one read."""
    client = Client(server.target)
    metadata = [("token", client.Authenticate(name=user, password="p").token)]
    call = client.channel.unary_unary("/etcdserverpb.KV/Range")
    request = etcdserverpb.RangeRequest(key=b"a").SerializeToString()

    def send() -> tuple[int, float]:
        try:
            call(request, metadata=metadata, timeout=10)
        except grpc.RpcError as error:
            return error.code().value[0], int(dict(error.trailing_metadata())["grpc-retry-pushback-ms"]) / 1000
        return 0, 0.0

    return send


def over_json(server: Server, user: str) -> SendRequest:
    """Log in over the JSON gateway, and return a function that sends one read."""
    connection = http.client.HTTPConnection(server.target, timeout=10)

    def post(path: str, body: object, token: str = "") -> tuple[http.client.HTTPResponse, dict[str, object]]:
        connection.request("POST", path, json.dumps(body), {"authorization": token} if token else {})
        response = connection.getresponse()
        return response, json.loads(response.read())

    token = str(post("/v3/auth/authenticate", {"name": user, "password": "p"})[1]["token"])

    def send() -> tuple[int, float]:
        response, body = post("/v3/kv/range", {"key": "YQ=="}, token)
        assert response.status == (429 if "code" in body else 200)
        return int(str(body.get("code", 0))), float(response.headers.get("retry-after", 0))

    return send


def record_codes(send: SendRequest, codes: list[int], is_over: Callable[[], bool], pause_seconds: float = 0.0) -> None:
    """Send requests until `is_over` returns True, and append their status codes to `codes`."""
    while not is_over():
        code, wait_seconds = send()
        codes.append(code)
        assert (wait_seconds > 0) is (code != 0)
        time.sleep(pause_seconds)


@pytest.mark.full
@pytest.mark.parametrize("transport", [over_grpc, over_json], ids=["grpc", "json"])
@pytest.mark.parametrize("through", ["member", "proxy"])
def test_a_greedy_client_is_rate_limited_and_a_modest_one_is_not(
    request: pytest.FixtureRequest, transport: Callable[..., SendRequest], through: str
) -> None:
    """The member allows each user PER_SECOND requests. One user sends nonstop, and the other at half that rate."""
    server: Server = request.getfixturevalue(through)
    greedy, modest, began_at = [], [], time.monotonic()

    def is_over() -> bool:
        return (
            len(modest) >= LEAST_REQUESTS and len(greedy) >= 3 * PER_SECOND
        ) or time.monotonic() > began_at + TIMEOUT_SECONDS

    with ThreadPoolExecutor(2) as pool:
        senders = [pool.submit(record_codes, transport(server, "greedy"), greedy, is_over) for _ in range(2)]
        record_codes(transport(server, "modest"), modest, is_over, 2 / PER_SECOND)
        for sender in senders:
            sender.result()
    elapsed_seconds = time.monotonic() - began_at
    assert set(modest) == {0}
    assert set(greedy) == {0}
    assert PER_SECOND <= greedy.count(0) <= PER_SECOND * (elapsed_seconds + 2), "the allowance, plus the initial burst"


def count_statuses(server: Server, address: str, requests: int) -> Counter[int]:
    """Count the statuses of sequential reads from one address."""
    counts = Counter[int]()
    connection = http.client.HTTPConnection(server.target, timeout=10, source_address=(address, 0))
    for _ in range(requests):
        connection.request("POST", "/v3/kv/range", '{"key":"YQ=="}')
        response = connection.getresponse()
        response.read()
        counts[response.status] += 1
    connection.close()
    return counts


def test_a_proxy_limits_each_client_separately_and_members_trust_it(tmp_path: Path) -> None:
    """Without authentication, limits apply per source address, so the member must exempt the proxy's address.

    `count_statuses` sends that many reads from the given address and counts their HTTP statuses.
    """
    flags = ("--max-bytes-per-second=1",)
    with (
        start_dualmode(tmp_path, flags=(*flags, "--unlimited-clients=127.0.0.1")) as member,
        start_proxy(tmp_path, member.url, flags=flags) as proxy,
    ):
        for server in (member, proxy):
            statuses = count_statuses(server, "127.0.0.2", 100)
            assert statuses.keys() == {200, 429}
            assert count_statuses(server, "127.0.0.3", 1) == {200: 1}
        connection = http.client.HTTPConnection(proxy.target, timeout=10)
        connection.request("GET", "/proxy/metrics")
        refused = b'dualmode_requests_refused_total{limit="max-bytes-per-second"} %d' % statuses[429]
        assert refused in connection.getresponse().read().splitlines()
        connection.close()


def test_cross_origin_and_websocket_clients_see_rate_limit_errors(tmp_path: Path) -> None:
    """A cross-origin page cannot read a response that lacks CORS headers."""
    with start_dualmode(tmp_path, flags=("--max-bytes-per-second=1", "--cors=http://page")) as member:
        headers = {"origin": "http://page"}
        responses = [httpx.post(f"{member.url}/v3/kv/range", json={"key": "YQ=="}, headers=headers) for _ in range(2)]
        assert [response.status_code for response in responses] == [200, 429], (
            "the first request uses up minutes of allowance"
        )
        assert {response.headers["access-control-allow-origin"] for response in responses} == {"http://page"}
        with WebSocketClient(member.target, "/v3/watch", ("origin", "http://page")) as socket:
            assert "--max-bytes-per-second" in str(socket.next_text())


@pytest.mark.parametrize("limit", ["--max-requests-per-second=500", "--max-bytes-per-second=1000000"])
def test_a_proxy_with_a_limit_forwards_grpc_calls(member: Server, tmp_path: Path, limit: str) -> None:
    with start_proxy(tmp_path, member.url, flags=(limit,)) as limited:
        assert over_grpc(limited, "root")() == (0, 0.0)  # status OK, and no retry delay
