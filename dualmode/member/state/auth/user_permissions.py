"""A user's effective permissions, computed from the user's roles."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from dualmode.api import authpb
from dualmode.member.state.auth.caller import ROOT
from dualmode.member.state.auth.key_set import Interval, KeySet
from dualmode.storage.mvcc.interval import FROM_KEY, interval

READ, WRITE, READWRITE = 0, 1, 2


@dataclass(frozen=True, slots=True)
class UserPermissions:
    """The union of the permissions of one user's roles."""

    is_root: bool
    readable: KeySet
    writable: KeySet


_NO_KEYS: Final = KeySet(())
_ROOT_PERMISSIONS: Final = UserPermissions(True, _NO_KEYS, _NO_KEYS)


def permissions_of(user: authpb.User, roles: Iterable[authpb.Role]) -> UserPermissions:
    """Return the effective permissions of an `authpb.User`, given those of its `authpb.Role`s that exist."""
    if ROOT in user.roles:
        return _ROOT_PERMISSIONS
    readable: list[Interval] = []
    writable: list[Interval] = []
    for role in roles:
        for permission in role.keyPermission:
            if not is_permission_range(permission.key, permission.range_end):
                continue  # an invalid range that an older etcd accepted grants nothing
            keys = interval(permission.key, permission.range_end)
            if permission.permType in (READ, READWRITE):
                readable.append(keys)
            if permission.permType in (WRITE, READWRITE):
                writable.append(keys)
    return UserPermissions(False, KeySet(readable), KeySet(writable))


def is_permission_range(key: bytes, range_end: bytes) -> bool:
    """Return whether a permission's range is valid: a single key, an open-ended range or a non-empty range."""
    return bool(key) and (not range_end or range_end == FROM_KEY or key < range_end)
