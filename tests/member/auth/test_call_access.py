"""Identification of callers by token, certificate and gateway, and their read permissions."""

from __future__ import annotations

from itertools import product
from types import SimpleNamespace
from typing import Any

import pytest

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.auth.call_access import Access
from dualmode.member.state import requests
from dualmode.member.state.auth.caller import ANONYMOUS, Caller
from dualmode.member.state.kv.transaction import parse_transaction
from dualmode.peer.data_dir_identity import DataDir, KnownDataDirs
from dualmode.runtime.conditions import Conditions, Problem
from tests.member.auth.calls import make_access, make_call
from tests.member.auth.harness import READ, WRITE, AuthHarness, permission
from tests.member.state.harness import ApplierHarness

DENIED = errors.PERMISSION_DENIED


@pytest.fixture
def auth(harness: ApplierHarness) -> AuthHarness:
    auth = AuthHarness(harness)
    auth.add_user(permission(READ, b"r", b"s"), permission(WRITE, b"w"))
    auth.enable()
    return auth


def issue_token(auth: AuthHarness, name: str) -> str:
    """Return a valid simple token for the user `name`."""
    return auth.harness.state.management.tokens.assign(name, 1, name, 1)


def error_of(function: Any, *arguments: Any) -> RpcError | None:
    try:
        function(*arguments)
    except RpcError as error:
        return error
    return None


def test_a_token_identifies_the_caller(auth: AuthHarness) -> None:
    """The positional argument of `make_call` is the name in the client certificate. The keywords are metadata."""
    token = issue_token(auth, "alice")
    alice = auth.as_user("alice")
    for call in (make_call(token=token), make_call(authorization=token), make_call(authorization="Bearer " + token)):
        assert make_access(auth).caller_of(call) == alice
    assert make_access(auth).caller_of(make_call("root", token=token)) == alice, (
        "a token takes precedence over a certificate"
    )


@pytest.mark.parametrize("token", ["", "x", "Bearer", "alice.2"])
def test_an_invalid_token_is_rejected_despite_a_valid_certificate(auth: AuthHarness, token: str) -> None:
    issue_token(auth, "alice")
    for call in (make_call("root", token=token), make_call("root", authorization=token)):
        assert error_of(make_access(auth).caller_of, call) == errors.INVALID_AUTH_TOKEN


def test_a_certificate_identifies_the_caller_if_client_certificates_are_required(auth: AuthHarness) -> None:
    """The argument of `make_call` is the common name in the client certificate, or None for no name."""
    assert make_access(auth).caller_of(make_call("alice")) == auth.as_user("alice")
    assert make_access(auth, trusts_certificates=False).caller_of(make_call("alice")) is ANONYMOUS
    assert make_access(auth).caller_of(make_call(None)) is ANONYMOUS


def test_a_gateway_certificate_does_not_identify_the_caller(auth: AuthHarness) -> None:
    """etcd's gateway adds `grpcgateway-accept` and presents its own certificate, not the client's."""
    assert make_access(auth).caller_of(make_call("root", grpcgateway_accept="*/*")) is ANONYMOUS


def test_a_client_certificate_identifies_a_json_caller(auth: AuthHarness) -> None:
    """This differs from etcd, whose gateway calls the server with its own certificate."""
    call = make_call("alice")
    call.metadata.is_gateway = True
    assert make_access(auth).caller_of(call) == auth.as_user("alice")


def test_nothing_is_checked_while_authentication_is_disabled(auth: AuthHarness) -> None:
    """A check fails by raising. None does, even for an unknown user with an invalid token."""
    auth.must_change(requests.AUTH_DISABLE)
    access = make_access(auth)
    unknown_caller = make_call("eve", token="x")
    assert not access.is_on
    assert access.caller_of(unknown_caller) is ANONYMOUS
    assert access.named_caller_of(unknown_caller) is ANONYMOUS
    assert access.root() is ANONYMOUS
    assert access.sees_every_lease(unknown_caller)
    for check, *arguments in (
        (access.check_user,),
        (access.check_root,),
        (access.check_read, b"x", b"\0"),
        (access.check_txn, parse_transaction(pb.TxnRequest())),
        (access.readable_keys,),
        (access.check_renewal, 5),
        (access.check_user_get, "x"),
        (access.check_role_get, "x"),
    ):
        check(unknown_caller, *arguments)


