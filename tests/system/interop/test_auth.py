"""Users, roles and permissions compared with etcd 3.5.1, including error messages.

Where a later etcd has changed its behaviour, the case states the current result and skips 3.5.1.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from dualmode.api import authpb
from dualmode.api import etcdserverpb as pb
from tests.harness.grpc_client import Client
from tests.harness.json_client import post
from tests.harness.server_under_test import IS_DUALMODE, IS_PROXY, start_server_under_test
from tests.harness.servers import ETCDCTL, Certificates, Server, make_certificates, start_etcd
from tests.system.interop.ctl import server_group_of

pytestmark = pytest.mark.interop

#: Cases where dualmode follows later etcd releases; the tests note each one.
needs_newer_than_3_5_1 = pytest.mark.skipif(not IS_DUALMODE, reason="etcd 3.5.1 predates this behaviour")

READ, WRITE, READWRITE = 0, 1, 2
FAST_BCRYPT = ("--bcrypt-cost=4",)
DENIED = "PERMISSION_DENIED etcdserver: permission denied"
OLD_REVISION = "INVALID_ARGUMENT etcdserver: revision of auth store is old"
OLD_REVISION_IN_3_5_1 = "UNKNOWN auth: revision in header is old"
EMPTY_USER_NAME = "INVALID_ARGUMENT etcdserver: user name is empty"


class MultiUserClient:
    """A connection to one server that makes each call as a given user. The user "" is anonymous."""

    def __init__(self, server: Server, tls: Certificates | None = None) -> None:
        self.server = server
        self.tokens = {"": ""}
        self._client = Client(server.target, tls)

    def call_as(self, user: str, method: str, /, **fields: Any) -> Any:
        """Make a unary call and return its response. Raises grpc.RpcError."""
        self._client.token = self.tokens[user]
        return self._client(method, **fields)

    def outcome(self, user: str, method: str, /, **fields: Any) -> str:
        """Make a call and return its outcome as server-independent text."""
        try:
            response = self.call_as(user, method, **fields)
        except grpc.RpcError as error:
            text = f"{error.code().name} {error.details()}"
            return OLD_REVISION if text == OLD_REVISION_IN_3_5_1 else text
        if method in ("Status", "MemberList", "Hash", "HashKV", "LeaseTimeToLive"):
            return "OK"
        for field in ("cluster_id", "member_id", "raft_term"):
            response.header.ClearField(field)
        return str(response)

    def log_in(self, name: str, password: str) -> None:
        self.tokens[name] = self.call_as("", "Authenticate", name=name, password=password).token

    def watch(self, user: str, key: bytes, range_end: bytes) -> str:
        """Describe the first response to a watch request."""
        self._client.token = self.tokens[user]
        responses = self._client.stream(
            "etcdserverpb.Watch/Watch", {"create_request": {"key": key, "range_end": range_end}}
        )
        first = next(responses)
        responses.cancel()
        return f"{first.created} {first.canceled} {first.watch_id} {first.cancel_reason}"

    def close(self) -> None:
        self._client.close()


@dataclass(frozen=True)
class ClientPair:
    """Clients of etcd and of the server under test."""

    etcd: MultiUserClient
    tested: MultiUserClient

    def compare_call(self, user: str, method: str, /, **fields: Any) -> str:
        """Assert that both servers respond alike, and return the outcome."""
        expected, actual = (client.outcome(user, method, **fields) for client in self.both())
        assert actual == expected, f"{method} as {user or 'an anonymous user'}: {fields}"
        return actual

    def both(self) -> tuple[MultiUserClient, MultiUserClient]:
        return self.etcd, self.tested


@pytest.fixture
def clients(tmp_path: Path) -> Iterator[ClientPair]:
    """Two servers without users."""
    with ExitStack() as stack:
        started = (start_etcd(tmp_path, flags=FAST_BCRYPT), start_server_under_test(tmp_path, flags=FAST_BCRYPT))
        pair = ClientPair(*(MultiUserClient(stack.enter_context(server)) for server in started))
        yield pair
        for client in pair.both():
            client.close()


def permission(kind: int, key: bytes, range_end: bytes = b"") -> Any:
    return authpb.Permission(permType=kind, key=key, range_end=range_end)


def test_user_and_role_management_matches_etcd(clients: ClientPair) -> None:
    """Run every user and role call, with and without a login, in an order that triggers each error."""
    no_password = authpb.UserAddOptions(no_password=True)
    steps: list[tuple[str, dict[str, Any]]] = [
        ("AuthStatus", {}),
        ("AuthDisable", {}),
        ("AuthEnable", {}),
        ("Authenticate", {"name": "root", "password": "x"}),
        ("UserAdd", {}),
        ("UserAdd", {"name": "root", "password": "r"}),
        ("UserAdd", {"name": "root", "password": "r"}),
        ("UserAdd", {"name": "cert", "options": no_password}),
        ("UserAdd", {"name": "empty"}),
        ("UserAdd", {"name": "\u00e9\u20ac", "password": "\u00e9"}),
        ("AuthEnable", {}),
        ("UserGrantRole", {"user": "nobody", "role": "root"}),
        ("UserGrantRole", {"user": "root", "role": "nothing"}),
        ("UserGrantRole", {"user": "root", "role": "root"}),
        ("UserGrantRole", {"user": "root", "role": "root"}),
        ("UserGet", {"name": "root"}),
        ("UserGet", {"name": "nobody"}),
        ("UserList", {}),
        ("RoleAdd", {}),
        ("RoleAdd", {"name": "r"}),
        ("RoleAdd", {"name": "r"}),
        ("RoleAdd", {"name": "A"}),
        ("RoleList", {}),
        ("RoleGet", {"role": "r"}),
        ("RoleGet", {"role": "nothing"}),
        ("RoleGrantPermission", {"name": "r"}),
        ("RoleGrantPermission", {"name": "nothing", "perm": permission(READ, b"k")}),
        *(
            ("RoleGrantPermission", {"name": "r", "perm": permission(*arguments)})
            for arguments in (
                (READ, b"k"),
                (WRITE, b"k"),
                (READWRITE, b"a", b"c"),
                (READ, b"a", b"d"),
                (READWRITE, b"a", b"d"),  # This adds a second permission. Only etcd would accept WRITE.
                (READ, b"a"),
                (READ, b"z", b"\0"),
            )
        ),
        ("RoleGet", {"role": "r"}),
        ("RoleRevokePermission", {"role": "r", "key": b"k", "range_end": b"l"}),
        ("RoleRevokePermission", {"role": "nothing", "key": b"k"}),
        ("RoleRevokePermission", {"role": "r", "key": b"a", "range_end": b"d"}),
        ("RoleGet", {"role": "r"}),
        ("UserGrantRole", {"user": "cert", "role": "r"}),
        ("UserGrantRole", {"user": "cert", "role": "A"}),
        ("UserGet", {"name": "cert"}),
        ("UserRevokeRole", {"name": "nobody", "role": "r"}),
        ("UserRevokeRole", {"name": "cert", "role": "nothing"}),
        ("UserRevokeRole", {"name": "cert", "role": "r"}),
        ("UserChangePassword", {"name": "nobody", "password": "x"}),
        ("UserChangePassword", {"name": "cert", "password": ""}),  # Only etcd would accept and discard a password.
        ("RoleDelete", {"role": "nothing"}),
        ("RoleDelete", {"role": "A"}),
        ("UserGet", {"name": "cert"}),
        ("UserDelete", {"name": "nobody"}),
        ("AuthStatus", {}),
    ]
    for method, fields in steps:
        clients.compare_call("", method, **fields)
    clients.compare_call("", "AuthEnable")
    for name, password in (("root", ""), ("root", "R"), ("nobody", "x"), ("cert", "x"), ("empty", "x"), ("", "")):
        clients.compare_call("", "Authenticate", name=name, password=password)
    for client in clients.both():
        for name, password in (("root", "r"), ("\u00e9\u20ac", "\u00e9")):
            client.log_in(name, password)
            assert len(client.tokens[name].partition(".")[0]) == 16
    for method, fields in (
        ("AuthStatus", {}),
        ("AuthEnable", {}),
        ("UserDelete", {"name": "root"}),
        ("RoleDelete", {"role": "root"}),
        ("UserRevokeRole", {"name": "root", "role": "root"}),
        ("UserChangePassword", {"name": "empty", "password": ""}),
        ("Authenticate", {"name": "empty", "password": ""}),
        ("UserGet", {"name": "root"}),
        ("UserDelete", {"name": "cert"}),
        ("UserList", {}),
        ("AuthStatus", {}),
        ("AuthDisable", {}),
    ):
        clients.compare_call("root", method, **fields)
    clients.compare_call("", "AuthStatus")
    clients.compare_call("", "UserDelete", name="root")


#: Users with one role each; '' is the anonymous user.
USERS: dict[str, list[Any]] = {
    "reader": [permission(READ, b"b", b"d")],
    "writer": [permission(WRITE, b"b", b"d")],
    "both": [permission(READWRITE, b"b", b"c"), permission(READWRITE, b"c", b"d"), permission(READWRITE, b"f")],
    "tail": [permission(READWRITE, b"c", b"\0")],
    "all": [permission(READWRITE, b"\0", b"\0")],
    "none": [],
}
RANGES = [
    (b"b", b""),
    (b"a", b""),
    (b"d", b""),
    (b"f", b""),
    (b"zz", b""),
    (b"b", b"d"),
    (b"b", b"c\0"),
    (b"b", b"e"),
    (b"b", b"\0"),
    (b"c", b"\0"),
    (b"d", b"\0"),
    (b"a", b"c"),
    (b"f", b"f\0"),
    (b"f", b"g"),
    (b"\0", b"\0"),
]


def set_up_users(clients: ClientPair) -> None:
    """Store a few keys, add root and `USERS`, enable authentication, and log everyone in."""
    for client in clients.both():
        for key in (b"a", b"b", b"c", b"d", b"f"):
            client.call_as("", "Put", key=key, value=b"v")
        client.call_as("", "UserAdd", name="root", password="r")
        client.call_as("", "UserGrantRole", user="root", role="root")
        for name, permissions in USERS.items():
            client.call_as("", "UserAdd", name=name, password=name)
            client.call_as("", "RoleAdd", name=name + "s")
            client.call_as("", "UserGrantRole", user=name, role=name + "s")
            for granted in permissions:
                client.call_as("", "RoleGrantPermission", name=name + "s", perm=granted)
        client.call_as("", "AuthEnable")
        client.log_in("root", "r")
        for name in USERS:
            client.log_in(name, name)


def operations(key: bytes, range_end: bytes) -> Iterator[tuple[str, dict[str, Any]]]:
    """List the operations on a range, alone and in transactions, that 3.5.1 authorizes as current etcd does."""
    reading = pb.RangeRequest(key=key, range_end=range_end)
    deleting = pb.DeleteRangeRequest(key=key, range_end=range_end)
    compare = pb.Compare(key=key, range_end=range_end, target=0, result=1, version=0)
    yield "Range", {"key": key, "range_end": range_end}
    yield "Range", {"key": key, "range_end": range_end, "serializable": True, "count_only": True}
    yield "Txn", {"compare": [compare], "success": [], "failure": []}
    yield "Txn", {"success": [pb.RequestOp(request_range=reading)]}
    yield "Txn", {"failure": [pb.RequestOp(request_range=reading)]}
    for previous in (False, True):
        deleting = pb.DeleteRangeRequest(key=key, range_end=range_end, prev_kv=previous)
        yield "DeleteRange", {"key": key, "range_end": range_end, "prev_kv": previous}
        yield "Txn", {"failure": [pb.RequestOp(request_delete_range=deleting)]}
        yield "Txn", {"success": [pb.RequestOp(request_delete_range=deleting)]}
    if not range_end:
        yield "Put", {"key": key, "value": b"v"}
        yield "Put", {"key": key, "value": b"v", "prev_kv": True}
        yield "Txn", {"compare": [compare], "success": [pb.RequestOp(request_put=pb.PutRequest(key=key))]}
        yield "Txn", {"failure": [pb.RequestOp(request_put=pb.PutRequest(key=key))]}


@needs_newer_than_3_5_1
def test_permission_checks_match_etcd(clients: ClientPair) -> None:
    """Every operation on every range has the same outcome on both servers, for each user ("" is anonymous).

    `watch` describes its first response as "created canceled watch_id cancel_reason".
    """
    set_up_users(clients)
    for user in ("", "root", *USERS):
        for key, range_end in RANGES:
            for method, fields in operations(key, range_end):
                if method == "Txn" and not user and not any(fields.values()):
                    continue
                clients.compare_call(user, method, **fields)
            if range_end != b"\0":
                expected, actual = (client.watch(user, key, range_end) for client in clients.both())
                # etcd 3.5.1 cancels with the first free ID and always reports permission denied.
                assert actual[: len("True True")] == expected[: len("True True")], (user, key, range_end)
                assert actual.startswith(("True False 0", "True True -1 rpc error: code = "))


def nested(operation: Any) -> dict[str, Any]:
    return {"success": [pb.RequestOp(request_txn=pb.TxnRequest(failure=[operation]))]}


@needs_newer_than_3_5_1
def test_authorization_gaps_of_etcd_3_5_1_are_closed(clients: ClientPair) -> None:
    """dualmode includes the fixes for etcd's 2026 advisories and earlier ones; 3.5.1 allows most of these calls.

    No user here may access key a. "both" reads and writes [b, d), "writer" only writes it, and "" is anonymous.
    """
    set_up_users(clients)
    for client in clients.both():
        client.call_as("root", "LeaseGrant", ID=7, TTL=1000)
        client.call_as("root", "Put", key=b"a", value=b"v", lease=7)
    tested = clients.tested
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"a"))
    read = pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))
    previous = pb.RequestOp(request_put=pb.PutRequest(key=b"b", prev_kv=True))
    leased = pb.RequestOp(request_put=pb.PutRequest(key=b"b", lease=7))
    for user, method, fields in (
        # CVE-2026-33343
        ("both", "Txn", nested(put)),
        ("both", "Txn", nested(read)),
        ("both", "Txn", nested(pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"a")))),
        ("both", "Txn", {"failure": [pb.RequestOp(request_txn=pb.TxnRequest(compare=[pb.Compare(key=b"a")]))]}),
        # pull requests 21681 and 21685
        ("writer", "Txn", {"success": [previous]}),
        ("both", "Txn", {"success": [leased]}),
        # read permission on the keys of a lease
        ("both", "LeaseTimeToLive", {"ID": 7, "keys": True}),
        # root only
        ("both", "Compact", {"revision": 1}),
        ("both", "Alarm", {"action": 1, "alarm": 1}),
        ("both", "MoveLeader", {"targetID": 1}),
        ("both", "Hash", {}),
        ("both", "HashKV", {}),
        ("both", "Defragment", {}),
    ):
        assert tested.outcome(user, method, **fields) == DENIED, (method, fields)
    # CVE-2026-33413
    for method in ("LeaseGrant", "LeaseRevoke", "LeaseTimeToLive", "LeaseLeases", "MemberList", "Status", "Alarm"):
        assert tested.outcome("", method) == EMPTY_USER_NAME, method
    for method in ("Compact", "Hash", "HashKV", "Defragment", "MoveLeader"):
        assert tested.outcome("", method) == EMPTY_USER_NAME, method
    # GHSA-xg4h-6gfc-h4m8
    for key in (b"b", b"c", b"", b"\0"):
        assert DENIED.split(" ", 1)[1] in tested.watch("both", key, b"\0")
    assert tested.watch("tail", b"c", b"\0").startswith("True False")
    assert tested.watch("all", b"", b"\0").startswith("True False")
    # etcd 3.7: the authentication status is available without a login
    assert tested.call_as("", "AuthStatus").enabled


@needs_newer_than_3_5_1
def test_a_permission_with_an_empty_key_or_a_reversed_range_is_refused(clients: ClientPair) -> None:
    for invalid in (permission(READ, b""), permission(READ, b"", b"\0"), permission(READ, b"b", b"a")):
        outcome = clients.tested.outcome("", "RoleGrantPermission", name="r", perm=invalid)
        assert outcome == "INVALID_ARGUMENT etcdserver: invalid auth management"


def test_token_invalidation_matches_etcd(clients: ClientPair) -> None:
    """A password change or a user's deletion invalidates tokens, and a revoked permission applies immediately.

    "both" and "all" are users. `compare_call` calls both servers as a user and asserts the same outcome.
    """
    set_up_users(clients)
    clients.compare_call("both", "Range", key=b"b")
    for client in clients.both():
        client.call_as("root", "UserChangePassword", name="both", password="new")
        client.call_as("root", "UserDelete", name="all")
    assert clients.compare_call("both", "Range", key=b"b") == "UNAUTHENTICATED etcdserver: invalid auth token"
    clients.compare_call("both", "Put", key=b"b")
    clients.compare_call("all", "Range", key=b"b")
    for client in clients.both():
        client.log_in("both", "new")
        client.call_as("root", "RoleRevokePermission", role="boths", key=b"b", range_end=b"c")
    assert clients.compare_call("both", "Range", key=b"b") == DENIED
    assert clients.compare_call("both", "Range", key=b"c").startswith("header")


@pytest.mark.full
def test_etcdctl_output_matches_etcd_with_authentication(clients: ClientPair) -> None:
    """Compare etcdctl's output for common commands."""
    etcd, tested = (client.server for client in clients.both())
    pair = server_group_of(ETCDCTL, etcd=etcd, tested=tested)
    pair.reset()
    for step, stdin in (
        ("user add root --interactive=false", "secret\n"),
        ("user add alice:wonder", None),
        ("user add cert --no-password", None),
        ("role add r", None),
        ("role grant-permission r readwrite a", None),
        ("role grant-permission r read --prefix b", None),
        ("role grant-permission r write --from-key x", None),
        ("role get r", None),
        ("role revoke-permission r a", None),
        ("role revoke-permission r a", None),
        ("role grant-permission r readwrite a c", None),
        ("user grant-role alice r", None),
        ("user grant-role root root", None),
        ("user get alice --detail", None),
        ("user list", None),
        ("role list", None),
        ("put a 1", None),
        ("auth enable", None),
        ("put a 1", None),
        ("--user alice:wonder put a 2", None),
        ("--user alice --password wonder get a", None),
        ("--user alice:wonder get --prefix b", None),
        ("--user alice:wonder get --from-key a", None),
        ("--user alice:wonder put z 1", None),
        ("--user alice:wonder get z", None),
        ("--user alice:wrong get a", None),
        ("--user nobody:x get a", None),
        ("--user cert:x get a", None),
        ("--user alice:wonder user get alice", None),
        ("--user alice:wonder role get r", None),
        ("--user alice:wonder user list", None),
        ("--user alice:wonder user add eve:x", None),
        ("--user alice:wonder txn", 'val("a") = "2"\n\nput b 1\n\nget a\n\n'),
        ("--user alice:wonder txn", 'val("z") = "2"\n\nput b 1\n\nget a\n\n'),
        ("--user alice:wonder del z", None),
        ("--user root:secret user passwd alice --interactive=false", "land\n"),
        ("--user alice:wonder get a", None),
        ("--user alice:land get a", None),
        ("--user root:secret user revoke-role alice r", None),
        ("--user alice:land get a", None),
        ("--user root:secret user delete alice", None),
        ("--user root:secret user delete root", None),
        ("--user root:secret auth status", None),
        ("--user root:secret role delete r", None),
        ("--user root:secret auth disable", None),
        ("auth disable", None),
        ("get a", None),
    ):
        expected, actual = pair.run(step, stdin)
        assert actual == expected, step
    pair.close()


