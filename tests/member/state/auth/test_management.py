"""Entries that change users and roles: responses, errors, stored rows and the auth revision."""

from __future__ import annotations

from typing import Any

import bcrypt
import pytest

from dualmode import errors
from dualmode.api import authpb
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.state import requests
from dualmode.member.state.auth.accounts import Accounts
from dualmode.member.state.auth.caller import Caller
from dualmode.member.state.auth.management import check_grant, token_field
from tests.member.auth.harness import READ, READWRITE, WRITE, AuthHarness, password_hash, permission
from tests.member.state.harness import ApplierHarness

USER_ADD, USER_DELETE, CHANGE_PASSWORD = (
    requests.AUTH_USER_ADD,
    requests.AUTH_USER_DELETE,
    requests.AUTH_USER_CHANGE_PASSWORD,
)
GRANT_ROLE, REVOKE_ROLE = requests.AUTH_USER_GRANT_ROLE, requests.AUTH_USER_REVOKE_ROLE
ROLE_ADD, ROLE_DELETE = requests.AUTH_ROLE_ADD, requests.AUTH_ROLE_DELETE
GRANT_PERMISSION, REVOKE_PERMISSION = requests.AUTH_ROLE_GRANT_PERMISSION, requests.AUTH_ROLE_REVOKE_PERMISSION
ENABLE, DISABLE = requests.AUTH_ENABLE, requests.AUTH_DISABLE


@pytest.fixture
def auth(harness: ApplierHarness) -> AuthHarness:
    return AuthHarness(harness)


def assert_rejected(auth: AuthHarness, kind: int, error: RpcError, **fields: Any) -> None:
    """Assert that the entry fails with `error` and changes nothing."""
    before = (auth.accounts.revision, auth.accounts.users(), auth.accounts.roles())
    assert auth.change(kind, **fields) == error
    assert (auth.accounts.revision, auth.accounts.users(), auth.accounts.roles()) == before


def test_a_user_is_stored_in_the_etcd_format(auth: AuthHarness) -> None:
    auth.must_change(USER_ADD, name="alice", password="", hashedPassword="aGFzaA==")
    # The row has the name, the password and an empty options message.
    assert auth.harness.store.bucket_get(b"authUsers", b"alice") == b"\x0a\x05alice\x12\x04hash\x22\x00"
    assert auth.accounts.revision == 2
    assert auth.harness.store.bucket_get(b"auth", b"authRevision") == (2).to_bytes(8, "big")


def test_users_are_added_changed_and_deleted(auth: AuthHarness) -> None:
    """A hash that is not base64 fails with NO_PASSWORD_USER.

    Only the 3 successful changes advance the auth revision.
    """
    assert_rejected(auth, USER_ADD, errors.USER_EMPTY, name="")
    auth.must_change(USER_ADD, name="bob", hashedPassword=password_hash("b"))
    assert_rejected(auth, USER_ADD, errors.USER_EXISTS, name="bob")
    assert_rejected(auth, USER_ADD, errors.NO_PASSWORD_USER, name="eve", hashedPassword="no base64!")
    assert_rejected(auth, USER_DELETE, errors.USER_NOT_FOUND, name="eve")
    assert_rejected(auth, CHANGE_PASSWORD, errors.USER_NOT_FOUND, name="eve", hashedPassword=password_hash("x"))
    assert_rejected(auth, CHANGE_PASSWORD, errors.NO_PASSWORD_USER, name="bob", hashedPassword="a")
    auth.must_change(CHANGE_PASSWORD, name="bob", hashedPassword=password_hash("c"))
    assert bcrypt.checkpw(b"c", auth.accounts.user("bob").password)
    auth.must_change(USER_DELETE, name="bob")
    assert auth.accounts.user("bob") is None
    assert auth.accounts.revision == 4


def test_a_user_without_password_never_gets_one(auth: AuthHarness) -> None:
    auth.must_change(
        USER_ADD, name="cert", hashedPassword=password_hash("x"), options=authpb.UserAddOptions(no_password=True)
    )
    assert auth.accounts.user("cert").password == b""
    auth.must_change(CHANGE_PASSWORD, name="cert", hashedPassword=password_hash("x"))
    assert auth.accounts.user("cert").password == b""
    assert auth.accounts.user("cert").options.no_password