@pytest.mark.parametrize(
    ("name", "user_error", "root_error"),
    [
        (None, errors.USER_EMPTY, errors.USER_EMPTY),
        ("", errors.USER_EMPTY, errors.USER_EMPTY),
        ("eve", DENIED, errors.USER_NOT_FOUND),
        ("alice", None, DENIED),
        ("root", None, None),
    ],
)
def test_user_and_root_checks_return_the_error_for_each_caller(
    auth: AuthHarness, name: str | None, user_error: RpcError | None, root_error: RpcError | None
) -> None:
    """`check_user` admits any existing user and `check_root` only root. alice exists and eve does not."""
    assert error_of(make_access(auth).check_user, make_call(name)) == user_error
    assert error_of(make_access(auth).check_root, make_call(name)) == root_error


def test_reads_are_checked_against_current_permissions(auth: AuthHarness) -> None:
    """alice may read only the range [r, s), eve does not exist, and `make_call()` is anonymous."""
    access = make_access(auth)
    for key, range_end, expected in ((b"r", b"s", None), (b"r", b"t", DENIED), (b"r", b"\0", DENIED)):
        assert error_of(access.check_read, make_call("alice"), key, range_end) == expected
    assert error_of(access.check_read, make_call(), b"r", b"") == errors.USER_EMPTY
    assert error_of(access.check_read, make_call("eve"), b"r", b"") == DENIED
    assert error_of(access.check_read, make_call("root"), b"\0", b"\0") is None


class FakeJwtTokens:
    """Tokens that carry their own auth revision, as JWTs do."""

    def caller_of(self, token: str, auth_revision: int) -> Caller:
        return Caller("alice", auth_revision + int(token))


@pytest.mark.parametrize(("token", "expected"), [("0", None), ("-1", True), ("1", True), ("-8", errors.USER_EMPTY)])
def test_a_token_from_another_auth_revision_is_rejected(auth: AuthHarness, token: str, expected: Any) -> None:
    """The fake token is an offset from the current auth revision. True stands for AUTH_OLD_REVISION."""
    assert auth.accounts.revision == 8
    claims: Any = FakeJwtTokens()
    access = Access(auth.accounts, claims, auth.harness.store.leases, trusts_certificates=False)
    expected = errors.AUTH_OLD_REVISION if expected is True else expected
    assert error_of(access.check_read, make_call(token=token), b"r", b"") == expected
    read_txn = parse_transaction(pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"r"))]))
    assert error_of(access.check_txn, make_call(token=token), read_txn) == expected
    assert error_of(access.check_gets, make_call(token=token), [b"r"]) == expected


@pytest.mark.parametrize("offset", [-1, 0, 1])
@pytest.mark.parametrize("signer", ["own", "peer", "lost", ""])
def test_only_a_peers_current_token_may_name_another_password(auth: AuthHarness, offset: int, signer: str) -> None:
    """Each member has its own hash of a password from etcd 3.4. A peer of 0.13.0 does not name itself."""
    claims: Any = SimpleNamespace(caller_of=lambda _, revision: Caller("root", revision + offset, "another", signer))
    data_dirs = KnownDataDirs(DataDir("own"), known={2: "peer"})
    access = Access(auth.accounts, claims, auth.harness.store.leases, trusts_certificates=False, data_dirs=data_dirs)
    is_valid = offset == 0 and signer in ("peer", "")
    assert error_of(access.check_root, make_call(token="token")) == (None if is_valid else errors.AUTH_OLD_REVISION)


def test_a_token_lasts_until_its_password_changes(auth: AuthHarness) -> None:
    claims: Any = SimpleNamespace(caller_of=lambda *_: caller)
    data_dirs = KnownDataDirs(DataDir("own"))
    access = Access(auth.accounts, claims, auth.harness.store.leases, trusts_certificates=False, data_dirs=data_dirs)
    auth.must_change(requests.AUTH_USER_CHANGE_PASSWORD, name="root", hashedPassword="b2xk")
    caller = access.logged_in("root", auth.accounts.revision)
    auth.must_change(requests.AUTH_ROLE_ADD, name="another")
    assert error_of(access.check_root, make_call(token="token")) is None
    auth.must_change(requests.AUTH_USER_CHANGE_PASSWORD, name="root", hashedPassword="bmV3")
    assert error_of(access.check_root, make_call(token="token")) == errors.AUTH_OLD_REVISION
    caller = access.logged_in("root", auth.accounts.revision + 1)  # A restored cluster reaches that revision again.
    auth.must_change(requests.AUTH_USER_CHANGE_PASSWORD, name="root", hashedPassword="b2xk")
    assert error_of(access.check_root, make_call(token="token")) == errors.AUTH_OLD_REVISION


