"""Authorization of log entries on a real store, for every operation at every nesting level.

This includes etcd's vulnerabilities of 2026: nested transactions (CVE-2026-33343), and previous records and leases of
puts in transactions (etcd pull requests 21681 and 21685).
"""

from __future__ import annotations

from typing import Any

import pytest

from dualmode import errors
from dualmode.api import dualmodepb
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.state import requests
from dualmode.member.state.auth.authorization import ROOT_KINDS
from dualmode.member.state.auth.caller import ANONYMOUS, Caller
from dualmode.member.state.kv import fast_path
from tests.member.auth.harness import MESSAGE_NAMES, READ, READWRITE, WRITE, AuthHarness, permission
from tests.member.state.harness import ApplierHarness

DENIED = errors.PERMISSION_DENIED


@pytest.fixture
def auth(harness: ApplierHarness) -> AuthHarness:
    """alice may read r, write w, and do both on b. Each prefix has a key, including s, to which she has no access."""
    auth = AuthHarness(harness)
    for key in (b"r1", b"w1", b"b1", b"s1"):
        auth.apply(requests.PUT, pb.PutRequest(key=key, value=b"old"))
    auth.add_user(permission(READ, b"r", b"s"), permission(WRITE, b"w", b"x"), permission(READWRITE, b"b", b"c"))
    auth.enable()
    return auth


def put(key: bytes, **fields: Any) -> Any:
    return pb.PutRequest(key=key, value=b"new", **fields)


def delete(key: bytes, range_end: bytes = b"", **fields: Any) -> Any:
    return pb.DeleteRangeRequest(key=key, range_end=range_end, **fields)


def read(key: bytes, range_end: bytes = b"") -> Any:
    return pb.RangeRequest(key=key, range_end=range_end)


def operation(request: Any) -> Any:
    name = {"PutRequest": "put", "DeleteRangeRequest": "delete_range", "RangeRequest": "range", "TxnRequest": "txn"}
    return pb.RequestOp(**{"request_" + name[type(request).__name__]: request})


#: The operations that alice may not perform, followed by those that she may.
FORBIDDEN = [
    put(b"r1"),
    put(b"s1"),
    put(b"w1", prev_kv=True),
    delete(b"r1"),
    delete(b"w1", prev_kv=True),
    delete(b"w", b"y"),
    delete(b"w", b"\0"),
    delete(b"\0", b"\0"),
    delete(b"b", b"x"),
]
ALLOWED = [put(b"w1"), put(b"b1", prev_kv=True), delete(b"w", b"x"), delete(b"b1", prev_kv=True), delete(b"w2", b"w1")]
FORBIDDEN_READS = [read(b"w1"), read(b"s1"), read(b"r", b"\0"), read(b"a", b"s"), read(b"r", b"t")]
ALLOWED_READS = [read(b"r1"), read(b"r", b"s"), read(b"b1")]


def describe(request: Any) -> str:
    """Return a test ID without backslashes, which pytest would double each time that mutmut collects the test."""
    return str(request).replace("\n", " ").replace("\\", "")


def kind_of(request: Any) -> int:
    return requests.PUT if isinstance(request, pb.PutRequest) else requests.DELETE_RANGE


def test_puts_and_deletions_require_write_permission_and_prev_kv_requires_read_permission(auth: AuthHarness) -> None:
    """alice may only read keys under r, only write under w, and do both under b. root may do anything."""
    for request in FORBIDDEN:
        assert auth.apply(kind_of(request), request, "alice") == DENIED, request
        assert not isinstance(auth.apply(kind_of(request), request, "root"), RpcError)
        auth.apply(requests.PUT, put(b"w1"), "root")
    for request in ALLOWED:
        assert not isinstance(auth.apply(kind_of(request), request, "alice"), RpcError), request


def nestings(inner: Any) -> list[Any]:
    """Return transactions that contain the operation in every possible position."""
    wrapped = operation(inner)
    child = operation(pb.TxnRequest(success=[wrapped]))
    other = operation(pb.TxnRequest(failure=[wrapped]))
    grandchild = operation(pb.TxnRequest(success=[operation(pb.TxnRequest(failure=[child]))]))
    return [
        pb.TxnRequest(success=[wrapped]),
        pb.TxnRequest(failure=[wrapped]),
        *(pb.TxnRequest(success=[nested]) for nested in (child, other, grandchild)),
        *(pb.TxnRequest(failure=[nested]) for nested in (child, other, grandchild)),
        pb.TxnRequest(success=[operation(put(b"w2")), child]),
    ]