def test_an_etcd_3_4_entry_carries_the_plaintext_password(auth: AuthHarness) -> None:
    auth.must_change(USER_ADD, name="old", password="plain")
    assert bcrypt.checkpw(b"plain", auth.accounts.user("old").password)


def test_roles_are_granted_and_revoked(auth: AuthHarness) -> None:
    auth.must_change(USER_ADD, name="bob")
    assert_rejected(auth, GRANT_ROLE, errors.USER_NOT_FOUND, user="eve", role="root")
    assert_rejected(auth, GRANT_ROLE, errors.ROLE_NOT_FOUND, user="bob", role="r")
    auth.must_change(GRANT_ROLE, user="bob", role="root")  # the root role needs no record
    auth.must_change(ROLE_ADD, name="r")
    auth.must_change(ROLE_ADD, name="\u00e9")
    auth.must_change(ROLE_ADD, name="Z")
    for role in ("\u00e9", "r", "Z"):
        auth.must_change(GRANT_ROLE, user="bob", role=role)
    assert list(auth.accounts.user("bob").roles) == ["Z", "r", "root", "\u00e9"]
    revision = auth.accounts.revision
    auth.must_change(GRANT_ROLE, user="bob", role="r")
    assert auth.accounts.revision == revision, "granting twice changes nothing"
    assert_rejected(auth, REVOKE_ROLE, errors.USER_NOT_FOUND, name="eve", role="r")
    assert_rejected(auth, REVOKE_ROLE, errors.ROLE_NOT_GRANTED, name="bob", role="q")
    auth.must_change(REVOKE_ROLE, name="bob", role="r")
    assert list(auth.accounts.user("bob").roles) == ["Z", "root", "\u00e9"]


def test_roles_are_sorted_bytewise(auth: AuthHarness) -> None:
    """etcd members search for roles in this order. One name is the byte 0x80, which is not valid UTF-8."""
    auth.must_change(USER_ADD, name="bob", hashedPassword="aGFzaA==")
    for role in ("\u00fc", "\U0010ff80", "r"):
        auth.must_change(ROLE_ADD, name=role)
        auth.must_change(GRANT_ROLE, user="bob", role=role)
    stored = auth.harness.store.bucket_get(b"authUsers", b"bob")
    assert stored == b"\x0a\x03bob\x12\x04hash" + b"\x1a\x01r\x1a\x01\x80\x1a\x02\xc3\xbc" + b"\x22\x00"


def test_a_deleted_role_is_revoked_from_all_users(auth: AuthHarness) -> None:
    assert_rejected(auth, ROLE_ADD, errors.ROLE_EMPTY, name="")
    auth.add_user(permission(READ, b"a"))  # creates alice with the role "reader"
    auth.must_change(USER_ADD, name="bob")
    assert_rejected(auth, ROLE_ADD, errors.ROLE_EXISTS, name="reader")
    assert_rejected(auth, ROLE_DELETE, errors.ROLE_NOT_FOUND, role="writer")
    revision = auth.accounts.revision
    auth.must_change(ROLE_DELETE, role="reader")
    assert auth.accounts.revision == revision + 1
    assert list(auth.accounts.user("alice").roles) == []
    assert auth.accounts.role("reader") is None


