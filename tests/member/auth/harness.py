"""Users and roles for tests, created through log entries as in production."""

from __future__ import annotations

import base64
from typing import Any

import bcrypt

from dualmode.api import authpb
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.state import requests
from dualmode.member.state.auth.caller import ANONYMOUS, Caller
from tests.member.state.harness import ApplierHarness

READ, WRITE, READWRITE = 0, 1, 2

#: Maps the kind of an entry to the name of its messages.
MESSAGE_NAMES = {
    requests.AUTH_ENABLE: "AuthEnable",
    requests.AUTH_DISABLE: "AuthDisable",
    requests.AUTH_USER_ADD: "AuthUserAdd",
    requests.AUTH_USER_DELETE: "AuthUserDelete",
    requests.AUTH_USER_CHANGE_PASSWORD: "AuthUserChangePassword",
    requests.AUTH_USER_GRANT_ROLE: "AuthUserGrantRole",
    requests.AUTH_USER_REVOKE_ROLE: "AuthUserRevokeRole",
    requests.AUTH_ROLE_ADD: "AuthRoleAdd",
    requests.AUTH_ROLE_DELETE: "AuthRoleDelete",
    requests.AUTH_ROLE_GRANT_PERMISSION: "AuthRoleGrantPermission",
    requests.AUTH_ROLE_REVOKE_PERMISSION: "AuthRoleRevokePermission",
}


def password_hash(password: str) -> str:
    """Return a minimum-cost password hash in the form that log entries carry."""
    return base64.b64encode(bcrypt.hashpw(password.encode(), bcrypt.gensalt(4, b"2a"))).decode()


def permission(kind: int, key: bytes, range_end: bytes = b"") -> Any:
    return authpb.Permission(permType=kind, key=key, range_end=range_end)


class AuthHarness:
    """An applier, with helpers that manage its users and roles."""

    def __init__(self, harness: ApplierHarness) -> None:
        self.harness = harness
        self.accounts = harness.state.accounts

    def change(self, kind: int, caller: Caller | None = None, **fields: Any) -> Any:
        """Apply one entry, by default as root, and return its response or error."""
        request = getattr(pb, MESSAGE_NAMES[kind] + "Request")(**fields)
        caller = self.as_user("root") if caller is None else caller
        return self.harness.apply(kind, request, getattr(pb, MESSAGE_NAMES[kind] + "Response"), caller)

    def must_change(self, kind: int, **fields: Any) -> None:
        """Apply an entry that must succeed."""
        response = self.change(kind, **fields)
        assert not isinstance(response, RpcError), response

    def as_user(self, name: str) -> Caller:
        """Return a caller for the user at the current auth revision."""
        return Caller(name, self.accounts.revision)

    def add_user(self, *permissions: Any, role: str = "reader", user: str = "alice") -> None:
        """Add a user with one role that has these permissions."""
        self.must_change(requests.AUTH_USER_ADD, name=user, options=authpb.UserAddOptions(no_password=True))
        self.must_change(requests.AUTH_ROLE_ADD, name=role)
        for granted in permissions:
            self.must_change(requests.AUTH_ROLE_GRANT_PERMISSION, name=role, perm=granted)
        self.must_change(requests.AUTH_USER_GRANT_ROLE, user=user, role=role)

    def enable(self) -> None:
        """Add the root user and enable authentication."""
        self.must_change(requests.AUTH_USER_ADD, name="root", hashedPassword=password_hash("secret"))
        self.must_change(requests.AUTH_USER_GRANT_ROLE, user="root", role="root")
        self.must_change(requests.AUTH_ENABLE)

    def apply(self, kind: int, request: Any, user: str | Caller = ANONYMOUS) -> Any:
        """Apply an entry that is not about users or roles."""
        caller = self.as_user(user) if isinstance(user, str) else user
        name = {requests.PUT: "Put", requests.DELETE_RANGE: "DeleteRange", requests.TXN: "Txn"}.get(kind)
        name = name or {requests.LEASE_GRANT: "LeaseGrant", requests.LEASE_REVOKE: "LeaseRevoke"}[kind]
        return self.harness.apply(kind, request, getattr(pb, name + "Response"), caller)
