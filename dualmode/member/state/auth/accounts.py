"""Users, roles and the authentication setting, persisted in etcd's buckets.

    auth        authEnabled    one byte, 0 or 1
                authRevision   8 bytes, big endian: counts every change to a user or role
    authUsers   name           authpb.User
    authRoles   name           authpb.Role

Only log entries change them (see `management`). A user's effective permissions are computed on first use and cached
until the auth revision changes.
"""

from __future__ import annotations

import hashlib
from typing import Final, TypeVar

from google.protobuf.message import Message

from dualmode.api import authpb
from dualmode.member.state import names
from dualmode.member.state.auth.caller import Caller
from dualmode.member.state.auth.user_permissions import UserPermissions, permissions_of
from dualmode.member.state.buckets import BucketRows

_AUTH: Final = b"auth"
_USERS: Final = b"authUsers"
_ROLES: Final = b"authRoles"
_ENABLED_ROW: Final = b"authEnabled"
_REVISION_ROW: Final = b"authRevision"
#: etcd counts the creation of its buckets as the first change.
_FIRST_REVISION: Final = 1

Account = TypeVar("Account", bound=Message)


class Accounts:
    """The auth store of one member: users, roles, `is_enabled` and the auth `revision`."""

    def __init__(self, rows: BucketRows) -> None:
        self._rows = rows
        self.is_enabled = False
        self.revision = _FIRST_REVISION
        self._permissions: dict[str, UserPermissions] = {}
        self._password_digests: dict[str, str] = {}
        self.load()

    def load(self) -> None:
        """Read the setting and the revision from the store, at start-up or after a snapshot."""
        self.is_enabled = self._rows.bucket_get(_AUTH, _ENABLED_ROW) == b"\x01"
        stored = self._rows.bucket_get(_AUTH, _REVISION_ROW)
        self.revision = int.from_bytes(stored, "big") if stored else _FIRST_REVISION
        self._permissions, self._password_digests = {}, {}

    # --- Reading ---------------------------------------------------------------------------------------------

    def user(self, name: str) -> authpb.User | None:
        """Return a new copy of an `authpb.User`, or None if the user does not exist."""
        stored = self._rows.bucket_get(_USERS, names.encode(name))
        return None if stored is None else _read(authpb.User, stored)

    def role(self, name: str) -> authpb.Role | None:
        """Return a new copy of an `authpb.Role`, or None if the role does not exist."""
        stored = self._rows.bucket_get(_ROLES, names.encode(name))
        return None if stored is None else _read(authpb.Role, stored)

    def users(self) -> list[authpb.User]:
        """Return all users in order of name."""
        return [_read(authpb.User, value) for _, value in self._rows.bucket_rows(_USERS)]

    def roles(self) -> list[authpb.Role]:
        """Return all roles in order of name."""
        return [_read(authpb.Role, value) for _, value in self._rows.bucket_rows(_ROLES)]

    def user_permissions(self, name: str) -> UserPermissions | None:
        """Return a user's effective permissions, or None for an unknown user.

        Unknown names are not cached, because clients could fill the cache with them.
        """
        permissions = self._permissions.get(name)
        if permissions is None:
            user = self.user(name)
            if user is None:
                return None
            found = [role for role in map(self.role, user.roles) if role is not None]
            permissions = self._permissions[name] = permissions_of(user, found)
        return permissions

    def password_digest(self, name: str) -> str | None:
        """Return a text that differs after each change of a user's password, or None for an unknown user.

        It helps nobody to guess the password, because it covers the secret salt too.
        """
        digest = self._password_digests.get(name)
        if digest is None:
            user = self.user(name)
            if user is None:
                return None
            digest = self._password_digests[name] = hashlib.sha256(user.password).hexdigest()[:16]
        return digest

    def may_differ_on_etcd(self, caller: Caller) -> bool:
        """Return whether etcd members might have other permissions for `caller` (`member.mixed.withdrawn_access`)."""
        permissions = self.user_permissions(caller.username)
        return caller.auth_revision > self.revision or (permissions is not None and permissions.has_shared_start)

    # --- Changes, during an apply batch --------------------------------------------------------------------------

    def put_user(self, user: authpb.User) -> None:
        """Create or replace a user."""
        self._rows.bucket_put(_USERS, names.encode(user.name.decode()), names.serialised(user))

    def delete_user(self, name: str) -> None:
        """Delete a user."""
        self._rows.bucket_delete(_USERS, names.encode(name))

    def put_role(self, role: authpb.Role) -> None:
        """Create or replace a role."""
        self._rows.bucket_put(_ROLES, names.encode(role.name.decode()), names.serialised(role))

    def delete_role(self, name: str) -> None:
        """Delete a role."""
        self._rows.bucket_delete(_ROLES, names.encode(name))

    def switch(self, is_enabled: bool) -> None:
        """Enable or disable authentication."""
        self.is_enabled = is_enabled
        self._rows.bucket_put(_AUTH, _ENABLED_ROW, b"\x01" if is_enabled else b"\x00")

    def advance(self) -> None:
        """Increment the auth revision and clear the cached permissions, after a change to a user or role."""
        self.revision += 1
        self._permissions, self._password_digests = {}, {}
        self._rows.bucket_put(_AUTH, _REVISION_ROW, self.revision.to_bytes(8, "big"))

    def advance_past(self, revision: int) -> None:
        """Raise the auth revision above both itself and `revision`, which outdates the tokens from before a restore."""
        self.revision = max(self.revision, revision)
        self.advance()


def _read(message_class: type[Account], stored: bytes) -> Account:
    return message_class.FromString(stored if stored.isascii() else names.readable(stored, message_class.DESCRIPTOR))
