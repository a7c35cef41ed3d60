"""Identification of callers by token, certificate and gateway, and their read permissions."""

from __future__ import annotations

from typing import Any

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.http.routing import PeerIdentity
from dualmode.member.auth.call_access import Access
from dualmode.member.state import requests
from dualmode.member.state.auth.caller import ANONYMOUS, Caller
from dualmode.member.state.kv.transaction import parse_transaction
from dualmode.rpc.local_calls import LocalCall
from dualmode.rpc.metadata import CallMetadata
from tests.member.auth.harness import READ, WRITE, AuthHarness, permission
from tests.member.state.harness import ApplierHarness

DENIED = errors.PERMISSION_DENIED


@pytest.fixture
def auth(harness: ApplierHarness) -> AuthHarness:
    auth = AuthHarness(harness)
    auth.add_user(permission(READ, b"r", b"s"), permission(WRITE, b"w"))
    auth.enable()
    return auth


def access(auth: AuthHarness, *, trusts_certificates: bool = True) -> Access:
    tokens = auth.harness.applier._management.tokens
    return Access(auth.accounts, tokens, auth.harness.store.leases, trusts_certificates=trusts_certificates)


def call(name: str | None = None, **fields: str) -> LocalCall:
    """Return a call with this metadata, from a peer whose certificate has the common name `name`."""
    pairs = tuple((key.replace("_", "-").encode(), value.encode()) for key, value in fields.items())
    return LocalCall(CallMetadata(pairs), PeerIdentity("peer", is_tls=True, common_name=name))


def token(auth: AuthHarness, name: str) -> str:
    return auth.harness.applier._management.tokens.assign(name, 1, name, 1)


def error_of(function: Any, *arguments: Any) -> RpcError | None:
    try:
        function(*arguments)
    except RpcError as error:
        return error
    return None


def test_a_token_identifies_the_caller(auth: AuthHarness) -> None:
    text = token(auth, "alice")
    alice = auth.as_user("alice")
    for one in (call(token=text), call(authorization=text), call(authorization="Bearer " + text)):
        assert access(auth).caller_of(one) == alice
    assert access(auth).caller_of(call("root", token=text)) == alice, "before any certificate"


@pytest.mark.parametrize("text", ["", "x", "Bearer", "alice.2"])
def test_an_invalid_token_is_rejected_despite_a_valid_certificate(auth: AuthHarness, text: str) -> None:
    token(auth, "alice")
    for one in (call("root", token=text), call("root", authorization=text)):
        assert error_of(access(auth).caller_of, one) == errors.INVALID_AUTH_TOKEN


def test_a_certificate_identifies_the_caller_if_client_certificates_are_required(auth: AuthHarness) -> None:
    assert access(auth).caller_of(call("alice")) == auth.as_user("alice")
    assert access(auth, trusts_certificates=False).caller_of(call("alice")) is ANONYMOUS
    assert access(auth).caller_of(call(None)) is ANONYMOUS


def test_a_gateway_certificate_does_not_identify_the_caller(auth: AuthHarness) -> None:
    assert access(auth).caller_of(call("root", grpcgateway_accept="*/*")) is ANONYMOUS


def test_a_client_certificate_identifies_a_json_caller(auth: AuthHarness) -> None:
    """This differs from etcd, whose gateway calls the server with its own certificate."""
    one = call("alice")
    one.metadata.is_gateway = True
    assert access(auth).caller_of(one) == auth.as_user("alice")


def test_nothing_is_checked_while_authentication_is_disabled(auth: AuthHarness) -> None:
    auth.must_change(requests.AUTH_DISABLE)
    off = access(auth)
    stranger = call("eve", token="x")
    assert not off.is_on
    assert off.caller_of(stranger) is ANONYMOUS
    assert off.named_caller_of(stranger) is ANONYMOUS
    assert off.root() is ANONYMOUS
    assert off.sees_every_lease(stranger)
    for check, *arguments in (
        (off.check_user,),
        (off.check_root,),
        (off.check_read, b"x", b"\0"),
        (off.check_txn, parse_transaction(pb.TxnRequest())),
        (off.check_readable, [b"x"]),
        (off.check_renewal, 5),
        (off.check_user_get, "x"),
        (off.check_role_get, "x"),
    ):
        check(stranger, *arguments)


