"""Random operations on users, roles and permissions, and the choice of user for all other operations.

root always has a password and gets its role before authentication is enabled, so a run never locks itself out.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final

from dualmode.api import authpb, etcdserverpb
from tests.campaigns.differential.operation import Operation

ROOT: Final = "root"
USERS: Final = (ROOT, "alice", "bob", "\u00e9\u20ac", "cert")
ROLES: Final = ("root", "r1", "r2", "r3")
PASSWORDS: Final = ("p1", "p2", "\u00e9", "")
#: Keys and range ends of permissions. Empty and reversed ranges are left out; see `known.py`.
KEYS: Final = (b"a", b"aa", b"ab", b"b", b"k" * 600, b"n/", b"n/03", b"z", b"\xff", b"\x00")
#: Every Go version sorts this many elements stably. With more, etcd's behaviour depends on its Go version.
MAX_PERMISSIONS: Final = 6
KINDS: Final = (authpb.Permission.READ, authpb.Permission.WRITE, authpb.Permission.READWRITE)

Requests = list[tuple[str, Any]]


@dataclass
class Accounts:
    """The state of users and roles, as learned from earlier responses."""

    enabled: bool = False
    passwords: dict[str, str] = field(default_factory=dict)  # by existing user; "" for no password
    tokens: set[str] = field(default_factory=set)  # users with a valid token
    stale: set[str] = field(default_factory=set)  # users whose token has become invalid
    permissions: dict[str, int] = field(default_factory=dict)  # an upper bound on each role's permission count
    logins: dict[str, int] = field(default_factory=dict)  # the number of times each user has authenticated

    def learn(self, operation: Operation) -> None:
        """Update the state after a successful call."""
        request = operation.request
        match operation.method:
            case "AuthEnable":
                self.enabled = True
            case "AuthDisable":
                self.enabled = False
                self._invalidate_tokens(*self.tokens)
            case "UserAdd":
                self.passwords[request.name] = "" if request.options.no_password else request.password
            case "UserChangePassword":
                self.passwords[request.name] = request.password
                self._invalidate_tokens(request.name)
            case "UserDelete":
                self.passwords.pop(request.name, None)
                self._invalidate_tokens(request.name)
            case "RoleGrantPermission":
                self.permissions[request.name] = self.permissions.get(request.name, 0) + 1
            case "RoleRevokePermission":
                self.permissions[request.role] = self.permissions.get(request.role, 0) - 1
            case "RoleDelete":
                self.permissions.pop(request.role, None)
            case "Authenticate":
                self.tokens.add(request.name)
                self.logins[request.name] = self.logins.get(request.name, 0) + 1
                self.stale.discard(request.name)

    def _invalidate_tokens(self, *users: str) -> None:
        invalidated = self.tokens & set(users)
        self.tokens -= invalidated
        self.stale |= invalidated


class AuthGenerator:
    """A generator of Auth service calls, each made as the user that `caller` picks."""

    def __init__(self, random: Random, accounts: Accounts) -> None:
        self._rng = random
        self._accounts = accounts
        #: By role and key, the end of every range that has been generated.
        self._range_ends: dict[tuple[str, bytes], set[bytes]] = {}
        self.kinds: tuple[tuple[int, Callable[[], Requests]], ...] = (
            (3, self._enable),
            (1, lambda: [("AuthDisable", etcdserverpb.AuthDisableRequest())]),
            (8, self._authenticate),
            (3, lambda: [("AuthStatus", etcdserverpb.AuthStatusRequest())]),
            (3, lambda: [("UserAdd", self._user_add())]),
            (1, lambda: [("UserDelete", etcdserverpb.AuthUserDeleteRequest(name=self._user()))]),
            (1, self._change_password),
            (4, lambda: [("UserGet", etcdserverpb.AuthUserGetRequest(name=self._user()))]),
            (1, lambda: [("UserList", etcdserverpb.AuthUserListRequest())]),
            (5, self._grant_role),
            (2, self._revoke_role),
            (3, lambda: [("RoleAdd", etcdserverpb.AuthRoleAddRequest(name=self._role()))]),
            (1, lambda: [("RoleDelete", etcdserverpb.AuthRoleDeleteRequest(role=self._role()))]),
            (4, lambda: [("RoleGet", etcdserverpb.AuthRoleGetRequest(role=self._role()))]),
            (1, lambda: [("RoleList", etcdserverpb.AuthRoleListRequest())]),
            (8, self._grant_permission),
            (3, self._revoke_permission),
        )

    def operations(self) -> list[Operation]:
        (kind,) = self._rng.choices([kind for _, kind in self.kinds], [weight for weight, _ in self.kinds])
        caller = self.caller()
        return [Operation(method, request, user=caller) for method, request in kind()]

    def caller(self) -> str:
        """Pick a caller: usually root, often another user, and sometimes none or one with an invalid token."""
        roll, accounts = self._rng.randrange(100), self._accounts
        if not accounts.enabled:
            return ""
        if roll < 4:
            return ""
        if roll < 7 and accounts.stale:
            return self._rng.choice(sorted(accounts.stale))
        if roll < 45 and accounts.tokens:
            return self._rng.choice(sorted(accounts.tokens))
        return ROOT

    def log_in(self, user: str) -> Operation:
        password = self._accounts.passwords.get(user, "")
        return Operation("Authenticate", etcdserverpb.AuthenticateRequest(name=user, password=password))

    def _user(self) -> str:
        return "" if self._rng.randrange(50) == 0 else self._rng.choice(USERS)

    def _role(self) -> str:
        return "" if self._rng.randrange(50) == 0 else self._rng.choice(ROLES)

    def _enable(self) -> Requests:
        """Return AuthEnable, usually preceded by the calls that create the root user."""
        if self._accounts.enabled:
            return [("AuthEnable", etcdserverpb.AuthEnableRequest())]
        setup: Requests = [
            ("UserAdd", etcdserverpb.AuthUserAddRequest(name=ROOT, password=PASSWORDS[0])),
            ("UserGrantRole", etcdserverpb.AuthUserGrantRoleRequest(user=ROOT, role="root")),
        ]
        if self._rng.randrange(5) == 0:
            setup = []
        return [*setup, ("AuthEnable", etcdserverpb.AuthEnableRequest())]

    def population(self) -> Requests:
        """Return the calls that give two users a role with some permissions each, and enable authentication."""
        requests: Requests = []
        for user, role in zip(USERS[1:3], ROLES[1:], strict=False):
            requests.append(("UserAdd", etcdserverpb.AuthUserAddRequest(name=user, password=PASSWORDS[1])))
            requests.append(("RoleAdd", etcdserverpb.AuthRoleAddRequest(name=role)))
            requests.append(("UserGrantRole", etcdserverpb.AuthUserGrantRoleRequest(user=user, role=role)))
            for key, range_end in [self._interval() for _ in range(self._rng.randint(1, 4))]:
                permission = authpb.Permission(permType=self._kind(role, key, range_end), key=key, range_end=range_end)
                request = etcdserverpb.AuthRoleGrantPermissionRequest(name=role, perm=permission)
                requests.append(("RoleGrantPermission", request))
        return [*requests, *self._enable()]

    def _authenticate(self) -> Requests:
        user = self._user()
        password = self._rng.choice(PASSWORDS)
        if self._rng.randrange(4):
            password = self._accounts.passwords.get(user, password)
        return [("Authenticate", etcdserverpb.AuthenticateRequest(name=user, password=password))]

    def _user_add(self) -> Any:
        request = etcdserverpb.AuthUserAddRequest(name=self._user(), password=self._password_for(ROOT))
        if request.name == "cert":
            request.options.no_password = True
            request.password = ""
        return request

    def _change_password(self) -> Requests:
        name = self._user()
        password = self._password_for(name)
        if name == "cert":  # dualmode refuses a password that etcd would discard.
            password = ""
        return [("UserChangePassword", etcdserverpb.AuthUserChangePasswordRequest(name=name, password=password))]

    def _grant_role(self) -> Requests:
        request = etcdserverpb.AuthUserGrantRoleRequest(user=self._user(), role=self._role())
        return [("UserGrantRole", request)]

    def _revoke_role(self) -> Requests:
        request = etcdserverpb.AuthUserRevokeRoleRequest(name=self._user(), role=self._role())
        return [("UserRevokeRole", request)]

    def _password_for(self, user: str) -> str:
        return self._rng.choice(PASSWORDS[:3] if user == ROOT else PASSWORDS)

    def _interval(self) -> tuple[bytes, bytes]:
        key = self._rng.choice(KEYS)
        form = self._rng.randrange(4)
        if form == 0:
            return key, b""
        if form == 1:
            return key, b"\x00"
        later = [end for end in (*KEYS, b"b\x00", b"n0", b"o") if end > key]
        return key, self._rng.choice(later) if later else b"\x00"

    def _kind(self, role: str, key: bytes, range_end: bytes) -> int:
        """Choose a kind of permission, but no downgrade that etcd might ignore, because dualmode refuses those."""
        kind, ends = self._rng.choice(KINDS), self._range_ends.setdefault((role, key), set())
        may_be_ignored = range_end in ends and len(ends) > 1
        ends.add(range_end)
        return authpb.Permission.READWRITE if may_be_ignored else kind

    def _grant_permission(self) -> Requests:
        request = etcdserverpb.AuthRoleGrantPermissionRequest(name=self._role())
        if self._accounts.permissions.get(request.name, 0) >= MAX_PERMISSIONS:
            return [("RoleDelete", etcdserverpb.AuthRoleDeleteRequest(role=request.name))]
        if self._rng.randrange(30):
            key, range_end = self._interval()
            kind = self._kind(request.name, key, range_end)
            request.perm.CopyFrom(authpb.Permission(permType=kind, key=key, range_end=range_end))
        return [("RoleGrantPermission", request)]

    def _revoke_permission(self) -> Requests:
        key, range_end = self._interval()
        request = etcdserverpb.AuthRoleRevokePermissionRequest(role=self._role(), key=key, range_end=range_end)
        return [("RoleRevokePermission", request)]