def test_permissions_are_granted_and_revoked(auth: AuthHarness) -> None:
    """Permissions sort by key, granting a range again replaces its type, and revoking needs the exact range."""
    assert_rejected(auth, GRANT_PERMISSION, errors.PERMISSION_NOT_GIVEN, name="r")
    assert_rejected(auth, GRANT_PERMISSION, errors.INVALID_AUTH_MANAGEMENT, name="r", perm=permission(READ, b"", b"\0"))
    assert_rejected(auth, GRANT_PERMISSION, errors.INVALID_AUTH_MANAGEMENT, name="r", perm=permission(READ, b"b", b"a"))
    assert_rejected(auth, GRANT_PERMISSION, errors.ROLE_NOT_FOUND, name="r", perm=permission(READ, b"b"))
    assert_rejected(auth, REVOKE_PERMISSION, errors.ROLE_NOT_FOUND, role="r", key=b"b")
    auth.must_change(ROLE_ADD, name="r")
    for perm in (permission(READ, b"m"), permission(WRITE, b"a", b"c"), permission(READWRITE, b"m")):
        auth.must_change(GRANT_PERMISSION, name="r", perm=perm)
    assert list(auth.accounts.role("r").keyPermission) == [permission(WRITE, b"a", b"c"), permission(READWRITE, b"m")]
    assert_rejected(auth, REVOKE_PERMISSION, errors.PERMISSION_NOT_GRANTED, role="r", key=b"a", range_end=b"d")
    assert_rejected(auth, REVOKE_PERMISSION, errors.PERMISSION_NOT_GRANTED, role="r", key=b"a")
    auth.must_change(REVOKE_PERMISSION, role="r", key=b"a", range_end=b"c")
    assert list(auth.accounts.role("r").keyPermission) == [permission(READWRITE, b"m")]


def test_unknown_permission_fields_are_not_stored(auth: AuthHarness) -> None:
    auth.must_change(ROLE_ADD, name="r")
    # The suffix is the unknown field 17.
    perm = authpb.Permission.FromString(permission(WRITE, b"a").SerializeToString() + b"\x88\x01\x01")
    auth.must_change(GRANT_PERMISSION, name="r", perm=perm)
    assert list(auth.accounts.role("r").keyPermission) == [permission(WRITE, b"a")]
    assert auth.harness.store.bucket_get(b"authRoles", b"r") == b"\x0a\x01r\x12\x05\x08\x01\x12\x01a"


def test_ranges_with_the_same_start_key_are_stored_as_in_etcd(auth: AuthHarness) -> None:
    """Only the first range of a key is found, so granting another again duplicates it. Revoking removes all copies."""
    auth.must_change(ROLE_ADD, name="r")
    granted = [permission(WRITE, b"a", b"c"), permission(READ, b"a", b"d"), permission(READWRITE, b"a", b"d")]
    for perm in granted:
        auth.must_change(GRANT_PERMISSION, name="r", perm=perm)
    assert list(auth.accounts.role("r").keyPermission) == granted
    auth.must_change(REVOKE_PERMISSION, role="r", key=b"a", range_end=b"d")
    assert list(auth.accounts.role("r").keyPermission) == granted[:1]


def test_authentication_is_enabled_and_disabled(auth: AuthHarness) -> None:
    assert_rejected(auth, ENABLE, errors.ROOT_USER_MISSING)
    auth.must_change(USER_ADD, name="root")
    assert_rejected(auth, ENABLE, errors.ROOT_ROLE_MISSING)
    auth.must_change(DISABLE)
    auth.must_change(GRANT_ROLE, user="root", role="root")
    revision = auth.accounts.revision
    auth.must_change(ENABLE)
    auth.must_change(ENABLE)
    assert auth.accounts.is_enabled
    assert auth.accounts.revision == revision, "enabling authentication does not advance the auth revision"
    assert auth.harness.store.bucket_get(b"auth", b"authEnabled") == b"\x01"
    auth.must_change(DISABLE)
    assert not auth.accounts.is_enabled
    assert auth.accounts.revision == revision + 1
    assert auth.harness.store.bucket_get(b"auth", b"authEnabled") == b"\x00"


def test_root_is_protected_while_authentication_is_enabled(auth: AuthHarness) -> None:
    auth.enable()
    auth.must_change(ROLE_ADD, name="root")
    assert_rejected(auth, USER_DELETE, errors.INVALID_AUTH_MANAGEMENT, name="root")
    assert_rejected(auth, ROLE_DELETE, errors.INVALID_AUTH_MANAGEMENT, role="root")
    assert_rejected(auth, REVOKE_ROLE, errors.INVALID_AUTH_MANAGEMENT, name="root", role="root")
    auth.must_change(DISABLE)
    auth.must_change(ROLE_DELETE, role="root")
    auth.must_change(USER_DELETE, name="root")