# --- JWT -----------------------------------------------------------------------------------------------------------


def test_etcd_and_dualmode_accept_each_others_jwt_tokens(tmp_path: Path) -> None:
    """Both servers have the same key, so each accepts the tokens that the other signed.

    Both refuse a token with a wrong signature, and tokens issued before a change to the roles.
    """
    key = rsa.generate_private_key(65537, 2048)
    pem, public = tmp_path / "key.pem", tmp_path / "pub.pem"
    pem.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
        )
    )
    public.write_bytes(
        key.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    )
    flags = (*FAST_BCRYPT, f"--auth-token=jwt,pub-key={public},priv-key={pem},sign-method=PS256,ttl=10m")
    with ExitStack() as stack:
        started = (start_etcd(tmp_path, flags=flags), start_server_under_test(tmp_path, flags=flags))
        clients = ClientPair(*(MultiUserClient(stack.enter_context(server)) for server in started))
        set_up_users(clients)
        clients.etcd.tokens, clients.tested.tokens = clients.tested.tokens, clients.etcd.tokens
        for user in ("root", "reader", "both"):
            for fields in ({"key": b"b"}, {"key": b"a"}):
                clients.compare_call(user, "Range", **fields)
                clients.compare_call(user, "Put", **fields)
        for client in clients.both():
            client.tokens["wrong"] = client.tokens["root"][:-8] + "AAAAAAAA"
        clients.compare_call("wrong", "Range", key=b"b")
        assert clients.compare_call("root", "RoleAdd", name="another").startswith("header")
        assert clients.compare_call("both", "Range", key=b"b") == OLD_REVISION
        assert clients.compare_call("both", "Put", key=b"b") == OLD_REVISION
        assert clients.compare_call("root", "Put", key=b"b") == OLD_REVISION
        for client in clients.both():
            client.close()


