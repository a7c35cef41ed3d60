"""One table of access rules, checked at a member and through every kind of proxy, over every protocol."""

from __future__ import annotations

import json
from contextlib import ExitStack, suppress

import grpc
import httpx
import pytest
from wsproto.utilities import LocalProtocolError

from tests.harness.grpc_client import connect
from tests.harness.servers import start_dualmode, start_proxy
from tests.harness.websocket import WebSocketClient

pytestmark = [pytest.mark.interop, pytest.mark.slow]

KINDS = {
    "member": (),
    "plain": (),
    "namespace": ("--namespace=ns/",),
    "read-only": ("--proxy=readonly",),
    "mapped": ("--user-credentials={users}",),
    "workers": ("--workers=2", "--cache-bytes=100000", "--max-requests-per-second=100000"),
    "tcp": ("--mode=tcp",),
}
NAMED, OTHER = "http://named.example", "http://other.example"
POLICIES = {"default": (), "strict": (f"--cors={NAMED}", "--host-whitelist=localhost,127.0.0.1")}
#: A proxy forwards ranges and puts, but serves watches itself.
CALLS = {
    "range": ("/v3/kv/range", {"key": "aw=="}),
    "watch": ("/v3/watch", {"create_request": {"key": "aw=="}}),
    "put": ("/v3/kv/put", {"key": "aw=="}),
}
ALL, READS, NONE = set(CALLS), {"range", "watch"}, set()
#: The policy, the page's origin, the credential, and the calls that succeed over JSON and over a WebSocket.
RULES = [
    ("default", None, "none", NONE, NONE),
    ("default", None, "invalid", NONE, NONE),
    ("default", None, "token", ALL, ALL),
    ("default", None, "cookie", NONE, ALL),
    ("default", "own", "token", ALL, ALL),
    ("default", "own", "cookie", NONE, ALL),
    ("default", "http://localhost:1", "token", NONE, NONE),
    ("default", "http://localhost:1", "cookie", NONE, NONE),
    ("default", OTHER, "token", NONE, NONE),
    ("default", OTHER, "cookie", NONE, NONE),
    ("default", "null", "token", NONE, NONE),
    ("default", "null", "cookie", NONE, NONE),
    ("strict", None, "token", ALL, ALL),
    ("strict", NAMED, "token", ALL, ALL),
    ("strict", NAMED, "cookie", NONE, NONE),
    ("strict", OTHER, "token", NONE, NONE),
    ("strict", OTHER, "cookie", NONE, NONE),
]


@pytest.fixture(scope="module")
def members(tmp_path_factory):
    """A member with authentication for each policy."""
    with ExitStack() as stack:
        found = {}
        for policy, flags in POLICIES.items():
            member = start_dualmode(tmp_path_factory.mktemp(policy), flags=("--bcrypt-cost=4", *flags))
            found[policy] = stack.enter_context(member)
            with connect(member) as client:
                for name in ("root", "interop-client"):
                    client.UserAdd(name=name, password="pw")
                    client.UserGrantRole(user=name, role="root")
                client.AuthEnable()
        yield found


def serve(stack, directory, members, kind, policy, certificates):
    """Return a server with `policy`. The member behind a proxy that inspects requests keeps the default policy."""
    if kind == "member":
        return members[policy]
    if kind == "tcp":
        return stack.enter_context(start_proxy(directory, members[policy].url, flags=KINDS[kind]))
    (directory / "users").write_text("interop-client:pw\n")
    flags = (*(flag.format(users=directory / "users") for flag in KINDS[kind]), *POLICIES[policy])
    tls = certificates if kind == "mapped" else None
    return stack.enter_context(start_proxy(directory, members["default"].url, tls, flags=flags))


def log_in(server):
    with connect(server) as client:
        return client.log_in("root", "pw").token


def is_success(response):
    result = response.get("result", response)
    return "header" in result and not result.get("canceled")


