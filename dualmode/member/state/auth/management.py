"""The effects of the log entries that change users and roles, or enable and disable authentication.

Each effect either succeeds or raises one of etcd's errors without changing anything. `authorization` has already
checked the caller. Every change advances the auth revision, except enabling authentication.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Callable
from typing import Any, Final, Protocol

from dualmode import errors
from dualmode.api import authpb, etcdserverpb
from dualmode.member.state import names, requests
from dualmode.member.state.auth.accounts import Accounts
from dualmode.member.state.auth.caller import ROOT, Caller
from dualmode.member.state.auth.user_permissions import is_permission_range
from dualmode.runtime.varints import varint

_TOKEN_TAG: Final = b"\x12"
#: etcd sorts a role's permissions by key alone, with Go's unstable sort. In every version of Go, that keeps the order
#: of equal keys only in a list of at most this length.
_STABLY_SORTED_PERMISSIONS: Final = 6

#: A function that returns the bcrypt hash of a password.
HashPassword = Callable[[str], bytes]


class Tokens(Protocol):
    """A token provider, implemented by `member.auth.simple_tokens` and `member.auth.jwt_tokens`."""

    @property
    def fingerprint(self) -> str:
        """A value that is equal on members that accept each other's tokens."""

    def sign(self, caller: Caller) -> str | None:
        """Return a token for an authenticated user, or None if tokens are created through the log."""

    def assign(self, username: str, auth_revision: int, prefix: str, index: int) -> str:
        """Apply the login entry at `index` and return its token, or "" if tokens are not created through the log."""

    def caller_of(self, token: str, auth_revision: int) -> Caller | None:
        """Return the user that a token identifies, or None if it is invalid or expired."""

    def forget_user(self, username: str) -> None:
        """Invalidate a user's tokens, after the user was deleted or the password was changed."""

    def clear(self) -> None:
        """Invalidate all tokens."""