@pytest.mark.parametrize("inner", [*FORBIDDEN, *FORBIDDEN_READS], ids=describe)
def test_nesting_does_not_bypass_authorization(auth: AuthHarness, inner: Any) -> None:
    """`inner` is an operation that alice may not perform. `nestings` places it in each branch, at several depths."""
    revision = auth.harness.store.revision
    for request in nestings(inner):
        assert auth.apply(requests.TXN, request, "alice") == DENIED
    assert auth.harness.store.revision == revision


@pytest.mark.parametrize("inner", [*ALLOWED, *ALLOWED_READS], ids=describe)
def test_permitted_operations_are_allowed_at_every_depth(auth: AuthHarness, inner: Any) -> None:
    for request in nestings(inner):
        assert not isinstance(auth.apply(requests.TXN, request, "alice"), RpcError)


@pytest.mark.parametrize("compare", [(b"s1", b""), (b"w1", b""), (b"r", b"\0"), (b"r", b"t")])
def test_compares_require_read_permission(auth: AuthHarness, compare: tuple[bytes, bytes]) -> None:
    """A compare reveals one bit of the stored data, even if it is nested or in the branch that is not taken."""
    key, range_end = compare
    comparing = pb.TxnRequest(compare=[pb.Compare(key=key, range_end=range_end, target=3, value=b"old")])
    for request in (comparing, *nestings(comparing)):
        assert auth.apply(requests.TXN, request, "alice") == DENIED
    allowed = pb.TxnRequest(compare=[pb.Compare(key=b"r1", target=3, value=b"old")])
    assert auth.apply(requests.TXN, allowed, "alice").succeeded


# --- Leases ------------------------------------------------------------------------------------------------------


@pytest.fixture
def auth_with_leases(auth: AuthHarness) -> AuthHarness:
    """Lease 7 has a key that alice may not write, lease 8 one that she may, and lease 9 no key."""
    for lease_id in (7, 8, 9):
        auth.apply(requests.LEASE_GRANT, pb.LeaseGrantRequest(ID=lease_id, TTL=100), "root")
    auth.apply(requests.PUT, put(b"s1", lease=7), "root")
    auth.apply(requests.PUT, put(b"w1", lease=8), "root")
    return auth


def test_attaching_a_key_requires_permission_to_revoke_the_lease(auth_with_leases: AuthHarness) -> None:
    """Lease 7 has a key that alice may not write, lease 8 one that she may, and lease 9 no key."""
    for request in (pb.TxnRequest(success=[operation(put(b"w2", lease=7))]), *nestings(put(b"w2", lease=7))):
        assert auth_with_leases.apply(requests.TXN, request, "alice") == DENIED
    assert auth_with_leases.apply(requests.PUT, put(b"w2", lease=7), "alice") == DENIED
    for lease_id in (8, 9):
        assert not isinstance(auth_with_leases.apply(requests.PUT, put(b"w2", lease=lease_id), "alice"), RpcError)
    assert auth_with_leases.apply(requests.PUT, put(b"w2", lease=99), "alice") == errors.LEASE_NOT_FOUND


def test_revoking_a_lease_requires_write_permission_on_its_keys(auth_with_leases: AuthHarness) -> None:
    def revoke(lease_id: int, user: str | Caller) -> Any:
        return auth_with_leases.apply(requests.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease_id), user)

    assert revoke(7, "alice") == DENIED
    assert revoke(7, ANONYMOUS) == errors.USER_EMPTY
    assert auth_with_leases.harness.store.get(b"s1") is not None
    assert not isinstance(revoke(8, "alice"), RpcError)
    assert not isinstance(revoke(9, "alice"), RpcError)
    assert not isinstance(revoke(7, "root"), RpcError)
    assert auth_with_leases.harness.store.get(b"s1") is None


# --- Callers -----------------------------------------------------------------------------------------------------


