"""A user's effective permissions, computed from the user's roles."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from dualmode.api import authpb
from dualmode.member.state.auth.caller import ROOT
from dualmode.member.state.auth.empty_ranges import PermissionTree
from dualmode.storage.mvcc.interval import FROM_KEY, interval

READ, WRITE, READWRITE = 0, 1, 2

#: The keys in [low, high). A `high` of None is unbounded (see `storage.mvcc.interval`).
Interval = tuple[bytes, bytes | None]


class KeySet:
    """An immutable union of intervals, which may overlap or be empty. Their order only matters for empty queries.

    A request is allowed if the union of the user's permissions covers its whole interval, even if that takes several
    adjacent permissions. They are merged once into disjoint intervals, so a check is one binary search.
    """

    __slots__ = ("_given", "_highs", "_lows")

    def __init__(self, intervals: Iterable[Interval]) -> None:
        self._given = intervals = tuple(intervals)
        self._lows: list[bytes] = []
        self._highs: list[bytes | None] = []
        for low, high in sorted(intervals, key=lambda interval: interval[0]):
            if high is None or low < high:
                self._add(low, high)

    def _add(self, low: bytes, high: bytes | None) -> None:
        """Add an interval. Intervals arrive sorted by `low`, so it can only merge with the last one."""
        if not self._highs:
            self._lows.append(low)
            self._highs.append(high)
            return
        last = self._highs[-1]
        if last is None:
            return
        if low > last:
            self._lows.append(low)
            self._highs.append(high)
        elif high is None or high > last:
            self._highs[-1] = high

    @property
    def intervals(self) -> list[Interval]:
        """The merged intervals in ascending order. They neither overlap nor touch."""
        return list(zip(self._lows, self._highs, strict=True))

    def end_after(self, key: bytes) -> bytes | None:
        """Return the end of the merged interval that contains `key`, or None if that interval is unbounded."""
        return self._highs[bisect_right(self._lows, key) - 1]

    def interval_around(self, key: bytes) -> Interval:
        """Return the merged interval that contains `key`, which must be in the set."""
        at = bisect_right(self._lows, key) - 1
        return self._lows[at], self._highs[at]

    def has_all(self, keys: list[bytes]) -> bool:
        """Return whether each of the keys is in the set."""
        low = b""
        high: bytes | None = b""
        for key in keys:
            if key < low or (high is not None and key >= high):  # It is outside the previous key's interval.
                if not self.covers(key, key + b"\0"):
                    return False
                low, high = self.interval_around(key)
        return True

    def covers(self, low: bytes, high: bytes | None) -> bool:
        """Return whether every key of [low, high) is in the set.

        An empty interval (high <= low) is covered if `low` is in the set and etcd's search would find it (see
        `empty_ranges`).
        """
        at = bisect_right(self._lows, low) - 1
        if at < 0:
            return False
        end = self._highs[at]
        if high is not None and high <= low and len(self._given) > 1:
            return (end is None or low < end) and PermissionTree(self._given).allows(low, high)
        return end is None or (low < end and high is not None and high <= end)


@dataclass(frozen=True, slots=True)
class UserPermissions:
    """The union of the permissions of one user's roles."""

    is_root: bool
    readable: KeySet
    writable: KeySet
    #: Whether a role has several permissions that start at one key, which etcd members may have in another order.
    has_shared_start: bool = False


_NO_KEYS: Final = KeySet(())
_ROOT_PERMISSIONS: Final = UserPermissions(True, _NO_KEYS, _NO_KEYS)


def permissions_of(user: authpb.User, roles: Iterable[authpb.Role]) -> UserPermissions:
    """Return the effective permissions of an `authpb.User`, given those of its `authpb.Role`s that exist."""
    if ROOT in user.roles:
        return _ROOT_PERMISSIONS
    readable: list[Interval] = []
    writable: list[Interval] = []
    has_shared_start = False
    for role in roles:
        has_shared_start |= len({permission.key for permission in role.keyPermission}) < len(role.keyPermission)
        for permission in role.keyPermission:
            if not is_permission_range(permission.key, permission.range_end):
                continue  # an invalid range that an older etcd accepted grants nothing
            keys = interval(permission.key, permission.range_end)
            if permission.permType in (READ, READWRITE):
                readable.append(keys)
            if permission.permType in (WRITE, READWRITE):
                writable.append(keys)
    return UserPermissions(False, KeySet(readable), KeySet(writable), has_shared_start)


def is_permission_range(key: bytes, range_end: bytes) -> bool:
    """Return whether a permission's range is valid: a single key, an open-ended range or a non-empty range."""
    return bool(key) and (not range_end or range_end == FROM_KEY or key < range_end)
