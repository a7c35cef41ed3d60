"""Certificate users of a proxy, in front of dualmode and etcd members with authentication enabled."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import grpc
import httpx
import pytest

from dualmode.api import authpb, etcdserverpb
from tests.harness.grpc_client import Client, RequestFeed, error_of
from tests.harness.json_client import post
from tests.harness.processes import ServerFailedError
from tests.harness.servers import Certificates, Server, make_certificates, start_dualmode, start_etcd, start_proxy
from tests.harness.waiting import eventually

pytestmark = pytest.mark.interop
#: The common name in the client certificate from `make_certificates`.
CN = "interop-client"


@pytest.fixture(scope="module")
def tls(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return make_certificates(tmp_path_factory.mktemp("tls"))


@pytest.fixture(params=[start_etcd, start_dualmode], ids=["etcd", "dualmode"])
def member(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Server]:
    """A member with two users: root, and the certificate's user, who may access the keys from a to b."""
    start: Callable[..., Server] = request.param
    with start(tmp_path, flags=("--bcrypt-cost=4",)) as server:
        enable_users(server)
        yield server


def enable_users(server: Server) -> None:
    admin = Client(server.target)
    admin.UserAdd(name="root", password="r")
    admin.UserGrantRole(user="root", role="root")
    admin.UserAdd(name=CN, password="p w")
    admin.RoleAdd(name="own")
    own = authpb.Permission(permType=authpb.Permission.READWRITE, key=b"a", range_end=b"b")
    admin.RoleGrantPermission(name="own", perm=own)
    admin.UserGrantRole(user=CN, role="own")
    admin.AuthEnable()
    admin.close()


def start_proxy_with_credentials(
    directory: Path, member: Server, tls: Certificates, credentials: str, *flags: str
) -> Server:
    file = directory / "users"
    file.write_text(credentials)
    return start_proxy(directory, member.url, tls, flags=(f"--user-credentials={file}", *flags), probe="/version")


def errors_until_success(call: Callable[[], Any]) -> set[grpc.StatusCode]:
    """Retry a call until it succeeds, and return the error codes seen."""
    codes: set[grpc.StatusCode] = set()

    def attempt() -> bool:
        try:
            call()
        except grpc.RpcError as error:
            codes.add(error.code())
            return False
        return True

    eventually(attempt, "the call succeeds")
    return codes