@pytest.mark.parametrize("name", ["alice", "root", "unknown", None])
def test_single_keys_are_checked_like_the_transaction_that_reads_them(harness: ApplierHarness, name) -> None:
    auth = AuthHarness(harness)
    readable = permission(READ, b"b", b"d"), permission(READ, b"f"), permission(READ, b"x", b"\0")
    auth.add_user(*readable, permission(WRITE, b"d"))
    auth.enable()
    access, call = make_access(auth), make_call(name)
    for keys in product([b"a", b"b", b"c", b"d", b"f", b"f\0", b"z"], repeat=3):
        transaction = parse_transaction(pb.TxnRequest(success=[{"request_range": {"key": key}} for key in keys]))
        assert error_of(access.check_gets, call, list(keys)) == error_of(access.check_txn, call, transaction), keys


def test_read_only_transactions_require_read_permission(auth: AuthHarness) -> None:
    """alice may read "r" but not "w". The read is in the failure branch of a nested transaction."""

    def read_txn(key: bytes) -> Any:
        inner = pb.TxnRequest(failure=[pb.RequestOp(request_range=pb.RangeRequest(key=key))])
        return parse_transaction(pb.TxnRequest(success=[pb.RequestOp(request_txn=inner)]))

    access = make_access(auth)
    assert error_of(access.check_txn, make_call("alice"), read_txn(b"r")) is None
    assert error_of(access.check_txn, make_call("alice"), read_txn(b"w")) == DENIED
    assert error_of(access.check_txn, make_call(), parse_transaction(pb.TxnRequest())) == errors.USER_EMPTY


def test_lease_requests_require_permission_on_attached_keys(auth: AuthHarness) -> None:
    """alice may only read "r" and only write "w". Renewing needs write permission. Lease 9 does not exist."""
    access = make_access(auth)
    for lease_id, key in ((7, b"r"), (8, b"w")):
        auth.apply(requests.LEASE_GRANT, pb.LeaseGrantRequest(ID=lease_id, TTL=9), "root")
        auth.apply(requests.PUT, pb.PutRequest(key=key, lease=lease_id), "root")
    assert error_of(access.check_renewal, make_call("alice"), 7) == DENIED
    assert error_of(access.check_renewal, make_call("alice"), 8) is None
    assert error_of(access.check_renewal, make_call("alice"), 9) is None
    assert error_of(access.check_renewal, make_call("root"), 7) is None
    assert error_of(access.check_renewal, make_call(), 9) == errors.USER_EMPTY
    assert access.readable_keys(make_call("alice")).intervals == [(b"r", b"s")]
    assert access.readable_keys(make_call("root")) is None
    assert (access.sees_every_lease(make_call("root")), access.sees_every_lease(make_call("alice"))) == (True, False)
    assert access.root() == auth.as_user("root")


def test_users_may_query_their_own_account(auth: AuthHarness) -> None:
    """alice has only the role "reader". Querying any other user or role requires root."""
    access = make_access(auth)
    assert error_of(access.check_user_get, make_call("alice"), "alice") is None
    assert error_of(access.check_user_get, make_call("alice"), "root") == DENIED
    assert error_of(access.check_user_get, make_call(), "root") == errors.USER_EMPTY
    assert error_of(access.check_role_get, make_call("alice"), "reader") is None
    assert error_of(access.check_role_get, make_call("alice"), "root") == DENIED
    assert error_of(access.check_role_get, make_call("root"), "anything") is None


@pytest.mark.parametrize(
    ("key", "range_end", "is_reported"),
    [(b"secret", b"", True), (b"\0", b"\0", True), (b"r", b"", False), (b"a/health", b"", False), (b"\0", b"", False)],
)
def test_denied_reads_are_reported_without_their_key_unless_they_are_probes(auth, key, range_end, is_reported):
    now = [0.0]
    conditions = Conditions(lambda: now[0])
    with conditions.collecting():
        for _ in range(5):
            assert not conditions.current()
            now[0] += 20
            error_of(make_access(auth).check_read, make_call("alice"), key, range_end)
    assert [("peer" in one.evidence, "secret" in one.evidence) for one in conditions.current()] == [
        (True, False)
    ] * is_reported
    assert all(one.problem is Problem.REJECTED_CALLS and "ctl user get" in one.remedy for one in conditions.current())