def test_auth_state_survives_a_restart(auth: AuthHarness) -> None:
    auth.add_user(permission(READ, b"a", b"c"))
    auth.enable()
    reloaded = Accounts(auth.harness.store)
    assert reloaded.is_enabled
    assert reloaded.revision == auth.accounts.revision
    assert reloaded.users() == auth.accounts.users()
    permissions = reloaded.user_permissions("alice")
    assert permissions is not None
    assert permissions.readable.intervals == [(b"a", b"c")]


def test_a_new_store_has_auth_revision_1_and_authentication_disabled(auth: AuthHarness) -> None:
    assert (auth.accounts.revision, auth.accounts.is_enabled) == (1, False)


# --- Logging in --------------------------------------------------------------------------------------------------


def log_in(auth: AuthHarness, name: str, prefix: str = "x" * 16) -> Any:
    request = pb.InternalAuthenticateRequest(name=name, simple_token=prefix)
    return auth.harness.apply(requests.AUTHENTICATE, request, pb.AuthenticateResponse)


def test_a_token_contains_the_index_before_its_log_entry(auth: AuthHarness) -> None:
    assert log_in(auth, "root") == errors.AUTH_NOT_ENABLED
    auth.enable()
    response = log_in(auth, "root")
    assert response.token == "x" * 16 + f".{auth.harness.index - 1}"  # as in etcd, the index of the previous entry
    assert response.header.revision == 1


def test_login_fails_for_a_missing_or_passwordless_user(auth: AuthHarness) -> None:
    auth.add_user()  # creates alice, who has no password
    auth.enable()
    assert log_in(auth, "eve") == errors.AUTH_FAILED
    assert log_in(auth, "alice") == errors.AUTH_FAILED


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        (CHANGE_PASSWORD, {"name": "bob", "hashedPassword": password_hash("new")}),
        (USER_DELETE, {"name": "bob"}),
        (DISABLE, {}),
    ],
)
def test_account_changes_invalidate_tokens(auth: AuthHarness, kind: int, fields: dict[str, Any]) -> None:
    """A password change or a deletion invalidates that user's tokens.

    Disabling authentication invalidates all tokens.
    """
    auth.must_change(USER_ADD, name="bob", hashedPassword=password_hash("old"))
    auth.enable()
    tokens = auth.harness.state.management.tokens
    token = log_in(auth, "bob").token
    root_token = log_in(auth, "root", "y" * 16).token
    auth.must_change(ROLE_ADD, name="r")
    # 9 is an arbitrary current auth revision.
    assert tokens.caller_of(token, 9) == Caller("bob", 9), "a role change does not invalidate tokens"
    auth.must_change(kind, **fields)
    assert tokens.caller_of(token, 9) is None
    assert (tokens.caller_of(root_token, 9) is None) is (kind == DISABLE)


@pytest.mark.parametrize(("user", "role"), [("alice", "root"), ("root", "reader")])
def test_any_role_but_that_of_root_itself_can_be_revoked(auth: AuthHarness, user: str, role: str) -> None:
    auth.add_user()
    auth.enable()
    auth.must_change(GRANT_ROLE, user=user, role=role)
    auth.must_change(REVOKE_ROLE, name=user, role=role)
    assert role not in auth.accounts.user(user).roles


def test_an_entry_without_a_password_or_a_hash_stores_no_password(auth: AuthHarness) -> None:
    """The hash of an empty password would let anybody log in, and its salt would differ between the members."""
    auth.must_change(USER_ADD, name="alice")
    assert auth.accounts.user("alice").password == b""


def test_a_grant_of_an_empty_range_is_refused_before_it_is_proposed() -> None:
    with pytest.raises(errors.INVALID_AUTH_MANAGEMENT):
        check_grant(pb.AuthRoleGrantPermissionRequest(perm=permission(READ, b"b", b"a")))


@pytest.mark.parametrize("token", ["", "x" * 200], ids=["empty", "long"])
def test_a_token_is_serialized_as_by_protobuf(token: str) -> None:
    assert token_field(token) == pb.AuthenticateResponse(token=token).SerializeToString()