def test_anonymous_writes_are_rejected(auth: AuthHarness) -> None:
    assert auth.apply(requests.PUT, put(b"w1")) == errors.USER_EMPTY
    assert auth.apply(requests.DELETE_RANGE, delete(b"w1")) == errors.USER_EMPTY
    assert auth.apply(requests.TXN, pb.TxnRequest(success=[operation(put(b"w1"))])) == errors.USER_EMPTY


def test_an_unknown_user_cannot_write(auth: AuthHarness) -> None:
    assert auth.apply(requests.PUT, put(b"w1"), "eve") == DENIED


def test_an_auth_change_between_proposal_and_apply_rejects_the_write(auth: AuthHarness) -> None:
    """A caller records the auth revision at which it proposed. A plain name stands for the current auth revision."""
    proposed_by, root = auth.as_user("alice"), auth.as_user("root")
    auth.must_change(requests.AUTH_ROLE_ADD, name="another")
    assert auth.apply(requests.PUT, put(b"w1"), proposed_by) == errors.AUTH_OLD_REVISION
    assert auth.apply(requests.PUT, put(b"w1"), root) == errors.AUTH_OLD_REVISION
    assert not isinstance(auth.apply(requests.PUT, put(b"w1"), "alice"), RpcError)


def test_revoking_a_permission_takes_effect_immediately(auth: AuthHarness) -> None:
    auth.must_change(requests.AUTH_ROLE_REVOKE_PERMISSION, role="reader", key=b"w", range_end=b"x")
    assert auth.apply(requests.PUT, put(b"w1"), "alice") == DENIED
    auth.must_change(requests.AUTH_USER_GRANT_ROLE, user="alice", role="root")
    assert not isinstance(auth.apply(requests.PUT, put(b"s1"), "alice"), RpcError)


def test_nothing_is_checked_while_authentication_is_disabled(auth: AuthHarness) -> None:
    auth.must_change(requests.AUTH_DISABLE)
    assert not isinstance(auth.apply(requests.PUT, put(b"s1")), RpcError)


@pytest.mark.parametrize("kind", sorted(MESSAGE_NAMES), ids=lambda kind: MESSAGE_NAMES[kind])
def test_auth_management_requires_root(auth: AuthHarness, kind: int) -> None:
    before = (auth.accounts.revision, auth.accounts.is_enabled)
    assert auth.change(kind, auth.as_user("alice")) == DENIED
    assert auth.change(kind, auth.as_user("eve")) == errors.USER_NOT_FOUND
    assert auth.change(kind, ANONYMOUS) == errors.USER_EMPTY
    assert (auth.accounts.revision, auth.accounts.is_enabled) == before


def test_a_restore_requires_root(auth: AuthHarness) -> None:
    for caller, error in ((auth.as_user("alice"), DENIED), (ANONYMOUS, errors.USER_EMPTY)):
        request = dualmodepb.RestoreRequest()
        assert auth.harness.apply(requests.RESTORE, request, dualmodepb.RestoreResponse, caller) == error


def test_exactly_the_entries_that_manage_users_roles_and_authentication_or_restore_require_root() -> None:
    """MESSAGE_NAMES lists the log entry kinds that change users or roles or toggle authentication."""
    assert {*MESSAGE_NAMES, requests.RESTORE} == ROOT_KINDS


@pytest.mark.parametrize(
    ("compared", "written", "got", "is_allowed"),
    [
        ("r1 b1 r2", "w1 b1 w2", "r1 b1", True),
        ("r1 w1 r2", "w1 b1", "r1", False),
        ("r1 b1", "w1 r1 w2", "r1", False),
        ("r1 b1", "w1 x", "r1", False),
        ("r1 b1", "w1 b1", "r1 w1", False),
    ],
)
def test_every_key_of_a_transaction_on_the_fast_path_is_checked(auth, compared, written, got, is_allowed) -> None:
    request = pb.TxnRequest(
        compare=[pb.Compare(key=key, result=pb.Compare.LESS, version=9) for key in compared.encode().split()],
        success=[operation(put(key)) for key in written.encode().split()],
        failure=[operation(read(key)) for key in got.encode().split()],
    )
    auth.harness.store.begin_batch()
    outcome = auth.harness.applier.apply(fast_path.parse_txn(request.SerializeToString()), auth.as_user("alice"))
    commits = auth.harness.store.end_batch(100, 1)
    assert (outcome != DENIED, bool(commits)) == (is_allowed, is_allowed)
