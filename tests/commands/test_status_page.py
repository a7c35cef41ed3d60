"""`dualmode status-page` lends its credentials only to the holder of its URL, and only for the page's calls."""

import re
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import grpc
import httpx
import pytest

import dualmode
from dualmode.api import etcdserverpb
from dualmode.api.methods import ROWS
from dualmode.main import main
from dualmode.proxy.operator_page import PAGE_CALLS
from tests.harness.terminal_commands import running, status_page

pytestmark = pytest.mark.slow

KEY, VALUE = {"key": "a2V5"}, "dmFsdWU="
PUT = {"success": [{"request_put": {"key": "bmV3"}}]}
WEBSOCKET = {
    "connection": "Upgrade",
    "upgrade": "websocket",
    "sec-websocket-version": "13",
    "sec-websocket-key": "A" * 22 + "==",
}


@pytest.fixture(scope="module")
def member():
    with dualmode.Member(bcrypt_cost=4) as member, member.client() as client:
        client.put("key", "value")
        client.users.add("root", "password")
        client.users.grant_role("root", "root")
        client.users.enable()
        yield member


@pytest.fixture
def root(member):
    with dualmode.Client(member.url, user="root", password="password") as client:
        yield client


@contextmanager
def page_client(member, *flags, **variables):
    """Yield an HTTP client that sends the secret as the page does."""
    with status_page(f"--endpoints={member.url}", *flags, **variables) as url:
        base, _, secret = url.partition("/?secret=")
        with httpx.Client(base_url=base, headers={"dualmode-secret": secret}, timeout=30) as client:
            yield client


@contextmanager
def grpc_only_member(handle_status):
    """Yield a server that has only the Status call."""
    methods = {"Status": grpc.unary_unary_rpc_method_handler(handle_status)}
    server = grpc.server(
        ThreadPoolExecutor(2), [grpc.method_handlers_generic_handler("etcdserverpb.Maintenance", methods)]
    )
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        yield SimpleNamespace(url=f"127.0.0.1:{port}")
    finally:
        server.stop(0).wait()


@pytest.fixture(scope="module")
def page(member):
    with page_client(member, ETCDCTL_USER="root:password", ETCD_NAMESPACE="of another proxy") as client:
        yield client


def test_it_reads_and_watches_as_the_user_also_after_the_token_has_become_invalid(page, root):
    for _ in range(2):
        response = page.post("/v3/kv/range", json=KEY)
        assert VALUE in response.text
        assert not {"set-cookie", "access-control-allow-origin"} & set(response.headers)
        assert page.get("/status/watches").status_code == 200
        with page.stream("POST", "/v3/watch", json={"create_request": KEY | {"start_revision": 1}}) as watch:
            assert any(VALUE in line for line in watch.iter_lines())
        root.users.change_password("root", "password")


@pytest.mark.parametrize("is_http2", [False, True])
def test_every_route_needs_the_secret(page, is_http2):
    secret = page.headers["dualmode-secret"]
    paths = ["/", "/?secret=", "/?secret=0", "/health", "/metrics", "/status/watches", "/proxy/endpoints", "/v2/keys"]
    paths += [path for row in ROWS for path in row.json_paths]
    with httpx.Client(base_url=page.base_url, http1=not is_http2, http2=is_http2, timeout=30) as stranger:
        for path in paths:
            assert stranger.post(path, json=KEY).status_code == 403
            assert stranger.get(path, headers={"accept": "text/html"} if is_http2 else WEBSOCKET).status_code == 403
        for headers in ({"dualmode-secret": secret[:-1]}, {"dualmode-secret": ""}, {"cookie": f"secret={secret}"}):
            assert VALUE in stranger.post("/v3/kv/range", json=KEY, headers={"dualmode-secret": secret}).text
            assert stranger.post("/v3/kv/range", json=KEY, headers=headers).status_code == 403


