"""The model of etcd's users, roles, permissions and simple tokens."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any, Final, NamedTuple

import bcrypt

from dualmode import errors
from dualmode.api import authpb
from dualmode.api import etcdserverpb as pb
from tests.campaigns.sim.reference.keys import is_in_range
from tests.campaigns.sim.reference.refusal import RefusalError, refuse_if

ROOT: Final = "root"
READ: Final = authpb.Permission.READ
WRITE: Final = authpb.Permission.WRITE


class Identity(NamedTuple):
    """The sender of a request: a user with a token, a user with a certificate (no token), or nobody."""

    user: str = ""
    token: str | None = None

    @property
    def jwt_revision(self) -> int:
        """The auth revision for which a JWT was signed, or 0 for other credentials."""
        return _claims(self.token)["revision"] if self.token and self.token.count(".") == 2 else 0


@lru_cache(maxsize=256)
def _claims(token: str) -> Any:
    return json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))


class Permission(NamedTuple):
    """One permission of a role."""

    key: bytes
    range_end: bytes
    kind: int


class User(NamedTuple):
    """A user. `password_hash` is None if the user was created without a password."""

    password_hash: bytes | None
    roles: frozenset[str] = frozenset()


@lru_cache(maxsize=256)
def password_matches(password: str, password_hash: bytes | None) -> bool:
    """Return whether `password_hash` is a bcrypt hash of `password`."""
    return bool(password_hash) and bcrypt.checkpw(password.encode(), password_hash)


def _without(mapping: dict[str, Any], name: str) -> dict[str, Any]:
    return {key: value for key, value in mapping.items() if key != name}


@dataclass(frozen=True, slots=True, eq=False)
class Accounts:
    """One version of the auth store. Methods raise `RefusalError` where etcd returns an error."""

    is_enabled: bool = False
    revision: int = 1
    users: dict[str, User] = field(default_factory=dict)
    roles: dict[str, tuple[Permission, ...]] = field(default_factory=dict)
    #: The user of each valid token, by the part before its dot.
    tokens: dict[str, str] = field(default_factory=dict)

    # --- Checks, which all pass while authentication is disabled -------------------------------------------------

    def identify(self, identity: Identity) -> str:
        """Return the name of the user who sends a request."""
        if self.is_enabled:
            is_valid = identity.token is None or identity.jwt_revision or self.is_current(identity)
            refuse_if(not is_valid, errors.INVALID_AUTH_TOKEN)
            refuse_if(not identity.user, errors.USER_EMPTY)
        return identity.user

    def is_current(self, identity: Identity) -> bool:
        """Return whether a token has been issued for these accounts, and no change has outdated it."""
        if identity.jwt_revision:
            return identity.jwt_revision == self.revision
        return self.tokens.get((identity.token or "").partition(".")[0]) == identity.user

    def keeps_access(self, grant: Any) -> bool:
        """Return whether a grant of less than full access would leave another kind of permission for its range."""
        given = Permission(grant.perm.key, grant.perm.range_end, grant.perm.permType)
        granted = _with_permission(self.roles.get(grant.name, ()), given)
        return grant.perm.permType in (READ, WRITE) and any(one[:2] == given[:2] and one != given for one in granted)

    def is_root(self, name: str) -> bool:
        """Return whether the user may do everything."""
        return not self.is_enabled or (name in self.users and ROOT in self.users[name].roles)

    def check_user(self, name: str) -> None:
        """Require an existing user."""
        if self.is_enabled:
            refuse_if(not name, errors.USER_EMPTY)
            refuse_if(name not in self.users, errors.PERMISSION_DENIED)

    def check_root(self, name: str) -> None:
        """Require a user with the root role."""
        if not self.is_root(name):
            refuse_if(not name, errors.USER_EMPTY)
            raise RefusalError(errors.PERMISSION_DENIED if name in self.users else errors.USER_NOT_FOUND)

    def may(self, name: str, kind: int, key: bytes, range_end: bytes = b"") -> bool:
        """Return whether the user's permissions together allow reading or writing every key of a range."""
        if self.is_root(name):
            return True
        roles = self.users[name].roles if name in self.users else ()
        granted = [one for role in roles for one in self.roles.get(role, ()) if one.kind not in {READ, WRITE} - {kind}]
        # A gap in the permissions starts either with the range or at the end of a permission.
        ends = [one.range_end or one.key + b"\0" for one in granted]
        starts = [key, *(end for end in ends if is_in_range(end, key, range_end))]
        return all(any(is_in_range(start, one.key, one.range_end) for one in granted) for start in starts)

    def check_keys(self, name: str, kind: int, keys: Iterable[bytes]) -> None:
        """Require permission for each of `keys`."""
        refuse_if(not all(self.may(name, kind, key) for key in keys), errors.PERMISSION_DENIED)

    # --- Queries ------------------------------------------------------------------------------------------------

    def query(self, request: Any, identity: Identity) -> Any:
        """Return the response, without a header or token, to a login or a query about users and roles."""
        match request:
            case pb.AuthStatusRequest():
                return pb.AuthStatusResponse(enabled=self.is_enabled, authRevision=self.revision)
            case pb.AuthUserListRequest():
                return pb.AuthUserListResponse(users=sorted(self.users))
            case pb.AuthRoleListRequest():
                return pb.AuthRoleListResponse(roles=sorted(self.roles))
            case pb.AuthUserGetRequest():
                if request.name != self.identify_if_named(identity):
                    self.check_root(identity.user)
                return pb.AuthUserGetResponse(roles=sorted(self._user(request.name).roles))
            case pb.AuthRoleGetRequest():
                return self._role_get(request.role, self.identify(identity))
        refuse_if(not self.is_enabled, errors.AUTH_NOT_ENABLED)
        refuse_if(request.name not in self.users, errors.AUTH_FAILED)
        password_hash = self.users[request.name].password_hash
        refuse_if(password_hash is None, errors.NO_PASSWORD_USER)
        refuse_if(not password_matches(request.password, password_hash), errors.AUTH_FAILED)
        return pb.AuthenticateResponse()

    def identify_if_named(self, identity: Identity) -> str:
        """Return the name of the user who sends a request, or "" for an anonymous one."""
        return identity.user and self.identify(identity)

    def _role_get(self, role: str, name: str) -> Any:
        if name not in self.users or role not in self.users[name].roles:
            self.check_root(name)
        permissions = self._role(role)
        if role == ROOT:
            permissions = (Permission(b"", b"\0", authpb.Permission.READWRITE),)
        listed = [authpb.Permission(permType=one.kind, key=one.key, range_end=one.range_end) for one in permissions]
        return pb.AuthRoleGetResponse(perm=listed)

    def _user(self, name: str) -> User:
        refuse_if(name not in self.users, errors.USER_NOT_FOUND)
        return self.users[name]

    def _role(self, name: str) -> tuple[Permission, ...]:
        refuse_if(name not in self.roles, errors.ROLE_NOT_FOUND)
        return self.roles[name]

    # --- Changes ------------------------------------------------------------------------------------------------

    def after_login(self, name: str, token: str) -> Accounts:
        """Return the accounts after the log entry of a login whose password has been verified."""
        if not self.is_enabled or name not in self.users or self.users[name].password_hash is None:
            return self
        return replace(self, tokens=self.tokens | {token: name})

    def after(self, request: Any) -> Accounts:
        """Return the accounts after the log entry of a change."""
        if isinstance(request, pb.AuthEnableRequest):
            refuse_if(ROOT not in self.users, errors.ROOT_USER_MISSING)
            refuse_if(ROOT not in self.users[ROOT].roles, errors.ROOT_ROLE_MISSING)
            return replace(self, is_enabled=True)
        if isinstance(request, pb.AuthDisableRequest):
            changes = {"is_enabled": False, "tokens": {}} if self.is_enabled else {}
        elif type(request).__name__.startswith("AuthUser"):
            changes = self._change_user(request)
        else:
            changes = self._change_role(request)
        return replace(self, revision=self.revision + 1, **changes) if changes else self

    def _change_user(self, request: Any) -> dict[str, Any]:
        name = request.user if isinstance(request, pb.AuthUserGrantRoleRequest) else request.name
        others_tokens = {token: user for token, user in self.tokens.items() if user != name}
        match request:
            case pb.AuthUserAddRequest():
                refuse_if(not name, errors.USER_EMPTY)
                refuse_if(name in self.users, errors.USER_EXISTS)
                user = User(None if request.options.no_password else base64.b64decode(request.hashedPassword))
            case pb.AuthUserDeleteRequest():
                refuse_if(self.is_enabled and name == ROOT, errors.INVALID_AUTH_MANAGEMENT)
                self._user(name)
                return {"users": _without(self.users, name), "tokens": others_tokens}
            case pb.AuthUserChangePasswordRequest():
                user = self._user(name)
                if user.password_hash is not None:
                    user = user._replace(password_hash=base64.b64decode(request.hashedPassword))
                return {"users": self.users | {name: user}, "tokens": others_tokens}
            case pb.AuthUserGrantRoleRequest():
                user = self._user(name)
                refuse_if(request.role != ROOT and request.role not in self.roles, errors.ROLE_NOT_FOUND)
                if request.role in user.roles:
                    return {}
                user = user._replace(roles=user.roles | {request.role})
            case _:
                refuse_if(self.is_enabled and name == request.role == ROOT, errors.INVALID_AUTH_MANAGEMENT)
                user = self._user(name)
                refuse_if(request.role not in user.roles, errors.ROLE_NOT_GRANTED)
                user = user._replace(roles=user.roles - {request.role})
        return {"users": self.users | {name: user}}

    def _change_role(self, request: Any) -> dict[str, Any]:
        match request:
            case pb.AuthRoleAddRequest():
                refuse_if(not request.name, errors.ROLE_EMPTY)
                refuse_if(request.name in self.roles, errors.ROLE_EXISTS)
                return {"roles": self.roles | {request.name: ()}}
            case pb.AuthRoleDeleteRequest():
                refuse_if(self.is_enabled and request.role == ROOT, errors.INVALID_AUTH_MANAGEMENT)
                self._role(request.role)
                users = {name: user._replace(roles=user.roles - {request.role}) for name, user in self.users.items()}
                return {"roles": _without(self.roles, request.role), "users": users}
            case pb.AuthRoleGrantPermissionRequest():
                given = Permission(request.perm.key, request.perm.range_end, request.perm.permType)
                return {"roles": self.roles | {request.name: _with_permission(self._role(request.name), given)}}
        granted = self._role(request.role)
        kept = tuple(one for one in granted if (one.key, one.range_end) != (request.key, request.range_end))
        refuse_if(kept == granted, errors.PERMISSION_NOT_GRANTED)
        return {"roles": self.roles | {request.role: kept}}


def _with_permission(granted: tuple[Permission, ...], given: Permission) -> tuple[Permission, ...]:
    """Add a permission. etcd replaces an existing one for the same range only if it is the first with that key."""
    position = sum(one.key < given.key for one in granted)
    if position < len(granted) and granted[position][:2] == given[:2]:
        return (*granted[:position], given, *granted[position + 1 :])
    return tuple(sorted((*granted, given), key=lambda one: one.key))