# --- Certificates --------------------------------------------------------------------------------------------------


@needs_newer_than_3_5_1
@pytest.mark.skipif(IS_PROXY, reason="a proxy terminates TLS; see test_proxy_identity.py")
def test_a_client_certificate_authenticates_a_user(tmp_path: Path) -> None:
    """This works over gRPC, as in etcd, and also over JSON.

    etcd refuses it over JSON, because its gateway presents its own certificate.
    """
    tls = make_certificates(tmp_path / "tls")
    with ExitStack() as stack:
        started = (start_etcd(tmp_path, tls, FAST_BCRYPT), start_server_under_test(tmp_path, tls, FAST_BCRYPT))
        clients = ClientPair(*(MultiUserClient(stack.enter_context(server), tls) for server in started))
        for client in clients.both():
            client.call_as("", "Put", key=b"k", value=b"v")
            client.call_as("", "UserAdd", name="root", password="r")
            client.call_as("", "UserGrantRole", user="root", role="root")
            client.call_as("", "UserAdd", name="interop-client", options=authpb.UserAddOptions(no_password=True))
            client.call_as("", "RoleAdd", name="r")
            client.call_as("", "RoleGrantPermission", name="r", perm=permission(READ, b"k"))
            client.call_as("", "UserGrantRole", user="interop-client", role="r")
            client.call_as("", "AuthEnable")
            client.log_in("root", "r")
        assert "value" in clients.compare_call("", "Range", key=b"k")
        for method, fields in (("Range", {"key": b"j"}), ("Put", {"key": b"k"}), ("UserList", {})):
            assert clients.compare_call("", method, **fields) == DENIED
        clients.compare_call("", "UserGet", name="interop-client")
        assert "root" in clients.compare_call("root", "UserList")
        for client in clients.both():
            client.call_as("root", "UserDelete", name="interop-client")
        for method, fields in (("Range", {"key": b"k"}), ("Put", {"key": b"k"}), ("UserList", {})):
            clients.compare_call("", method, **fields)
        clients.tested.call_as(
            "root", "UserAdd", name="interop-client", options=authpb.UserAddOptions(no_password=True)
        )
        clients.tested.call_as("root", "UserGrantRole", user="interop-client", role="r")
        status, response = post(clients.tested.server, "/v3/kv/range", {"key": "aw=="})
        assert (status, response["kvs"][0]["value"]) == (200, "dg==")
        status, response = post(clients.tested.server, "/v3/kv/put", {"key": "aw=="})
        assert (status, response["message"]) == (403, "etcdserver: permission denied")
        for client in clients.both():
            client.close()