def test_a_certificate_identifies_a_user_over_every_transport(
    tmp_path: Path, member: Server, tls: Certificates
) -> None:
    """The proxy logs in as the client certificate's common name (CN), with the password from its credentials file.

    That user may access keys that start with "a". The limit holds for gRPC, JSON and watches.
    """
    with (
        start_proxy_with_credentials(tmp_path, member, tls, f"{CN}:p w\n") as proxy,
        Client(proxy.target, tls) as client,
    ):
        assert client.Put(key=b"a1", value=b"v").header.revision == 2
        assert error_of(client.Put, key=b"b1") == (grpc.StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")
        assert post(proxy, "/v3/kv/range", {"key": "YTE="})[1]["kvs"][0]["value"] == "dg=="
        assert post(proxy, "/v3/kv/put", {"key": "YjE="})[0] in (400, 403)
        create = etcdserverpb.WatchRequest(create_request=etcdserverpb.WatchCreateRequest(key=b"a1", start_revision=1))
        outside = etcdserverpb.WatchRequest(create_request=etcdserverpb.WatchCreateRequest(key=b"b1"))
        with ExitStack() as stack:
            call = client.watch(iter([create, outside]), timeout=10)
            stack.callback(call.cancel)
            responses = [next(call) for _ in range(3)]
        assert sum(len(response.events) for response in responses) == 1
        assert any(response.canceled and "permission denied" in response.cancel_reason for response in responses)


def watchers_at(member: Server) -> int:
    (line,) = re.findall(r"^etcd_debugging_mvcc_watcher_total (\S+)$", httpx.get(f"{member.url}/metrics").text, re.M)
    return int(float(line))


def test_identical_watches_of_a_user_are_coalesced_across_logins(tmp_path: Path, member: Server) -> None:
    """Six watches of one key, each with a different token of the same user, share one watch at the member."""
    create = etcdserverpb.WatchRequest(create_request=etcdserverpb.WatchCreateRequest(key=b"a1"))
    with start_proxy(tmp_path, member.url) as proxy, Client(proxy.target) as client, ExitStack() as stack:
        watches = []
        for _ in range(6):
            token = client.Authenticate(name=CN, password="p w").token
            feed = RequestFeed()
            feed.send(create)
            stack.callback(feed.close)
            watches.append(client.watch(feed, timeout=20, metadata=[("token", token)]))
            stack.callback(watches[-1].cancel)
            assert next(watches[-1]).created
        eventually(lambda: watchers_at(member) == 1, "there is one watch at the member")
        writer = Client(member.target).log_in(CN, "p w")
        writer.Put(key=b"a1", value=b"v")
        assert [next(watch).events[0].kv.value for watch in watches] == [b"v"] * 6
        writer.close()


def test_a_proxy_with_its_own_user_registers_itself(tmp_path: Path, member: Server) -> None:
    """With --resolver-prefix, a proxy writes its address under that prefix. Its user may write only under "a"."""
    for name, prefix, is_registered in (("permitted", "a", True), ("denied", "b", False)):
        registration_flags = ("--advertise-client-url=127.0.0.1:1", f"--resolver-prefix={prefix}", "--resolver-ttl=5")
        with start_proxy(
            tmp_path, member.url, name=name, flags=(f"--proxy-user={CN}:p w", *registration_flags)
        ) as proxy:
            message = "registered session with lease" if is_registered else "cannot register this proxy"
            eventually(lambda proxy=proxy, message=message: message in proxy.process.log_tail(), message)


def test_the_proxy_logs_in_again_when_a_member_loses_its_tokens(
    tmp_path: Path, member: Server, tls: Certificates
) -> None:
    with (
        start_proxy_with_credentials(tmp_path, member, tls, f"{CN}:p w\n") as proxy,
        Client(proxy.target, tls) as client,
    ):
        client.Put(key=b"a1", value=b"v")
        member.stop()
        member.start()
        # grpcio does not retry automatically, so an invalid token must never reach the client.
        assert errors_until_success(lambda: client.Put(key=b"a1", value=b"w")) <= {grpc.StatusCode.UNAVAILABLE}
        assert client.Range(key=b"a1").kvs[0].value == b"w"


def test_an_unlisted_certificate_user_is_refused_or_anonymous(
    tmp_path: Path, member: Server, tls: Certificates
) -> None:
    """The proxy's credentials file lacks the client certificate's common name (CN).

    By default the client is refused. With --unknown-users=anonymous, its calls are forwarded without a token.
    """
    with (
        start_proxy_with_credentials(tmp_path, member, tls, "somebody:else\n") as proxy,
        Client(proxy.target, tls) as client,
    ):
        code, text = error_of(client.Range, key=b"a1")
        assert (code, CN in text) == (grpc.StatusCode.PERMISSION_DENIED, True)
        status, body = post(proxy, "/v3/kv/range", {"key": "YTE="})
        assert (status, CN in body["message"]) == (403, True)
    anonymous = start_proxy_with_credentials(tmp_path, member, tls, "somebody:else\n", "--unknown-users=anonymous")
    with anonymous as proxy, Client(proxy.target, tls) as client:
        assert error_of(client.Range, key=b"a1") == (grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: user name is empty")


def test_a_wrong_password_in_the_proxys_credentials_file_is_reported_until_it_is_corrected(
    tmp_path: Path, member: Server, tls: Certificates
) -> None:
    with (
        start_proxy_with_credentials(tmp_path, member, tls, f"{CN}:wrong\n") as proxy,
        Client(proxy.target, tls) as client,
    ):
        code, text = error_of(client.Range, key=b"a1")
        assert code is grpc.StatusCode.PERMISSION_DENIED
        assert text.startswith(f"dualmode: cannot log in as '{CN}': ")
        (tmp_path / "users").write_text(f"{CN}:p w\n")
        assert errors_until_success(lambda: client.Range(key=b"a1")) <= {grpc.StatusCode.PERMISSION_DENIED}


def test_a_proxy_certificate_that_names_a_user_is_refused(tmp_path: Path, tls: Certificates) -> None:
    """A member would treat every client without a token as the user in the proxy certificate's common name (CN)."""
    flags = (f"--cert={tls.client_certificate}", f"--key={tls.client_key}", f"--cacert={tls.authority}")
    with pytest.raises(ServerFailedError) as raised:
        start_proxy(tmp_path, "https://127.0.0.1:1", flags=flags)
    assert f"has the CN '{CN}'" in str(raised.value)


@pytest.mark.slow
def test_no_login_cached_response_or_watch_carries_over_to_a_new_cluster(
    tmp_path: Path, member: Server, tls: Certificates
) -> None:
    """etcd does not refuse a token whose index it has yet to reach, but waits for that index."""
    with Client(member.target).log_in("root", "r") as admin:
        for _ in range(50):
            admin.Put(key=b"a")
    flags = ("--cache-bytes=100000", "--follow-any-cluster")
    with (
        start_proxy_with_credentials(tmp_path, member, tls, f"{CN}:p w", *flags) as proxy,
        Client(proxy.target, tls) as client,
    ):
        watch = client.stream("etcdserverpb.Watch/Watch", {"create_request": {"key": b"a"}}, timeout_seconds=120)
        assert next(watch).created
        assert client.Range(key=b"a", serializable=True).count == 1
        member.kill()
        member.process.command += [f"--data-dir={tmp_path / 'new'}", "--initial-cluster-token=second"]
        member.start()
        enable_users(member)
        assert watch.code() is grpc.StatusCode.UNAVAILABLE
        assert grpc.StatusCode.DEADLINE_EXCEEDED not in errors_until_success(lambda: client.Put(key=b"a2"))
        assert client.Range(key=b"a", serializable=True).count == 0
