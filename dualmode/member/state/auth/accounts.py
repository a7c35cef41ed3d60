"""Decides: which users and roles there are and whether anyone is asked who they are, kept in etcd's buckets.

    auth        authEnabled    one byte, 0 or 1
                authRevision   8 bytes, big endian: counts every change of a user or role
    authUsers   name           authpb.User
    authRoles   name           authpb.Role

Changed by log entries only, inside a pass of the store (`management.py`). What a user may do is worked out when it is
first asked and kept until the revision moves.
"""

from __future__ import annotations

from typing import Any, Final

from dualmode.api import authpb
from dualmode.member.state import names
from dualmode.member.state.auth.user_permissions import UserPermissions, permissions_of
from dualmode.member.state.buckets import BucketRows

_AUTH: Final = b"auth"
_USERS: Final = b"authUsers"
_ROLES: Final = b"authRoles"
_ENABLED_ROW: Final = b"authEnabled"
_REVISION_ROW: Final = b"authRevision"
#: etcd counts the making of its buckets as the first change.
_FIRST_REVISION: Final = 1


class Accounts:
    """Users, roles, the switch and the revision. `is_enabled` is what every call looks at first."""

    def __init__(self, rows: BucketRows) -> None:
        self._rows = rows
        self.is_enabled = False
        self.revision = _FIRST_REVISION
        self._rights: dict[str, UserPermissions] = {}
        self.load()

    def load(self) -> None:
        """Reads switch and revision anew: at the start, and after the store's content was replaced."""
        self.is_enabled = self._rows.bucket_get(_AUTH, _ENABLED_ROW) == b"\x01"
        stored = self._rows.bucket_get(_AUTH, _REVISION_ROW)
        self.revision = int.from_bytes(stored, "big") if stored else _FIRST_REVISION
        self._rights = {}

    # --- Reading ---------------------------------------------------------------------------------------------

    def user(self, name: str) -> Any | None:
        """An `authpb.User` of the caller's own, None when there is none."""
        stored = self._rows.bucket_get(_USERS, names.encode(name))
        return None if stored is None else _read(authpb.User, stored)

    def role(self, name: str) -> Any | None:
        """The same for an `authpb.Role`."""
        stored = self._rows.bucket_get(_ROLES, names.encode(name))
        return None if stored is None else _read(authpb.Role, stored)

    def users(self) -> list[Any]:
        """All users, by name."""
        return [_read(authpb.User, value) for _, value in self._rows.bucket_rows(_USERS)]

    def roles(self) -> list[Any]:
        """All roles, by name."""
        return [_read(authpb.Role, value) for _, value in self._rows.bucket_rows(_ROLES)]

    def rights(self, name: str) -> UserPermissions | None:
        """What a user may do, None when there is no such user. Unknown names are not kept: callers choose them."""
        rights = self._rights.get(name)
        if rights is None:
            user = self.user(name)
            if user is None:
                return None
            found = [role for role in map(self.role, user.roles) if role is not None]
            rights = self._rights[name] = permissions_of(user, found)
        return rights

    # --- Changing, inside a pass -----------------------------------------------------------------------------

    def put_user(self, user: Any) -> None:
        """Makes or replaces a user."""
        self._rows.bucket_put(_USERS, names.encode(user.name.decode()), names.serialised(user))

    def delete_user(self, name: str) -> None:
        """Deletes a user."""
        self._rows.bucket_delete(_USERS, names.encode(name))

    def put_role(self, role: Any) -> None:
        """Makes or replaces a role."""
        self._rows.bucket_put(_ROLES, names.encode(role.name.decode()), names.serialised(role))

    def delete_role(self, name: str) -> None:
        """Deletes a role."""
        self._rows.bucket_delete(_ROLES, names.encode(name))

    def switch(self, is_enabled: bool) -> None:
        """Turns authentication on or off."""
        self.is_enabled = is_enabled
        self._rows.bucket_put(_AUTH, _ENABLED_ROW, b"\x01" if is_enabled else b"\x00")

    def advance(self) -> None:
        """A user or role has changed: one revision more, and nothing is known of anyone's rights."""
        self.revision += 1
        self._rights = {}
        self._rows.bucket_put(_AUTH, _REVISION_ROW, self.revision.to_bytes(8, "big"))


def _read(message_class: Any, stored: bytes) -> Any:
    return message_class.FromString(stored if stored.isascii() else names.readable(stored, message_class.DESCRIPTOR))
