"""Permission checks for a caller, which raise the same errors as etcd.

They run when a request arrives, and again on every member when its entry is applied.
"""

from __future__ import annotations

from dualmode import errors
from dualmode.member.state.auth.accounts import Accounts
from dualmode.member.state.auth.caller import Caller
from dualmode.member.state.auth.user_permissions import Interval, KeySet, UserPermissions
from dualmode.storage.mvcc.interval import interval


class Permissions:
    """Permission checks against the auth store. They must only be used while authentication is enabled."""

    def __init__(self, accounts: Accounts) -> None:
        self._accounts = accounts

    def _permissions_of(self, caller: Caller) -> UserPermissions:
        """Return the caller's permissions. Raises if the caller is anonymous, outdated or no longer exists."""
        if caller.auth_revision == 0:
            raise errors.USER_EMPTY
        if caller.auth_revision < self._accounts.revision:
            raise errors.AUTH_OLD_REVISION
        permissions = self._accounts.user_permissions(caller.username)
        if permissions is None:
            raise errors.PERMISSION_DENIED
        return permissions

    def check_read(self, caller: Caller, key: bytes, range_end: bytes) -> None:
        """Require read permission for the whole interval."""
        permissions = self._permissions_of(caller)
        low, high = interval(key, range_end)
        if not permissions.is_root and not permissions.readable.covers(low, high):
            raise errors.PERMISSION_DENIED

    def check_read_keys(self, caller: Caller, keys: list[bytes]) -> None:
        """Require read permission for each of the keys."""
        permissions = self._permissions_of(caller)
        if not permissions.is_root and not permissions.readable.has_all(keys):
            raise errors.PERMISSION_DENIED

    def check_write(self, caller: Caller, key: bytes, range_end: bytes) -> None:
        """Require write permission for the whole interval."""
        permissions = self._permissions_of(caller)
        low, high = interval(key, range_end)
        if not permissions.is_root and not permissions.writable.covers(low, high):
            raise errors.PERMISSION_DENIED

    def check_write_keys(self, caller: Caller, keys: list[bytes]) -> None:
        """Require write permission for each of the keys."""
        permissions = self._permissions_of(caller)
        if not permissions.is_root and not permissions.writable.has_all(keys):
            raise errors.PERMISSION_DENIED

    def readable_keys(self, caller: Caller) -> KeySet:
        """Return the keys that a caller without the root role may read."""
        return self._permissions_of(caller).readable

    def writable_around(self, caller: Caller, key: bytes) -> Interval:
        """Return the widest interval around the writable `key` that a caller without the root role may write."""
        return self._permissions_of(caller).writable.interval_around(key)

    def check_unchanged(self, caller: Caller) -> None:
        """Require the current auth revision for a read. A higher one is refused too, since a token can claim any."""
        if caller.auth_revision != self._accounts.revision:
            raise errors.AUTH_OLD_REVISION

    def check_user(self, caller: Caller) -> None:
        """Require the caller to be an existing user."""
        if not caller.username:
            raise errors.USER_EMPTY
        if self._accounts.user_permissions(caller.username) is None:
            raise errors.PERMISSION_DENIED

    def check_root(self, caller: Caller) -> None:
        """Require the caller to have the root role now, regardless of the caller's auth revision."""
        if not caller.username:
            raise errors.USER_EMPTY
        permissions = self._accounts.user_permissions(caller.username)
        if permissions is None:
            raise errors.USER_NOT_FOUND
        if not permissions.is_root:
            raise errors.PERMISSION_DENIED

    def is_root(self, caller: Caller) -> bool:
        """Return whether the caller has the root role."""
        permissions = self._accounts.user_permissions(caller.username)
        return permissions is not None and permissions.is_root

    def has_role(self, caller: Caller, role: str) -> bool:
        """Return whether the caller has `role`."""
        user = self._accounts.user(caller.username)
        return user is not None and role in user.roles