class Management:
    """The effects of auth entries, by kind.

    `hash_password` is only used for entries from etcd 3.4, which carry plaintext passwords. Newer members hash a
    password before proposing it.
    """

    def __init__(self, accounts: Accounts, tokens: Tokens, hash_password: HashPassword) -> None:
        self.accounts = accounts
        self.tokens = tokens
        self._hash_password = hash_password
        self.effects: dict[int, Callable[[Any], None]] = {
            requests.AUTH_ENABLE: self._enable,
            requests.AUTH_DISABLE: self._disable,
            requests.AUTH_USER_ADD: self._user_add,
            requests.AUTH_USER_DELETE: self._user_delete,
            requests.AUTH_USER_CHANGE_PASSWORD: self._user_change_password,
            requests.AUTH_USER_GRANT_ROLE: self._user_grant_role,
            requests.AUTH_USER_REVOKE_ROLE: self._user_revoke_role,
            requests.AUTH_ROLE_ADD: self._role_add,
            requests.AUTH_ROLE_DELETE: self._role_delete,
            requests.AUTH_ROLE_REVOKE_PERMISSION: self._role_revoke_permission,
        }

    def reload(self) -> None:
        """Read the accounts from a snapshot that has replaced the store.

        A snapshot does not show which tokens its changes have invalidated, so any change invalidates all of them.
        """
        revision = self.accounts.revision
        self.accounts.load()
        if self.accounts.revision != revision:
            self.tokens.clear()

    # --- Enabling, disabling and logging in ----------------------------------------------------------------------

    def _enable(self, request: etcdserverpb.AuthEnableRequest) -> None:
        if self.accounts.is_enabled:
            return
        root = self.accounts.user(ROOT)
        if root is None:
            raise errors.ROOT_USER_MISSING
        if ROOT not in root.roles:
            raise errors.ROOT_ROLE_MISSING
        self.accounts.switch(True)

    def _disable(self, request: etcdserverpb.AuthDisableRequest) -> None:
        if self.accounts.is_enabled:
            self.accounts.switch(False)
            self.accounts.advance()
            self.tokens.clear()

    def authenticate(self, request: etcdserverpb.InternalAuthenticateRequest, index: int) -> bytes:
        """Apply a login and return the response's serialized token field. The proposer has verified the password."""
        if not self.accounts.is_enabled:
            raise errors.AUTH_NOT_ENABLED
        user = self.accounts.user(request.name)
        if user is None or user.options.no_password:
            raise errors.AUTH_FAILED
        token = self.tokens.assign(request.name, self.accounts.revision, request.simple_token, index)
        return token_field(token)

    # --- Users -----------------------------------------------------------------------------------------------

    def _user(self, name: str) -> authpb.User:
        user = self.accounts.user(name)
        if user is None:
            raise errors.USER_NOT_FOUND
        return user

    def _user_add(self, request: etcdserverpb.AuthUserAddRequest) -> None:
        if not request.name:
            raise errors.USER_EMPTY
        if self.accounts.user(request.name) is not None:
            raise errors.USER_EXISTS
        user = authpb.User(name=request.name.encode(), options=request.options)
        if not request.options.no_password:
            user.password = self._hashed(request)
        self.accounts.put_user(user)
        self.accounts.advance()

    def _hashed(self, request: etcdserverpb.AuthUserAddRequest | etcdserverpb.AuthUserChangePasswordRequest) -> bytes:
        if request.password and not request.hashedPassword:
            return self._hash_password(request.password)
        try:
            return base64.b64decode(request.hashedPassword, validate=True)
        except (binascii.Error, ValueError):
            raise errors.NO_PASSWORD_USER from None

    def _user_delete(self, request: etcdserverpb.AuthUserDeleteRequest) -> None:
        if self.accounts.is_enabled and request.name == ROOT:
            raise errors.INVALID_AUTH_MANAGEMENT
        self._user(request.name)
        self.accounts.delete_user(request.name)
        self.accounts.advance()
        self.tokens.forget_user(request.name)

    def _user_change_password(self, request: etcdserverpb.AuthUserChangePasswordRequest) -> None:
        user = self._user(request.name)
        user.password = b"" if user.options.no_password else self._hashed(request)
        self.accounts.put_user(user)
        self.accounts.advance()
        self.tokens.forget_user(request.name)

    def _user_grant_role(self, request: etcdserverpb.AuthUserGrantRoleRequest) -> None:
        user = self._user(request.user)
        # The root role can be granted without having been created.
        if request.role != ROOT and self.accounts.role(request.role) is None:
            raise errors.ROLE_NOT_FOUND
        if request.role in user.roles:
            return
        roles = sorted([*user.roles, request.role], key=names.encode)
        self._give_roles(user, roles)
        self.accounts.advance()

    def _give_roles(self, user: authpb.User, roles: list[str]) -> None:
        user.ClearField("roles")
        user.roles.extend(roles)
        self.accounts.put_user(user)

    def _user_revoke_role(self, request: etcdserverpb.AuthUserRevokeRoleRequest) -> None:
        if self.accounts.is_enabled and request.name == ROOT and request.role == ROOT:
            raise errors.INVALID_AUTH_MANAGEMENT
        user = self._user(request.name)
        if request.role not in user.roles:
            raise errors.ROLE_NOT_GRANTED
        self._give_roles(user, [role for role in user.roles if role != request.role])
        self.accounts.advance()

    # --- Roles -----------------------------------------------------------------------------------------------

    def _role(self, name: str) -> authpb.Role:
        role = self.accounts.role(name)
        if role is None:
            raise errors.ROLE_NOT_FOUND
        return role

    def _role_add(self, request: etcdserverpb.AuthRoleAddRequest) -> None:
        if not request.name:
            raise errors.ROLE_EMPTY
        if self.accounts.role(request.name) is not None:
            raise errors.ROLE_EXISTS
        self.accounts.put_role(authpb.Role(name=request.name.encode()))
        self.accounts.advance()

    def _role_delete(self, request: etcdserverpb.AuthRoleDeleteRequest) -> None:
        if self.accounts.is_enabled and request.role == ROOT:
            raise errors.INVALID_AUTH_MANAGEMENT
        self._role(request.role)
        self.accounts.delete_role(request.role)
        for user in self.accounts.users():
            if request.role in user.roles:
                self._give_roles(user, [role for role in user.roles if role != request.role])
        self.accounts.advance()

    def grant_permission(self, request: etcdserverpb.AuthRoleGrantPermissionRequest) -> None:
        """Grant a role a permission that has passed `check_grant`."""
        role = self._role(request.name)
        given, permissions = _known(request.perm), role.keyPermission
        # Like etcd, compare only with the first permission for this key. If several ranges start at the same key, the
        # later ones are not found and get duplicated. This must match etcd for mixed clusters to agree.
        first = next((existing for existing in permissions if existing.key >= given.key), None)
        if first is not None and (first.key, first.range_end) == (given.key, given.range_end):
            first.permType = given.permType
        else:
            ordered = sorted([*permissions, given], key=lambda permission: permission.key)
            role = authpb.Role(name=role.name, keyPermission=ordered)
        self.accounts.put_role(role)
        self.accounts.advance()

    def _role_revoke_permission(self, request: etcdserverpb.AuthRoleRevokePermissionRequest) -> None:
        role = self._role(request.role)
        revoked = (request.key, request.range_end)
        kept = [permission for permission in role.keyPermission if (permission.key, permission.range_end) != revoked]
        if len(kept) == len(role.keyPermission):
            raise errors.PERMISSION_NOT_GRANTED
        self.accounts.put_role(authpb.Role(name=role.name, keyPermission=kept))
        self.accounts.advance()