def test_grpc_is_refused(page):
    with grpc.insecure_channel(page.base_url.netloc.decode()) as channel, pytest.raises(grpc.RpcError, match="403"):
        channel.unary_unary("/etcdserverpb.KV/Range")(b"\n\x03key", timeout=30)


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"host": "rebound.example"}, 421),
        ({"host": "localhost.example:80"}, 421),
        ({"origin": "http://127.0.0.1:1"}, 403),
        ({"origin": "null"}, 403),
        ({"host": "localhost:8000", "origin": "http://localhost:8000"}, 200),  # through a tunnel
    ],
)
def test_foreign_hosts_and_origins_are_refused_even_with_the_secret(page, headers, status):
    assert page.post("/v3/kv/range", json=KEY, headers=headers).status_code == status


def test_writes_need_the_flag_which_covers_only_keys(member, page, root):
    for path, request in (("put", KEY), ("deleterange", KEY), ("txn", PUT)):
        assert page.post(f"/v3/kv/{path}", json=request).status_code == 501
    assert [one.name for one in root.get_prefix("")] == ["key"]
    with page_client(member, "--user=root:password", "--allow-writes") as writable:
        assert writable.headers["dualmode-secret"] != page.headers["dualmode-secret"]
        writable.post("/v3/kv/txn", json=PUT).raise_for_status()
        for path in ("auth/disable", "maintenance/snapshot"):
            assert writable.post(f"/v3/{path}", json={}).status_code == 404
    assert [one.name for one in root.get_prefix("")] == ["key", "new"]


@pytest.mark.full
def test_a_token_may_come_from_the_page_or_from_the_flag(member):
    with page_client(member) as page:
        assert "user name is empty" in page.post("/v3/kv/range", json=KEY).text
        token = page.post("/v3/auth/authenticate", json={"name": "root", "password": "password"}).json()["token"]
        assert VALUE in page.post("/v3/kv/range", json=KEY, headers={"authorization": token}).text
    with page_client(member, f"--auth-jwt-token={token}") as page:
        assert VALUE in page.post("/v3/kv/range", json=KEY).text


def test_a_user_who_signs_in_on_the_page_replaces_the_operator(page, root):
    root.users.add("nobody", "password")
    token = page.post("/v3/auth/authenticate", json={"name": "nobody", "password": "password"}).json()["token"]
    assert "permission denied" in page.post("/v3/kv/range", json=KEY, headers={"authorization": token}).text
    assert page.post("/v3/kv/range", json=KEY, headers={"authorization": "invalid.1"}).status_code == 401
    assert VALUE in page.post("/v3/kv/range", json=KEY).text


@pytest.mark.full
def test_it_leaves_no_file_and_does_not_outlive_its_terminal(member, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # The tests may run under nohup.
    with running("status-page", f"--endpoints={member.url}") as process:
        signal.signal(signal.SIGHUP, before)
        assert process.stdout.readline()
        process.send_signal(signal.SIGHUP)
        assert process.wait(30) == -signal.SIGHUP
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("argument", "error"),
    [("--user=root:wrong", "authentication failed"), ("--port=65536", "--port must be"), ("word", "no arguments")],
)
def test_a_mistake_is_reported_instead_of_a_url(member, capsys, argument, error):
    assert main(["status-page", f"--endpoints={member.url}", argument], {}) != 0
    printed = capsys.readouterr()
    assert error in printed.err
    assert not printed.out


@pytest.mark.full
def test_a_port_with_only_grpc_is_healthy_and_lacks_the_overview():
    """etcd has such a port with --listen-client-http-urls. Status 404 makes the page list the members itself."""
    status = etcdserverpb.StatusResponse(header={"cluster_id": 1, "member_id": 1}, leader=1).SerializeToString()
    with grpc_only_member(lambda request, context: status) as member, page_client(member) as page:
        assert [page.get(path).status_code for path in ("/health", "/status/members")] == [200, 404]


@pytest.mark.full
def test_it_starts_for_a_user_who_may_not_read_the_status():
    """etcd 3.5.30 requires the root role for that call."""

    def refuse(request, context):
        context.abort(grpc.StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")

    with grpc_only_member(refuse) as member, page_client(member) as page:
        assert page.get("/proxy/endpoints").status_code == 200


def test_exactly_the_calls_of_the_page_are_served():
    scripts = "".join(file.read_text("utf-8") for file in Path(dualmode.__file__).parent.glob("status/**/*.js"))
    assert {f"/v3/{name}" for name in re.findall(r'(?:call\("|"/v3/)([a-z/]+)"', scripts)} == PAGE_CALLS