@needs_newer_than_3_5_1
def test_authentication_over_json(clients: ClientPair) -> None:
    """The Authorization header takes a bare token, as in etcd 3.5.1, or a Bearer token, as in later releases."""
    set_up_users(clients)
    server = clients.tested.server
    status, response = post(server, "/v3/auth/authenticate", {"name": "reader", "password": "reader"})
    assert status == 200
    for text in (response["token"], "Bearer " + response["token"]):
        status, found = post(server, "/v3/kv/range", {"key": "Yg=="}, Authorization=text)
        assert (status, found["kvs"][0]["key"]) == (200, "Yg==")
        status, found = post(server, "/v3/kv/put", {"key": "Yg=="}, Authorization=text)
        assert (status, found["code"], found["message"]) == (403, 7, "etcdserver: permission denied")
    status, found = post(server, "/v3/kv/range", {"key": "Yg=="}, Authorization="nonsense")
    assert (status, found["code"], found["message"]) == (401, 16, "etcdserver: invalid auth token")
    status, found = post(server, "/v3/kv/range", {"key": "Yg=="})
    assert (status, found["message"]) == (400, "etcdserver: user name is empty")
    status, found = post(server, "/v3/auth/status", {})
    assert (status, found["enabled"]) == (200, True)


def test_users_survive_a_restart_and_tokens_do_not(clients: ClientPair) -> None:
    set_up_users(clients)
    for client in clients.both():
        client.server.stop()
        client.server.start()
    assert clients.compare_call("root", "UserList") == "UNAUTHENTICATED etcdserver: invalid auth token"
    for client in clients.both():
        client.log_in("root", "r")
    assert clients.compare_call("root", "UserList").count("users:") == len(USERS) + 1
    clients.compare_call("root", "RoleGet", role="boths")
    assert clients.compare_call("root", "RoleAdd", name="another").startswith("header")