@pytest.mark.parametrize(
    ("name", "user", "root"),
    [
        (None, errors.USER_EMPTY, errors.USER_EMPTY),
        ("", errors.USER_EMPTY, errors.USER_EMPTY),
        ("eve", DENIED, errors.USER_NOT_FOUND),
        ("alice", None, DENIED),
        ("root", None, None),
    ],
)
def test_user_and_root_checks(
    auth: AuthHarness, name: str | None, user: RpcError | None, root: RpcError | None
) -> None:
    assert error_of(access(auth).check_user, call(name)) == user
    assert error_of(access(auth).check_root, call(name)) == root


def test_reads_are_checked_against_current_permissions(auth: AuthHarness) -> None:
    on = access(auth)
    for key, range_end, expected in ((b"r", b"s", None), (b"r", b"t", DENIED), (b"r", b"\0", DENIED)):
        assert error_of(on.check_read, call("alice"), key, range_end) == expected
    assert error_of(on.check_read, call(), b"r", b"") == errors.USER_EMPTY
    assert error_of(on.check_read, call("eve"), b"r", b"") == DENIED
    assert error_of(on.check_read, call("root"), b"\0", b"\0") is None


class Claims:
    """Tokens that carry their own auth revision, as JWTs do."""

    def caller_of(self, token: str, auth_revision: int) -> Caller:
        return Caller("alice", auth_revision + int(token))


@pytest.mark.parametrize(("token", "expected"), [("0", None), ("-1", True), ("1", True), ("-8", errors.USER_EMPTY)])
def test_a_token_from_another_auth_revision(auth: AuthHarness, token: str, expected: Any) -> None:
    assert auth.accounts.revision == 8
    claims: Any = Claims()
    on = Access(auth.accounts, claims, auth.harness.store.leases, trusts_certificates=False)
    expected = errors.AUTH_OLD_REVISION if expected is True else expected
    assert error_of(on.check_read, call(token=token), b"r", b"") == expected
    reading = parse_transaction(pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"r"))]))
    assert error_of(on.check_txn, call(token=token), reading) == expected


def test_read_only_transactions_require_read_permission(auth: AuthHarness) -> None:
    def reading(key: bytes) -> Any:
        inner = pb.TxnRequest(failure=[pb.RequestOp(request_range=pb.RangeRequest(key=key))])
        return parse_transaction(pb.TxnRequest(success=[pb.RequestOp(request_txn=inner)]))

    on = access(auth)
    assert error_of(on.check_txn, call("alice"), reading(b"r")) is None
    assert error_of(on.check_txn, call("alice"), reading(b"w")) == DENIED
    assert error_of(on.check_txn, call(), parse_transaction(pb.TxnRequest())) == errors.USER_EMPTY


def test_lease_requests_require_permission_on_attached_keys(auth: AuthHarness) -> None:
    on = access(auth)
    for lease_id, key in ((7, b"r"), (8, b"w")):
        auth.apply(requests.LEASE_GRANT, pb.LeaseGrantRequest(ID=lease_id, TTL=9), "root")
        auth.apply(requests.PUT, pb.PutRequest(key=key, lease=lease_id), "root")
    assert error_of(on.check_renewal, call("alice"), 7) == DENIED
    assert error_of(on.check_renewal, call("alice"), 8) is None
    assert error_of(on.check_renewal, call("alice"), 9) is None
    assert error_of(on.check_renewal, call("root"), 7) is None
    assert error_of(on.check_renewal, call(), 9) == errors.USER_EMPTY
    assert error_of(on.check_readable, call("alice"), [b"r"]) is None
    assert error_of(on.check_readable, call("alice"), [b"r", b"w"]) == DENIED
    assert error_of(on.check_readable, call("root"), [b"r", b"w"]) is None
    assert (on.sees_every_lease(call("root")), on.sees_every_lease(call("alice"))) == (True, False)
    assert on.root() == auth.as_user("root")


def test_users_may_query_their_own_account(auth: AuthHarness) -> None:
    on = access(auth)
    assert error_of(on.check_user_get, call("alice"), "alice") is None
    assert error_of(on.check_user_get, call("alice"), "root") == DENIED
    assert error_of(on.check_user_get, call(), "root") == errors.USER_EMPTY
    assert error_of(on.check_role_get, call("alice"), "reader") is None
    assert error_of(on.check_role_get, call("alice"), "root") == DENIED
    assert error_of(on.check_role_get, call("root"), "anything") is None