def permitted(server, protocol, origin=None, token="", cookie=""):
    """Return the calls that succeed. The server is addressed by another name than a proxy uses for the member."""
    target, tls = f"localhost:{server.port}", server.tls and server.tls.client_context()
    url = f"{'https' if tls else 'http'}://{target}"
    headers = {"cookie": f"a=b; token={cookie}"} if cookie else {}
    if origin:
        headers |= {"origin": url if origin == "own" else origin, "user-agent": "Mozilla/5.0"}
    if origin == NAMED:
        headers["sec-fetch-site"] = "cross-site"

    def over_websocket(path, request):
        subprotocols = ("Bearer", token) if token else ()
        with WebSocketClient(target, path, *headers.items(), subprotocols=subprotocols, tls=tls) as socket:
            with suppress(LocalProtocolError):  # the server may have refused or closed the socket already
                socket.send_json(request)
            return socket.is_open and is_success(socket.next_json())

    def over_json(path, request):
        fields = headers | ({"authorization": token} if token else {})
        with (
            httpx.Client(http1=protocol == "h1", http2=protocol == "h2", verify=tls or False, timeout=30) as client,
            client.stream("POST", url + path, json=request, headers=fields) as response,
        ):
            return response.is_success and is_success(json.loads(next(response.iter_lines())))

    succeeds = over_websocket if protocol == "websocket" else over_json
    return {name for name, call in CALLS.items() if succeeds(*call)}


def permitted_over_grpc(server, token):
    found = set()
    with connect(server) as client:
        client.token = token
        for name, call in {
            "range": lambda: client.Range(key=b"k", serializable=True),
            "watch": lambda: next(client.stream("etcdserverpb.Watch/Watch", {"create_request": {"key": b"k"}})),
            "put": lambda: client.Put(key=b"k"),
        }.items():
            try:
                if not getattr(call(), "canceled", False):
                    found.add(name)
            except grpc.RpcError:
                continue
    return found


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("kind", KINDS)
def test_every_server_follows_the_access_rules(tmp_path, members, certificates, kind, policy):
    with ExitStack() as stack:
        server = serve(stack, tmp_path, members, kind, policy, certificates.without_user())
        valid, served = log_in(server), READS if kind == "read-only" else ALL
        found, expected = {}, {}
        for _, origin, credential, over_json, over_websocket in (rule for rule in RULES if rule[0] == policy):
            token, cookie = {"token": valid, "invalid": "a.1"}.get(credential, ""), valid * (credential == "cookie")
            for protocol, calls in (("h1", over_json), ("h2", over_json), ("websocket", over_websocket)):
                found[origin, credential, protocol] = permitted(server, protocol, origin, token, cookie)
                expected[origin, credential, protocol] = calls & served
            if origin is None:
                found[origin, credential, "grpc"] = permitted_over_grpc(server, token)
                expected[origin, credential, "grpc"] = over_json & served
        assert found == expected

        tls = server.tls.client_context() if server.tls else False
        headers = {"origin": OTHER, "authorization": valid}
        response = httpx.post(f"{server.url}/v3/kv/range", json={"key": "aw=="}, headers=headers, verify=tls)
        assert "access-control-allow-origin" not in response.headers
        response = httpx.get(f"{server.url}/version", headers={"host": "other.example"}, verify=tls)
        assert response.status_code == (421 if policy == "strict" and not tls else 200)


@pytest.mark.parametrize(
    ("policy", "calls_by_origin"),
    [("default", {None: ALL, "own": ALL, OTHER: NONE, "null": NONE}), ("strict", {NAMED: ALL, OTHER: NONE})],
)
def test_another_site_cannot_use_a_browsers_certificate(tmp_path, members, certificates, policy, calls_by_origin):
    with ExitStack() as stack:
        proxy = serve(stack, tmp_path, members, "mapped", policy, certificates)
        for protocol in ("h1", "h2", "websocket"):
            assert {origin: permitted(proxy, protocol, origin) for origin in calls_by_origin} == calls_by_origin


@pytest.mark.parametrize("workers", [1, 2])
def test_root_is_exempt_from_rate_limits_on_every_connection(tmp_path, members, workers):
    flags = (f"--workers={workers}", "--max-bytes-per-second=1")
    with start_proxy(tmp_path, members["default"].url, flags=flags) as proxy:
        token = log_in(proxy)
        for _ in range(8):
            assert permitted(proxy, "h1", token=token) == ALL
            assert permitted(proxy, "websocket", token=token) == ALL
            assert permitted_over_grpc(proxy, token) == ALL
        assert any(httpx.post(f"{proxy.url}/v3/kv/range", verify=False).status_code == 429 for _ in range(100))