def _known(given: authpb.Permission) -> authpb.Permission:
    """Return a copy of a permission without unknown fields, which etcd drops here too."""
    return authpb.Permission(permType=given.permType, key=given.key, range_end=given.range_end)


def keeps_withdrawn_access(role: authpb.Role, given: authpb.Permission) -> bool:
    """Return whether `grant_permission` would leave a permission for the same range that allows more than `given`."""
    return _withdraws_access(_with_same_key(role, given)[1:], given)


def depends_on_order(role: authpb.Role | None, given: authpb.Permission) -> bool:
    """Return whether a grant might withdraw access on some members only.

    It replaces a permission only if that is the first for its key. In a large role, which one is first can differ
    between etcd and dualmode, between builds of etcd, and so between members that were converted at different times.
    """
    if role is None or len(role.keyPermission) <= _STABLY_SORTED_PERMISSIONS:
        return False
    same_key = _with_same_key(role, given)
    return len(same_key) > 1 and _withdraws_access(same_key, given)


def _with_same_key(role: authpb.Role, given: authpb.Permission) -> list[authpb.Permission]:
    return [existing for existing in role.keyPermission if existing.key == given.key]


def _withdraws_access(permissions: list[authpb.Permission], given: authpb.Permission) -> bool:
    kinds = {existing.permType for existing in permissions if existing.range_end == given.range_end}
    return given.permType != authpb.Permission.READWRITE and not kinds <= {given.permType}


def check_grant(request: etcdserverpb.AuthRoleGrantPermissionRequest, allows_empty_range: bool = False) -> None:
    """Check that a grant has a permission and, unless `allows_empty_range`, that its range is not empty.

    This is also checked before proposing, because an entry without a permission crashes etcd 3.4 permanently.
    """
    if not request.HasField("perm"):
        raise errors.PERMISSION_NOT_GIVEN
    if not allows_empty_range and not is_permission_range(request.perm.key, request.perm.range_end):
        raise errors.INVALID_AUTH_MANAGEMENT


def token_field(token: str) -> bytes:
    """Return the serialized `token` field of an AuthenticateResponse."""
    text = token.encode()
    return _TOKEN_TAG + varint(len(text)) + text if text else b""
